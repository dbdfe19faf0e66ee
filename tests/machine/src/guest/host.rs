//! The guest's connection to the host.

use std::fs::File;
use std::io::BufReader;
use std::sync::{Mutex, OnceLock};

use anyhow::{Context, Error, Result};
use spinney_machine::{PORT_NAME, Report, Task, receive, send};

use crate::command::run;
use crate::wait::wait_until;

static PORT: OnceLock<Mutex<File>> = OnceLock::new();

/// Opens the port, and returns the task for this boot.
pub fn connect() -> Result<Task> {
    let path = format!("/dev/virtio-ports/{PORT_NAME}");
    let port =
        wait_until("the host's port appears", || Ok(File::options().read(true).write(true).open(&path)?))?;
    let task = receive(&mut BufReader::new(&port))?.context("the host has sent no task")?;
    PORT.get_or_init(|| Mutex::new(port));
    Ok(task)
}

pub fn report(report: &Report) {
    let mut port = PORT.get().expect("the port is open").lock().expect("no sender has panicked");
    send(&mut *port, report).expect("the host listens while the machine runs");
}

/// Lets the host print a line.
pub fn progress(line: impl Into<String>) {
    report(&Report::Progress(line.into()));
}

/// Reports the error together with the end of the journal.
pub fn report_failure(error: &Error) {
    let journal = run("journalctl", &["--lines=30", "--output=with-unit"]).unwrap_or_default();
    report(&Report::Failed(format!("{error:#}\n\nThe guest's journal ends with:\n{journal}")));
}
