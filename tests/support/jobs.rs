//! Runs periodic jobs on threads.

use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use spinney::locks::{JobRun, Schedule};
use spinney::{Error, Store};

/// A schedule whose next period does not begin during a test.
pub(crate) const YEARLY: Schedule = Schedule::every(Duration::from_secs(365 * 24 * 3600));

/// A TTL that does not end during a test.
pub(crate) const LONG_TTL: Duration = Duration::from_secs(600);

/// Calls `end`, which closes a store or shuts it down. Returns true if that took so long that the store may have
/// given up waiting for work or for a release, as it does on a stalled machine.
#[allow(clippy::disallowed_methods, reason = "the store's timeouts use the real clock")]
pub(crate) fn may_have_timed_out(end: impl FnOnce()) -> bool {
    let start = Instant::now();
    end();
    start.elapsed() >= Duration::from_secs(2)
}

type WorkResult = Result<(), Box<dyn std::error::Error + Send + Sync>>;

/// A thread that takes part in the job `/job`.
pub(crate) struct JobThread {
    thread: JoinHandle<Result<(), Error>>,
    messages: Arc<Mutex<Vec<String>>>,
}

impl JobThread {
    /// Starts the thread. Each run calls `work`, and adds its period to `/results` if it is completed.
    pub(crate) fn start(
        store: &Store,
        schedule: Schedule,
        ttl: Duration,
        mut work: impl FnMut(&JobRun) -> WorkResult + Send + 'static,
    ) -> Self {
        let messages = Arc::new(Mutex::new(Vec::new()));
        let reported = Arc::clone(&messages);
        let job = store.job("/job", schedule).unwrap().ttl(ttl);
        let job = job.on_error(move |message| reported.lock().unwrap().push(message.to_owned()));

        let store = store.clone();
        let thread = thread::spawn(move || {
            job.run_blocking(|run| {
                let result = store.txn().put("/results", |put| put.value(run.period().get()).in_order());
                run.write_when_done(result)?;
                work(&run)
            })
        });
        Self { thread, messages }
    }

    pub(crate) fn has_reported(&self, text: &str) -> bool {
        self.messages.lock().unwrap().iter().any(|message| message.contains(text))
    }

    /// Waits for the end of the job, and returns its result.
    pub(crate) fn join(self) -> Result<(), Error> {
        super::wait_until("the job ends", || self.thread.is_finished());
        self.thread.join().unwrap()
    }
}

/// Returns the periods that were completed, and checks that each is later than the one before.
pub(crate) fn completed_periods(store: &Store) -> Vec<u64> {
    let results = store.list("/results").unwrap_or_default();
    let periods: Vec<u64> = results.iter().map(|result| result.parse().unwrap()).collect();
    assert!(periods.is_sorted_by(|earlier, later| earlier < later), "completed twice: {periods:?}");
    periods
}
