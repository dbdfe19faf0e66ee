//! [`Scheduler`]: runs each [`FileReader`] that has events, or whose files are due to be polled.
//!
//! A read, a parser or a check can take arbitrarily long, so readers run on a [`ReaderPool`]. A reader that
//! waits for its files to settle occupies no thread.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, after, at, bounded, never, select, unbounded};
use parking_lot::{Condvar, Mutex, MutexGuard};

use super::observer::FileActivity;
use super::reader::FileReader;
use crate::base::os::threads::spawn;
use crate::engine::Clock;
use crate::error::Error;

/// How often a file is read if it cannot be watched. An operator hardly notices this delay.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of readers that run at a time. A few blocked parsers leave enough threads for the others.
const THREADS_MAX: usize = 16;

/// How long a thread waits for more work. This bridges the pauses between the steps of a reload.
const THREAD_IDLE_MAX: Duration = Duration::from_millis(300);

/// A handle of the scheduler's thread. The thread exits when the handle and all its inboxes are dropped.
pub(super) struct Scheduler {
    /// Contains at most one request of each kind for each inbox.
    requests: Sender<RunRequest>,
}

enum RunRequest {
    Now(Arc<Inbox>),
    At(Instant, Arc<Inbox>),
    AtNextPoll(Arc<Inbox>),
}

/// Collects the file system events for one [`FileReader`].
pub(super) struct Inbox {
    reader: Weak<Mutex<FileReader>>,
    /// The latest activity of each file that says whether the file is complete.
    last: Mutex<Vec<FileActivity>>,
    last_woken: Mutex<Instant>,
    /// A channel with one slot, which is full while the reader has to look at its files.
    signal: Sender<()>,
    signals: Receiver<()>,
    /// Whether the reader runs, or waits for its next step.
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
            last_woken: Mutex::new(Clock::instant()),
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
    // The readers that wait for their next step, earliest first.
    let mut paused: VecDeque<(Instant, Arc<Inbox>)> = VecDeque::new();
    let pool = Arc::new(ReaderPool::default());
    loop {
        let next_step = paused.front().map_or_else(never, |(due, _)| at(*due));
        select! {
            recv(requests) -> request => match request {
                Ok(RunRequest::Now(inbox)) => pool.run(inbox),
                Ok(RunRequest::At(due, inbox)) => {
                    paused.insert(paused.partition_point(|(other, _)| *other <= due), (due, inbox));
                }
                Ok(RunRequest::AtNextPoll(inbox)) => {
                    if polled.is_empty() {
                        next_poll = after(POLL_INTERVAL);
                    }
                    polled.push(inbox);
                }
                Err(_) => return,
            },
            recv(next_step) -> _ => {
                if let Some((_, inbox)) = paused.pop_front() {
                    pool.run(inbox);
                }
            }
            recv(next_poll) -> _ => {
                for inbox in polled.drain(..) {
                    inbox.awaits_poll.store(false, Ordering::SeqCst);
                    inbox.schedule();
                }
            }
        }
    }
}

/// Up to [`THREADS_MAX`] threads, which exist only while there is work.
#[derive(Default)]
struct ReaderPool {
    queue: Mutex<ReaderQueue>,
    has_work: Condvar,
}

#[derive(Default)]
struct ReaderQueue {
    due: VecDeque<Arc<Inbox>>,
    threads: usize,
    /// `busy_threads <= threads`
    busy_threads: usize,
}

impl ReaderPool {
    fn run(self: &Arc<Self>, inbox: Arc<Inbox>) {
        let mut queue = self.queue.lock();
        let has_free_thread = queue.busy_threads + queue.due.len() < queue.threads;
        if !has_free_thread && queue.threads < THREADS_MAX {
            let pool = Arc::clone(self);
            if spawn("spinney-reload", move || pool.work()).is_ok() {
                queue.threads += 1;
            } else if queue.threads == 0 {
                // Delaying the other readers is better than missing an edit.
                drop(queue);
                return inbox.run_reader();
            }
        }
        queue.due.push_back(inbox);
        self.has_work.notify_one();
    }

    fn work(&self) {
        let mut queue = self.queue.lock();
        loop {
            self.has_work.wait_while_for(&mut queue, |queue| queue.due.is_empty(), THREAD_IDLE_MAX);
            let Some(inbox) = queue.due.pop_front() else { break };
            queue.busy_threads += 1;
            MutexGuard::unlocked(&mut queue, move || inbox.run_reader());
            queue.busy_threads -= 1;
        }
        queue.threads -= 1;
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
        *self.last_woken.lock() = Clock::instant();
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

    /// Returns the time since the latest event.
    pub(super) fn quiet_time(&self) -> Duration {
        Clock::since(*self.last_woken.lock())
    }

    pub(super) fn has_events(&self) -> bool {
        !self.signals.is_empty()
    }

    /// Marks all events as seen.
    pub(super) fn clear_events(&self) {
        let _ = self.signals.try_recv();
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
        if let Some(pause) = reader.step() {
            let _ = self.requests.send(RunRequest::At(Clock::instant() + pause, Arc::clone(self)));
            return;
        }

        // An event or a poll that came during the run could not schedule the reader.
        *self.is_scheduled.lock() = false;
        if self.has_events() {
            self.schedule();
        } else if reader.needs_polling() {
            self.request_poll();
        }
    }
}
