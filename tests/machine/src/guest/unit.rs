//! A service of systemd: its state, log, cgroup and data directory.

use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use spinney_machine::Files;

use crate::command::run;
use crate::wait::wait_until;

/// Selects the journal entries with which systemd records that a unit has failed, or has been restarted.
const FAILURES_AND_RESTARTS: [&str; 2] =
    ["MESSAGE_ID=d9b373ed55a64feb8242e02dbe79a49c", "MESSAGE_ID=5eb03494b6584870a536b337290809b3"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Unit {
    pub name: &'static str,
    /// The loopback address that stands for the unit's machine.
    pub address: &'static str,
}

impl Unit {
    pub fn client_url(self) -> String {
        format!("http://{}:2379", self.address)
    }

    pub fn cgroup(self) -> PathBuf {
        format!("/sys/fs/cgroup/system.slice/{}.service", self.name).into()
    }

    /// systemd keeps the state of a unit with `DynamicUser` below `/var/lib/private`.
    pub fn data_directory(self) -> PathBuf {
        format!("/var/lib/private/{}/data", self.name).into()
    }

    /// Lists the data directory, which need not exist. A running store may rename files meanwhile.
    pub fn files(self) -> Result<Files> {
        let entries = match fs::read_dir(self.data_directory()) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Files::new()),
            entries => entries?,
        };
        let mut files = Files::new();
        for entry in entries {
            let entry = entry?;
            if let Ok(metadata) = entry.metadata() {
                files.insert(entry.file_name().to_string_lossy().into_owned(), metadata.len());
            }
        }
        Ok(files)
    }

    /// Returns what the unit has logged since the machine booted.
    pub fn log(self) -> Result<String> {
        run("journalctl", &["--boot", "--output=cat", "--unit", self.name])
    }

    /// Returns the first line with `text` in the log of the unit's latest start, as soon as there is one.
    pub fn wait_for_log(self, text: &str) -> Result<String> {
        let invocation = run("systemctl", &["show", "--value", "--property=InvocationID", self.name])?;
        wait_until(&format!("{} logs `{text}`", self.name), || {
            let log = run("journalctl", &["--output=cat", &format!("_SYSTEMD_INVOCATION_ID={invocation}")])?;
            let line = log.lines().find(|line| line.contains(text));
            line.map(str::to_owned).with_context(|| format!("it has logged:\n{log}"))
        })
    }
}

/// Runs `systemctl` with these arguments, followed by the names of the units.
pub fn systemctl(arguments: &[&str], units: &[Unit]) -> Result<()> {
    run("systemctl", &[arguments, &names(units)].concat())?;
    Ok(())
}

/// Stops running units. Fails if one of them has ever failed, or fails now.
pub fn stop_cleanly(units: &[Unit]) -> Result<()> {
    check_state(units, "active")?;
    systemctl(&["stop"], units)?;
    check_state(units, "inactive")
}

/// Fails unless the units are in this `ActiveState`, and have never failed or been restarted by systemd.
pub fn check_state(units: &[Unit], state: &str) -> Result<()> {
    let show = ["show", "--property=Id,ActiveState,Result,NRestarts"];
    for properties in run("systemctl", &[&show, &names(units)[..]].concat())?.split("\n\n") {
        for expected in [&format!("ActiveState={state}"), "Result=success", "NRestarts=0"] {
            ensure!(properties.lines().any(|line| line == expected), "expected {expected} in:\n{properties}");
        }
    }

    // Each start resets those properties, but the journal remembers earlier runs and boots.
    let selectors: Vec<_> = units.iter().map(|unit| format!("UNIT={}.service", unit.name)).collect();
    let mut arguments = vec!["--quiet", "--output=cat"];
    arguments.extend(FAILURES_AND_RESTARTS);
    arguments.extend(selectors.iter().map(String::as_str));
    let failures = run("journalctl", &arguments)?;
    ensure!(failures.is_empty(), "systemd has logged:\n{failures}");
    Ok(())
}

fn names(units: &[Unit]) -> Vec<&'static str> {
    units.iter().map(|unit| unit.name).collect()
}
