//! The `spinney` binary. The code is in [`spinney::cli`].

use std::process::ExitCode;

fn main() -> ExitCode {
    spinney::cli::run(std::env::args_os())
}
