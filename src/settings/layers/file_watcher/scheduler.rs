//! [`Scheduler`]: runs each [`FileReader`] that has events, or whose files are due to be checked.
//!
//! A read, a parser or a check can take arbitrarily long, so readers run on a [`ReaderPool`]. A reader that
//! waits for its files to settle occupies no thread. Only [`FileReader::begin`] runs on the scheduler's own thread: it
//! parses nothing, and its files have just been read.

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

/// How often a watched file is checked. Few changes lack an event, and an idle process should seldom wake up.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(5);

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
    Call(Box<dyn FnOnce() + Send>),
    Now(Arc<Inbox>),
    At(Instant, Arc<Inbox>),
    /// The reference is weak, so that a waiting check does not keep the scheduler's thread alive.
    AtNextCheck(CheckRate, Weak<Inbox>),
}

/// How often an idle reader checks its files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CheckRate {
    /// Every [`POLL_INTERVAL`].
    Fast,
    /// Every [`CHECK_INTERVAL`].
    Slow,
}

/// The readers that wait for a check at one [`CheckRate`]. They share a timer, so that the process wakes once for all.
struct CheckRound {
    rate: CheckRate,
    interval: Duration,
    timer: Receiver<Instant>,
    inboxes: Vec<Weak<Inbox>>,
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
    /// For each [`CheckRate`], whether its next round includes the reader.
    awaits_check: [AtomicBool; 2],
    requests: Sender<RunRequest>,
}

impl Scheduler {
    /// Only tests pass another `check_interval` than [`CHECK_INTERVAL`].
    pub(super) fn start(check_interval: Duration) -> Result<Self, Error> {
        let (requests, received) = unbounded();
        spawn("spinney-files", move || serve(&received, check_interval))
            .map_err(|source| Error::NoThread { source })?;
        Ok(Self { requests })
    }

    /// Runs `call` on the scheduler's thread, so it must not run the application's code.
    pub(super) fn call(&self, call: impl FnOnce() + Send + 'static) {
        let _ = self.requests.send(RunRequest::Call(Box::new(call)));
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
            awaits_check: Default::default(),
            requests: self.requests.clone(),
        })
    }
}

fn serve(requests: &Receiver<RunRequest>, check_interval: Duration) {
    let mut fast = CheckRound::new(CheckRate::Fast, POLL_INTERVAL);
    let mut slow = CheckRound::new(CheckRate::Slow, check_interval);
    // The readers that wait for their next step, earliest first.
    let mut paused: VecDeque<(Instant, Arc<Inbox>)> = VecDeque::new();
    let pool = Arc::new(ReaderPool::default());
    loop {
        let next_step = paused.front().map_or_else(never, |(due, _)| at(*due));
        select! {
            recv(requests) -> request => match request {
                Ok(RunRequest::Call(call)) => call(),
                Ok(RunRequest::Now(inbox)) => pool.run(inbox),
                Ok(RunRequest::At(due, inbox)) => {
                    paused.insert(paused.partition_point(|(other, _)| *other <= due), (due, inbox));
                }
                Ok(RunRequest::AtNextCheck(CheckRate::Fast, inbox)) => fast.add(inbox),
                Ok(RunRequest::AtNextCheck(CheckRate::Slow, inbox)) => slow.add(inbox),
                Err(_) => return,
            },
            recv(next_step) -> _ => {
                if let Some((_, inbox)) = paused.pop_front() {
                    pool.run(inbox);
                }
            }
            recv(fast.timer) -> _ => fast.run(),
            recv(slow.timer) -> _ => slow.run(),
        }
    }
}

impl CheckRound {
    fn new(rate: CheckRate, interval: Duration) -> Self {
        Self { rate, interval, timer: never(), inboxes: Vec::new() }
    }

    fn add(&mut self, inbox: Weak<Inbox>) {
        if self.inboxes.is_empty() {
            self.timer = after(self.interval);
        }
        self.inboxes.push(inbox);
    }

    fn run(&mut self) {
        for inbox in self.inboxes.drain(..).filter_map(|inbox| inbox.upgrade()) {
            inbox.awaits_check[self.rate as usize].store(false, Ordering::SeqCst);
            inbox.schedule();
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

    pub(super) fn request_check(self: &Arc<Self>, rate: CheckRate) {
        if !self.awaits_check[rate as usize].swap(true, Ordering::SeqCst) {
            let _ = self.requests.send(RunRequest::AtNextCheck(rate, Arc::downgrade(self)));
        }
    }

    pub(super) fn last_activity(&self, number: usize) -> FileActivity {
        self.last.lock()[number]
    }

    /// Forgets that a writer has completed the file. Call this if the file has changed since, without an event.
    pub(super) fn forget_completion(&self, number: usize) {
        let last = &mut self.last.lock()[number];
        if matches!(last, FileActivity::Closed | FileActivity::Renamed) {
            *last = FileActivity::Other;
        }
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

        // An event or a check that came during the run could not schedule the reader.
        *self.is_scheduled.lock() = false;
        if self.has_events() {
            self.schedule();
        } else {
            self.request_check(reader.check_rate());
        }
    }
}
