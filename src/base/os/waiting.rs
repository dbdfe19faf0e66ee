//! Waiting that stays quick while the application keeps all cores busy.
//!
//! With a free core, a yield costs less than parking a thread and waking it. But a thread that yields to a busy
//! thread loses a whole time slice, whereas a parked thread runs soon after it is woken. So this module times its
//! yields, and does without them for a while if many are slow.
//!
//! crossbeam's `recv` and parking_lot's `lock` always yield before they park. Where a write or an event would
//! wait for those yields, use the functions of this module instead.
#![allow(clippy::disallowed_methods, reason = "the scheduler runs in real time, and no result depends on it")]

use std::cell::Cell;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvError, RecvTimeoutError, Select};
use crossbeam_utils::Backoff;
use parking_lot::{Mutex, MutexGuard};

/// A yield that takes this long has gone to a busy thread. A round of callers that only submit a write is quicker.
const SLOW_YIELD_MICROS: u64 = 2_000;

/// A slow yield starts a backoff only if this many of the last 32 were slow. Beside busy threads, about a third are.
/// If our own servers saturate the cores, about one in twenty is, and the batches that yields form still pay.
const SLOW_YIELDS_MIN: u32 = 8;

/// A backoff lasts this many times as long as its slow yield. While backoffs repeat, yields take 5 % of the time.
const BACKOFF_FACTOR: u64 = 20;

/// Limits the effect of a process that was suspended during a yield.
const BACKOFF_MICROS_MAX: u64 = 1_000_000;

/// The sleep that replaces a yield in a polling loop, and the longest spin. It is a fraction of a quick fsync.
const POLL_INTERVAL: Duration = Duration::from_micros(50);

/// A reader spins for about as long as a batch of writes holds the tree's lock.
const RETRY_SPIN_TIME: Duration = Duration::from_micros(20);
const RETRY_TIME_MAX: Duration = Duration::from_millis(1);

/// With sleeps in between, this many attempts to lock outlast a quick fsync.
const LOCK_POLLS: usize = 16;

/// As in crossbeam, a receiver first spins for a few microseconds, and then yields before it parks.
const RECV_SPINS: usize = 7;
const RECV_YIELDS: usize = 4;

/// If this many messages have arrived during a yield, the CPU has gone to their sender. That is no loss, because
/// the sender would have had to wake a parked receiver for each message.
const BACKLOG_MIN: usize = 8;

/// A write passes several threads. They share one backoff, so that they do not lose a time slice one after another.
static SHARED: YieldBackoff = YieldBackoff::new();

thread_local! {
    static IS_BLOCKED: Cell<bool> = const { Cell::new(false) };
}

/// Whether this thread polls a call for which it waits without a time limit. The call may then do slow work itself,
/// instead of handing it to another thread and parking.
pub(crate) fn is_blocked() -> bool {
    IS_BLOCKED.get()
}

/// Sets the result of [`is_blocked`] until it is dropped.
pub(crate) struct BlockedScope {
    outer: bool,
}

impl BlockedScope {
    pub(crate) fn enter(is_blocked: bool) -> Self {
        Self { outer: IS_BLOCKED.replace(is_blocked) }
    }
}

impl Drop for BlockedScope {
    fn drop(&mut self) {
        IS_BLOCKED.set(self.outer);
    }
}

/// Yields the CPU, unless yields have recently been slow. Returns whether it has yielded.
pub(crate) fn yield_if_cheap() -> bool {
    SHARED.try_yield(|| false)
}

/// Waits for a short step of another thread, which sends no notification.
#[inline]
pub(crate) fn poll_until(mut is_done: impl FnMut() -> bool) {
    let mut spinning_since = None;
    while !is_done() {
        if yield_if_cheap() {
            continue;
        }
        // On a core of its own, the other thread needs only microseconds, so a short spin saves the sleep.
        if spinning_since.get_or_insert_with(Instant::now).elapsed() < POLL_INTERVAL {
            std::hint::spin_loop();
        } else {
            thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Repeats `attempt` for up to [`RETRY_TIME_MAX`]: at first without a pause, and then between short sleeps.
pub(crate) fn retry_briefly<T>(attempt: impl Fn() -> Option<T>) -> Option<T> {
    let began = Instant::now();
    let spinner = Backoff::new();
    loop {
        let waited = began.elapsed();
        if waited >= RETRY_TIME_MAX {
            return None;
        }
        if waited < RETRY_SPIN_TIME {
            spinner.spin()
        } else {
            thread::sleep(POLL_INTERVAL)
        }
        if let Some(result) = attempt() {
            return Some(result);
        }
    }
}

/// Repeats `attempt` for up to [`POLL_INTERVAL`], without giving up the CPU.
pub(crate) fn spin_briefly<T>(attempt: impl Fn() -> Option<T>) -> Option<T> {
    attempt().or_else(|| {
        let began = Instant::now();
        let spins = std::iter::repeat_with(std::hint::spin_loop);
        spins.take_while(|()| began.elapsed() < POLL_INTERVAL).find_map(|()| attempt())
    })
}

/// Like [`Mutex::lock`], for a lock that is held during an fsync.
#[inline]
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    poll_lock(|| mutex.try_lock()).unwrap_or_else(|| mutex.lock())
}

/// Repeats `try_lock` for about as long as a quick fsync takes. After that, the caller should block: beside a slower
/// fsync, a lost time slice matters less.
pub(crate) fn poll_lock<Guard>(try_lock: impl Fn() -> Option<Guard>) -> Option<Guard> {
    for _ in 0..LOCK_POLLS {
        if let Some(guard) = try_lock() {
            return Some(guard);
        }
        if !yield_if_cheap() {
            thread::sleep(POLL_INTERVAL);
        }
    }
    None
}

/// Like [`Receiver::iter`].
pub(crate) fn iter<T>(receiver: &Receiver<T>) -> impl Iterator<Item = T> {
    std::iter::from_fn(|| SHARED.recv(receiver).ok())
}

/// Like [`Receiver::recv_timeout`].
#[cfg(feature = "cluster")]
pub(crate) fn recv_timeout<T>(receiver: &Receiver<T>, timeout: Duration) -> Result<T, RecvTimeoutError> {
    SHARED.recv_timeout(receiver, timeout)
}

/// Decides from the duration of earlier yields whether a waiting thread may yield.
pub(crate) struct YieldBackoff {
    resume_at_micros: AtomicU64,
    /// One bit for each of the last 32 yields, which is set if the yield was slow.
    slow_yields: AtomicU32,
}

impl YieldBackoff {
    pub(crate) const fn new() -> Self {
        // Assume busy cores at first, so that a new watch loses one time slice instead of several.
        Self { resume_at_micros: AtomicU64::new(0), slow_yields: AtomicU32::new(u32::MAX) }
    }

    /// Like [`Receiver::recv`].
    pub(crate) fn recv<T>(&self, receiver: &Receiver<T>) -> Result<T, RecvError> {
        if let Some(message) = self.poll_briefly(receiver) {
            return Ok(message);
        }
        // A `Select` parks without yielding.
        let mut select = Select::new();
        select.recv(receiver);
        select.select().recv(receiver)
    }

    /// Like [`Receiver::recv_timeout`].
    pub(crate) fn recv_timeout<T>(
        &self,
        receiver: &Receiver<T>,
        timeout: Duration,
    ) -> Result<T, RecvTimeoutError> {
        let began = Instant::now();
        if !timeout.is_zero()
            && let Some(message) = self.poll_briefly(receiver)
        {
            return Ok(message);
        }
        let mut select = Select::new();
        select.recv(receiver);
        match select.select_timeout(timeout.saturating_sub(began.elapsed())) {
            Ok(selected) => Ok(selected.recv(receiver)?),
            Err(_) => Err(RecvTimeoutError::Timeout),
        }
    }

    fn poll_briefly<T>(&self, receiver: &Receiver<T>) -> Option<T> {
        let spinner = Backoff::new();
        for attempt in 0..RECV_SPINS + RECV_YIELDS {
            if let Ok(message) = receiver.try_recv() {
                return Some(message);
            }
            if attempt < RECV_SPINS {
                spinner.spin();
            } else if !self.try_yield(|| receiver.len() >= BACKLOG_MIN) {
                break;
            }
        }
        None
    }

    /// Yields if that is allowed now, and returns whether it was. A yield that `was_useful` may take any time.
    fn try_yield(&self, was_useful: impl FnOnce() -> bool) -> bool {
        let began = now_micros();
        if !self.allows(began) {
            return false;
        }
        thread::yield_now();
        if !was_useful() {
            self.record(began, now_micros());
        }
        true
    }

    fn allows(&self, now_micros: u64) -> bool {
        now_micros >= self.resume_at_micros.load(Ordering::Relaxed)
    }

    fn record(&self, began_micros: u64, ended_micros: u64) {
        let lost = ended_micros.saturating_sub(began_micros);
        let is_slow = lost >= SLOW_YIELD_MICROS;

        // Threads can overwrite each other's bits, which only loses some samples.
        let slow_yields = (self.slow_yields.load(Ordering::Relaxed) << 1) | u32::from(is_slow);
        self.slow_yields.store(slow_yields, Ordering::Relaxed);

        if is_slow && slow_yields.count_ones() >= SLOW_YIELDS_MIN {
            let backoff = (BACKOFF_FACTOR * lost).min(BACKOFF_MICROS_MAX);
            self.resume_at_micros.fetch_max(ended_micros + backoff, Ordering::Relaxed);
        }
    }
}

fn now_micros() -> u64 {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed().as_micros() as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::model::random::Random;

    fn without_yields() -> YieldBackoff {
        YieldBackoff { resume_at_micros: AtomicU64::new(u64::MAX), ..YieldBackoff::new() }
    }

    #[test]
    fn slow_yields_take_a_small_share_of_the_time_and_quick_ones_resume() {
        for seed in 0..20 {
            let mut random = Random::new(seed);
            let backoff = YieldBackoff::new();
            let (mut now, mut lost) = (0, 0);
            while now < 10_000_000 {
                if backoff.allows(now) {
                    let slice = SLOW_YIELD_MICROS + random.below(20_000);
                    backoff.record(now, now + slice);
                    now += slice;
                    lost += slice;
                }
                now += 1 + random.below(2_000);
            }
            assert!((now / 25..now / 19).contains(&lost), "seed {seed}: {lost} of {now}");

            // The process is suspended for an hour, and the cores are free afterwards.
            backoff.record(now, now + 3_600_000_000);
            now += 3_600_000_000 + BACKOFF_MICROS_MAX;
            for _ in 0..100 {
                assert!(backoff.allows(now));
                let took = random.below(SLOW_YIELD_MICROS);
                backoff.record(now, now + took);
                now += took;
            }
        }
    }

    #[test]
    fn only_frequent_slow_yields_start_a_backoff() {
        let backoff = YieldBackoff::new();
        let mut now = 0;
        // Makes every `period`-th of 60 yields slow. Returns the number of yields before the first backoff.
        let mut yield_with = |period: u32| {
            (1..=60).position(|number| {
                let began = now;
                now += if number % period == 0 { SLOW_YIELD_MICROS } else { 10 };
                backoff.record(began, now);
                !backoff.allows(now)
            })
        };

        for _ in 0..10 {
            assert_eq!(yield_with(30), None);
        }
        assert_eq!(yield_with(10), None);
        let before_backoff = yield_with(3).expect("busy threads start a backoff");
        assert!(before_backoff < 24, "{before_backoff}");
    }

    #[test]
    fn a_receiver_gets_each_message_and_then_the_end_with_or_without_yields() {
        assert!(!without_yields().try_yield(|| unreachable!("it must not yield")));
        for backoff in [YieldBackoff::new(), without_yields()] {
            let (sender, receiver) = crossbeam_channel::bounded(1);
            for timeout in [Duration::ZERO, Duration::from_millis(1)] {
                assert_eq!(backoff.recv_timeout(&receiver, timeout), Err(RecvTimeoutError::Timeout));
                sender.send(0).unwrap();
                assert_eq!(backoff.recv_timeout(&receiver, timeout), Ok(0));
            }

            thread::spawn(move || (0..20).try_for_each(|number| sender.send(number)));
            for number in (0..20).step_by(2) {
                assert_eq!(backoff.recv(&receiver), Ok(number));
                assert_eq!(backoff.recv_timeout(&receiver, Duration::MAX), Ok(number + 1));
            }
            assert_eq!(backoff.recv(&receiver), Err(RecvError));
            assert_eq!(backoff.recv_timeout(&receiver, Duration::ZERO), Err(RecvTimeoutError::Disconnected));
        }
    }
}
