//! A clock that a test can advance.

use std::time::Duration;

use crate::error::Error;
use crate::store::Store;

/// Moves the time of a store in memory forward by `duration`, rounded up to whole milliseconds. From there, the time keeps
/// running. A jump of a year takes no longer than a jump of a second.
///
/// | what | effect |
/// | --- | --- |
/// | [`Store::now`] | It has moved when the call returns |
/// | A key or a v3 lease whose TTL passes | It is gone when the call returns, even if it was refreshed before. Watchers have the events, in the order of the deadlines |
/// | A lock, lease, registration, election or claim | It stays, because its holder would have renewed it |
/// | A [job](Store::job) | If a new period has begun, the job runs once, on its own thread or task. To get a run for each period, advance by one period at a time, and wait for each run |
/// | A delayed task | It is ready if its time has come |
/// | Timeouts, [`std::time`] and the timers of your async runtime | They keep real time |
///
/// ```
/// use std::time::Duration;
/// use spinney::testing::advance_time;
///
/// let store = spinney::Store::in_memory();
/// let job = store.job("/jobs/report", "daily at 02:00 UTC".parse()?)?;
/// let (ran, runs) = std::sync::mpsc::channel();
/// std::thread::spawn(move || job.run_blocking(|run| Ok(ran.send(run.period())?)));
///
/// let before = store.now();
/// advance_time(&store, Duration::from_hours(24))?;
/// assert!(runs.recv()? > before);
/// # store.close();
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Errors
///
/// [`Error::InvalidRequest`] if `store` has a directory, is a member of a cluster or is a mirror, or if its jumps would add up
/// to more than 1,000 years. [`Error::Closed`] if it is closed. In each case, nothing changes.
pub fn advance_time(store: &Store, duration: Duration) -> Result<(), Error> {
    store.engine().advance_time(duration)
}
