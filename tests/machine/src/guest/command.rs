//! Runs other programs.

use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::wait::PATIENCE;

/// Runs a program, and returns its trimmed output. Fails if the program fails or outlasts [`PATIENCE`].
pub fn run(program: &str, arguments: &[&str]) -> Result<String> {
    let output = Command::new("timeout")
        .args([&PATIENCE.as_secs().to_string(), program])
        .args(arguments)
        .output()
        .context("cannot run timeout")?;
    ensure!(
        output.status.success(),
        "`{program} {}` has failed with {}: {}",
        arguments.join(" "),
        output.status,
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
