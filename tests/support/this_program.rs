//! Starts the running test binary again, for a test that needs a process of its own.
#![allow(dead_code, reason = "not every test binary loads C code")]

use std::env;
use std::process::Command;

/// Returns a command that starts this test binary.
///
/// The kernel cannot start a binary for another architecture. In that case, `SPINNEY_EMULATOR` names the emulator.
pub(crate) fn command() -> Command {
    let program = env::current_exe().expect("this binary has a path");
    let Some(emulator) = env::var_os("SPINNEY_EMULATOR") else { return Command::new(program) };

    let mut command = Command::new(emulator);
    command.arg(program);
    command
}

/// Like [`command`], but the functions in the C code `source` take the place of those in the C library.
///
/// The code is compiled into `directory`, by the compiler in the variable `CC` if that is set.
#[cfg(target_os = "linux")]
pub(crate) fn command_with_preloaded(source: &str, directory: &std::path::Path) -> Command {
    let source_path = directory.join("preloaded.c");
    let library = directory.join("preloaded.so");
    std::fs::write(&source_path, source).expect("the directory is writable");

    // The shell splits a value such as `ccache gcc`.
    let mut compiler = Command::new("sh");
    compiler.args(["-c", r#"exec ${CC:-cc} "$@""#, "sh"]);
    compiler.args(["-shared", "-fPIC", "-o"]).args([&library, &source_path]).arg("-ldl");
    assert!(compiler.status().expect("a C compiler is installed").success());

    let mut command = command();
    command.env("LD_PRELOAD", library);
    command
}
