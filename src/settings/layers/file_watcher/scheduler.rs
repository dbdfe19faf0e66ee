//! [`Scheduler`]: runs each [`FileReader`] that has events, or whose files are due to be checked.
//!
//! A read, a parser or a check can take arbitrarily long, so readers run on a [`CallbackPool`]. A reader that
//! waits for its files to settle occupies no thread, but a timer. Only [`FileReader::begin`] runs on the thread of the timers: it
//! parses nothing, and its files have just been read. It may still wait for the disk, so these timers are not the store's.

use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::observer::FileActivity;
use super::reader::FileReader;
use crate::engine::{Clock, TimerHandle, TimerThread};
use crate::error::Error;
use crate::state::watch::{CallbackPool, PoolTask};

/// How often a file is read if it cannot be watched. An operator hardly notices this delay.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How often a watched file is checked. Few changes lack an event, and an idle process should seldom wake up.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum number of readers that run at a time. A few blocked parsers leave enough threads for the others.
const THREADS_MAX: usize = 16;

/// The timers and the threads that the readers of a store share. The threads exit when the scheduler and all its inboxes are dropped.
pub(super) struct Scheduler {
    timers: Arc<TimerThread>,
    /// A timer that is never due. It keeps the thread alive, so setting another timer fails only in a forked child.
    _keep_alive: TimerHandle,
    pool: Arc<CallbackPool>,
    /// One for each [`CheckRate`].
    rounds: [Mutex<CheckRound>; 2],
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
    interval: Duration,
    timer: Option<TimerHandle>,
    /// The references are weak, because each inbox owns the scheduler.
    inboxes: Vec<Weak<Inbox>>,
}

/// Collects the file system events for one [`FileReader`].
pub(super) struct Inbox {
    reader: Weak<Mutex<FileReader>>,
    /// The latest activity of each file that says whether the file is complete.
    last: Mutex<Vec<FileActivity>>,
    last_woken: Mutex<Instant>,
    /// Whether the reader has to look at its files.
    has_events: AtomicBool,
    /// The timer of the step that the reader runs or waits for. `None` while the reader is idle.
    step: Mutex<Option<TimerHandle>>,
    /// The reader stays in the pool until it is idle, so that the threads outlast the pauses of a reload.
    is_in_pool: AtomicBool,
    /// For each [`CheckRate`], whether its next round includes the reader.
    awaits_check: [AtomicBool; 2],
    scheduler: Arc<Scheduler>,
}

impl Scheduler {
    /// Only tests pass another `check_interval` than [`CHECK_INTERVAL`].
    pub(super) fn start(check_interval: Duration) -> Result<Arc<Self>, Error> {
        let timers = TimerThread::named("spinney-files");
        let round = |interval| Mutex::new(CheckRound { interval, timer: None, inboxes: Vec::new() });
        Ok(Arc::new(Self {
            _keep_alive: timers.after(Duration::MAX, || {})?,
            timers,
            pool: CallbackPool::with_limit("spinney-reload", THREADS_MAX),
            rounds: [round(POLL_INTERVAL), round(check_interval)],
        }))
    }

    /// Runs `call` on the thread of the timers, so it must not run the application's code.
    pub(super) fn call(&self, call: impl FnOnce() + Send + 'static) -> Result<TimerHandle, Error> {
        self.timers.after(Duration::ZERO, call)
    }

    pub(super) fn new_inbox(self: &Arc<Self>, reader: Weak<Mutex<FileReader>>, files: usize) -> Arc<Inbox> {
        Arc::new(Inbox {
            reader,
            last: Mutex::new(vec![FileActivity::Other; files]),
            last_woken: Mutex::new(Clock::instant()),
            has_events: AtomicBool::new(false),
            step: Mutex::new(None),
            is_in_pool: AtomicBool::new(false),
            awaits_check: Default::default(),
            scheduler: Arc::clone(self),
        })
    }

    fn add_to_round(self: &Arc<Self>, rate: CheckRate, inbox: Weak<Inbox>) {
        let mut round = self.rounds[rate as usize].lock();
        if round.inboxes.is_empty() {
            let scheduler = Arc::downgrade(self);
            let run = move || scheduler.upgrade().iter().for_each(|scheduler| scheduler.run_round(rate));
            round.timer = self.timers.after(round.interval, run).ok();
        }
        round.inboxes.push(inbox);
    }

    fn run_round(&self, rate: CheckRate) {
        let inboxes = mem::take(&mut self.rounds[rate as usize].lock().inboxes);
        for inbox in inboxes.iter().filter_map(Weak::upgrade) {
            inbox.awaits_check[rate as usize].store(false, Ordering::SeqCst);
            inbox.schedule();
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
        *self.last_woken.lock() = Clock::instant();
        self.has_events.store(true, Ordering::SeqCst);
        self.schedule();
    }

    pub(super) fn request_check(self: &Arc<Self>, rate: CheckRate) {
        if !self.awaits_check[rate as usize].swap(true, Ordering::SeqCst) {
            self.scheduler.add_to_round(rate, Arc::downgrade(self));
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
        self.has_events.load(Ordering::SeqCst)
    }

    /// Marks all events as seen.
    pub(super) fn clear_events(&self) {
        self.has_events.store(false, Ordering::SeqCst);
    }

    /// Makes an idle reader take a step. Even that step goes through a timer, because the caller may hold locks that the
    /// reader needs.
    fn schedule(self: &Arc<Self>) {
        let mut step = self.step.lock();
        if step.is_none() {
            self.set_timer(&mut step, Duration::ZERO);
        }
    }

    /// `step` stays locked meanwhile, because a quick reader could otherwise store its next timer before this one.
    fn set_timer(self: &Arc<Self>, step: &mut Option<TimerHandle>, delay: Duration) {
        let inbox = Arc::clone(self);
        *step = self.scheduler.timers.after(delay, move || inbox.pass_to_pool()).ok();
    }

    fn pass_to_pool(self: Arc<Self>) {
        let pool = &self.scheduler.pool;
        if self.is_in_pool.load(Ordering::SeqCst) || pool.join().is_ok() {
            self.is_in_pool.store(true, Ordering::SeqCst);
            pool.push(Arc::clone(&self) as Arc<dyn PoolTask>);
        } else {
            // The system has no more threads. Delaying the other readers is better than missing an edit.
            self.run();
        }
    }

    fn leave_pool(&self) {
        if self.is_in_pool.swap(false, Ordering::SeqCst) {
            self.scheduler.pool.leave();
        }
    }
}

impl PoolTask for Inbox {
    fn run(self: Arc<Self>) {
        let Some(reader) = self.reader.upgrade() else { return self.leave_pool() };
        let mut reader = reader.lock();
        if let Some(pause) = reader.step() {
            return self.set_timer(&mut self.step.lock(), pause);
        }
        self.leave_pool();

        // An event or a check that came during the run could not schedule the reader.
        *self.step.lock() = None;
        if self.has_events() {
            self.schedule();
        } else {
            self.request_check(reader.check_rate());
        }
    }
}
