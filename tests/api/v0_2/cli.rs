//! The program as a function.

use std::ffi::OsString;
use std::process::ExitCode;

fn run(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    spinney::cli::run(arguments)
}
