//! The time from a write until the threads that wait for it have their events.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{bounded, unbounded};

use super::turns::Series;
use crate::Result;

/// Number of writes per turn.
const WRITES: u64 = 50;

/// The pause before each write. Receivers spin for a moment before they sleep, and the write must find them asleep.
const PAUSE: Duration = Duration::from_millis(1);
const PAUSE_PER_THREAD: Duration = Duration::from_micros(20);

const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs each subscriber on a thread of its own. Returns the median nanoseconds from the start of a `write` until the
/// last subscriber has its event. Each write gets another number.
pub(crate) fn time_wake_ups(
    subscribers: Vec<impl Iterator + Send + 'static>,
    mut write: impl FnMut(u64) -> Result<()>,
) -> Result<f64> {
    let count = subscribers.len();
    let waiting = Arc::new(AtomicUsize::new(0));
    let (report, reports) = unbounded();

    let mut threads = Vec::new();
    for subscriber in subscribers {
        let waiting = Arc::clone(&waiting);
        let report = report.clone();
        threads.push(thread::Builder::new().spawn(move || {
            for _event in subscriber.take(WRITES as usize) {
                if waiting.fetch_sub(1, Ordering::AcqRel) == 1 {
                    let _ = report.send(Instant::now());
                }
            }
        })?);
    }

    let mut times = Vec::new();
    for number in 0..WRITES {
        waiting.store(count, Ordering::Release);
        thread::sleep(PAUSE + PAUSE_PER_THREAD * count as u32);
        let start = Instant::now();
        write(number)?;
        times.push((reports.recv_timeout(TIMEOUT)? - start).as_nanos() as f64);
    }

    for thread in threads {
        thread.join().map_err(|_| "a subscriber has panicked")?;
    }
    Ok(Series::of(times).median())
}

/// The baseline: sends a number to one bare channel for each of `count` threads, and stores nothing.
pub(crate) fn time_channels(count: usize) -> Result<f64> {
    let (senders, receivers): (Vec<_>, Vec<_>) = (0..count).map(|_| bounded(1)).unzip();
    let subscribers = receivers.into_iter().map(IntoIterator::into_iter).collect();
    time_wake_ups(subscribers, |number| Ok(senders.iter().try_for_each(|sender| sender.send(number))?))
}
