//! [`Scheduler`]: runs each [`FileReader`] that has events, or whose files are due to be polled.
//!
//! A read, a parser or a check can take arbitrarily long. So each reader gets a thread of its own, which exits as soon
//! as the reader's files are quiet.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, after, bounded, never, select, unbounded};
use parking_lot::Mutex;

use super::observer::FileActivity;
use super::reader::FileReader;
use crate::base::os::threads::spawn;
use crate::error::Error;

/// How often a file is read if it cannot be watched. An operator hardly notices this delay.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A handle of the scheduler's thread. The thread exits when the handle and all its inboxes are dropped.
pub(super) struct Scheduler {
    /// Contains at most one request of each kind for each inbox.
    requests: Sender<RunRequest>,
}

enum RunRequest {
    Now(Arc<Inbox>),
    AtNextPoll(Arc<Inbox>),
}

/// Collects the file system events for one [`FileReader`].
pub(super) struct Inbox {
    reader: Weak<Mutex<FileReader>>,
    /// The latest activity of each file that says whether the file is complete.
    last: Mutex<Vec<FileActivity>>,
    /// A channel with one slot, which is full while the reader has to look at its files.
    signal: Sender<()>,
    signals: Receiver<()>,
    /// Whether the reader runs, or is about to run.
    is_scheduled: Mutex<bool>,
    awaits_poll: AtomicBool,
    requests: Sender<RunRequest>,
}

impl Scheduler {
    pub(super) fn start() -> Result<Self, Error> {
        let (requests, received) = unbounded();
        spawn("spinney-files", move || serve(&received)).map_err(|source| Error::NoThread { source })?;
        Ok(Self { requests })
    }

    pub(super) fn new_inbox(&self, reader: Weak<Mutex<FileReader>>, files: usize) -> Arc<Inbox> {
        let (signal, signals) = bounded(1);
        Arc::new(Inbox {
            reader,
            last: Mutex::new(vec![FileActivity::Other; files]),
            signal,
            signals,
            is_scheduled: Mutex::new(false),
            awaits_poll: AtomicBool::new(false),
            requests: self.requests.clone(),
        })
    }
}

fn serve(requests: &Receiver<RunRequest>) {
    let mut polled: Vec<Arc<Inbox>> = Vec::new();
    let mut next_poll = never();
    loop {
        select! {
            recv(requests) -> request => match request {
                Ok(RunRequest::Now(inbox)) => {
                    let running = Arc::clone(&inbox);
                    if spawn("spinney-reload", move || running.run_reader()).is_err() {
                        // Delaying the other readers is better than missing an edit.
                        inbox.run_reader();
                    }
                }
                Ok(RunRequest::AtNextPoll(inbox)) => {
                    if polled.is_empty() {
                        next_poll = after(POLL_INTERVAL);
                    }
                    polled.push(inbox);
                }
                Err(_) => return,
            },
            recv(next_poll) -> _ => {
                for inbox in polled.drain(..) {
                    inbox.awaits_poll.store(false, Ordering::SeqCst);
                    inbox.schedule();
                }
            }
        }
    }
}

impl Inbox {
    /// Records an event of the file with this `number`, and wakes the reader.
    pub(super) fn post(self: &Arc<Self>, number: usize, activity: FileActivity) {
        if activity != FileActivity::Other {
            self.last.lock()[number] = activity;
        }
        self.wake();
    }

    /// Makes the reader look at all its files, as after an event.
    pub(super) fn wake(self: &Arc<Self>) {
        let _ = self.signal.try_send(());
        self.schedule();
    }

    pub(super) fn request_poll(self: &Arc<Self>) {
        if !self.awaits_poll.swap(true, Ordering::SeqCst) {
            let _ = self.requests.send(RunRequest::AtNextPoll(Arc::clone(self)));
        }
    }

    pub(super) fn last_activity(&self, number: usize) -> FileActivity {
        self.last.lock()[number]
    }

    /// Waits for events, and marks them as seen. Returns false if none comes within `limit`.
    pub(super) fn take_events(&self, limit: Duration) -> bool {
        self.signals.recv_timeout(limit).is_ok()
    }

    fn schedule(self: &Arc<Self>) {
        let was_scheduled = std::mem::replace(&mut *self.is_scheduled.lock(), true);
        if !was_scheduled {
            let _ = self.requests.send(RunRequest::Now(Arc::clone(self)));
        }
    }

    fn run_reader(self: &Arc<Self>) {
        let Some(reader) = self.reader.upgrade() else { return };
        let mut reader = reader.lock();
        reader.run();

        // An event or a poll that came during the run could not schedule the reader.
        *self.is_scheduled.lock() = false;
        if !self.signals.is_empty() {
            self.schedule();
        } else if reader.needs_polling() {
            self.request_poll();
        }
    }
}
