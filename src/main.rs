//! The program `spinney`. The code is in [`spinney::cli`].

use std::process::ExitCode;

#[cfg(feature = "cli")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    spinney::cli::run(std::env::args_os())
}
