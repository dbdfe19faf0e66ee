//! An application that keeps all cores busy, as a thread pool for compression or rendering does.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::Result;
use crate::shared::turns::Series;

const THREADS_PER_CORE: usize = 2;

/// The pause between two calls of a thread. A caller that never pauses would be a busy thread itself.
const CALL_INTERVAL: Duration = Duration::from_millis(5);

/// Threads that compute until this is dropped.
pub(crate) struct BusyCores {
    is_done: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl BusyCores {
    pub(crate) fn start() -> Result<Self> {
        let mut busy = Self { is_done: Arc::default(), threads: Vec::new() };
        for _ in 0..THREADS_PER_CORE * thread::available_parallelism()?.get() {
            let is_done = Arc::clone(&busy.is_done);
            busy.threads.push(thread::Builder::new().spawn(move || {
                // `spin_loop` would invite a hypervisor to take the core away.
                while !is_done.load(Ordering::Relaxed) {
                    std::hint::black_box(());
                }
            })?);
        }
        Ok(busy)
    }
}

impl Drop for BusyCores {
    fn drop(&mut self) {
        self.is_done.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

/// Lets each of `callers` threads make a call now and then. Returns the median milliseconds of a call.
pub(crate) fn latency(
    callers: usize,
    duration: Duration,
    call: impl Fn() -> Result<()> + Sync,
) -> Result<f64> {
    let end = Instant::now() + duration;
    let run = || -> Result<Vec<f64>> {
        let mut times = Vec::new();
        while Instant::now() < end {
            thread::sleep(CALL_INTERVAL);
            let began = Instant::now();
            call()?;
            times.push(began.elapsed().as_secs_f64() * 1e3);
        }
        Ok(times)
    };
    thread::scope(|scope| {
        let threads: Vec<_> = (0..callers).map(|_| scope.spawn(run)).collect();
        let mut times = Vec::new();
        for thread in threads {
            times.extend(thread.join().map_err(|_| "a caller has panicked")??);
        }
        Ok(Series::of(times).median())
    })
}
