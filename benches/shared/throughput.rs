//! Measures the throughput of several threads, and the pauses of one.

use std::sync::Barrier;
use std::thread;
use std::time::{Duration, Instant};

use super::keys;
use crate::Result;

/// Returns the number of operations per second of `threads` threads together.
///
/// Each thread creates its own operation with `operations`, and iterates over the keys from its own start.
/// Each reads the clock after `batch` operations, so that reading the clock takes little of the measured
/// time.
pub(crate) fn per_second<Operation>(
    keys: &[String],
    threads: usize,
    duration: Duration,
    batch: usize,
    operations: impl Fn() -> Result<Operation> + Sync,
) -> Result<f64>
where
    Operation: FnMut(&str) -> Result<()>,
{
    let together = Barrier::new(threads);
    let run = |thread: usize| -> Result<f64> {
        let mut operation = operations();
        let mut walk = keys.iter().cycle().skip(thread * keys.len() / threads);
        // Each thread must reach the barrier, even after an error. Otherwise the others would wait forever.
        together.wait();
        let operation = operation.as_mut().map_err(|error| error.to_string())?;
        let start = Instant::now();
        let mut count = 0;
        while start.elapsed() < duration {
            for key in walk.by_ref().take(batch) {
                operation(key)?;
            }
            count += batch;
        }
        Ok(count as f64 / start.elapsed().as_secs_f64())
    };
    let run = &run;
    thread::scope(|scope| {
        let handles: Vec<_> = (0..threads).map(|thread| scope.spawn(move || run(thread))).collect();
        handles.into_iter().map(|handle| handle.join().map_err(|_| "a thread panicked")?).sum()
    })
}

/// Inserts a million keys, and returns the milliseconds of the slowest insert.
pub(crate) fn longest_insert(mut insert: impl FnMut(String) -> Result<()>) -> Result<[f64; 1]> {
    let mut longest = Duration::ZERO;
    for key in (0..1_000_000).map(keys::key) {
        let start = Instant::now();
        insert(key)?;
        longest = longest.max(start.elapsed());
    }
    Ok([longest.as_secs_f64() * 1e3])
}
