//! [`NoticePrinter`] prints messages to stderr without making the caller wait.

use std::io::{self, Write as _};
use std::sync::OnceLock;
use std::sync::mpsc::{SyncSender, sync_channel};

use crate::base::os::threads::spawn;

/// How many messages may wait for stderr. Further ones are dropped.
const WAITING_MAX: usize = 256;

/// Prints on a thread of its own, because stderr can be a full pipe, and leases would expire if the renewer waited
/// for it. The thread starts with the first message, and ends after the printer is dropped.
#[derive(Default)]
pub(super) struct NoticePrinter(OnceLock<SyncSender<String>>);

impl NoticePrinter {
    pub(super) fn print(&self, message: String) {
        let _ = self.0.get_or_init(start_thread).try_send(message);
    }
}

fn start_thread() -> SyncSender<String> {
    let (sender, messages) = sync_channel(WAITING_MAX);

    // If no thread can be started, nothing is printed, but `Status::warnings` still lists the problem.
    let _ = spawn("spinney-note", move || {
        for message in messages {
            let _ = writeln!(io::stderr(), "spinney: {message}");
        }
    });
    sender
}
