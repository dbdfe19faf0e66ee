//! Results of submitted writes.

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use super::callbacks::Callbacks;
use super::oneshot::Oneshot;
use crate::engine::clock::Clock;
use crate::error::Error;
use crate::model::event::Change;

/// Changes that a write made.
#[derive(Clone, Debug)]
pub enum WriteResult {
    /// The change of a command other than a transaction.
    One(Arc<Change>),
    /// The changes of a transaction, in order.
    Many(Vec<Arc<Change>>),
}

impl WriteResult {
    /// Creates the result of a write with these changes.
    pub(crate) fn new(mut changes: impl ExactSizeIterator<Item = Arc<Change>>) -> Self {
        match (changes.len(), changes.next()) {
            (1, Some(change)) => Self::One(change),
            (_, first) => Self::Many(first.into_iter().chain(changes).collect()),
        }
    }
}

/// Result of one write.
pub(crate) type Answer = Result<WriteResult, Error>;

/// Number of times that [`Pending::wait_soon`] yields the processor before the thread is parked.
#[cfg(feature = "cluster")]
const YIELDS: usize = 4;

/// Result of a submitted write, once there is one. The store applies writes in the order in which they were
/// submitted.
///
/// A thread can [`wait`](Pending::wait) for it, an async task can await it on any runtime, and
/// [`on_done`](Pending::on_done) sets a callback. Dropping it does not cancel the write.
///
/// ```
/// let store = spinney::Store::in_memory();
/// let writes: Vec<_> = (0..100).map(|n| store.put(format!("/n/{n}")).value(n).submit()).collect();
/// for write in writes {
///     write.wait()?; // The write is durable and visible, and watchers have its event.
/// }
/// # Ok::<(), spinney::Error>(())
/// ```
#[must_use = "only the result tells whether the write failed"]
pub struct Pending<T> {
    pub(crate) result: Arc<Oneshot<Answer>>,
    /// Thread for the callback; `None` if the store refused the write.
    callbacks: Option<Arc<Callbacks>>,
    outcome: PhantomData<fn() -> T>,
}

/// Result type of a [`Pending`]. Only this crate implements it.
pub trait Outcome: sealed::FromWriteResult {}

impl Outcome for Arc<Change> {}
impl Outcome for () {}
impl Outcome for Vec<Arc<Change>> {}

pub(crate) mod sealed {
    use super::{Arc, Change, WriteResult};

    pub trait FromWriteResult: Send + 'static {
        fn from_write_result(result: WriteResult) -> Self;
    }

    impl FromWriteResult for () {
        fn from_write_result(_: WriteResult) -> Self {}
    }

    impl FromWriteResult for Arc<Change> {
        fn from_write_result(result: WriteResult) -> Self {
            match result {
                WriteResult::One(change) => change,
                WriteResult::Many(_) => unreachable!("only transactions make several changes"),
            }
        }
    }

    impl FromWriteResult for Vec<Arc<Change>> {
        fn from_write_result(result: WriteResult) -> Self {
            match result {
                WriteResult::One(change) => vec![change],
                WriteResult::Many(changes) => changes,
            }
        }
    }
}

impl<T: Outcome> Pending<T> {
    pub(crate) fn new(result: Arc<Oneshot<Answer>>, callbacks: Option<Arc<Callbacks>>) -> Self {
        Self { result, callbacks, outcome: PhantomData }
    }

    /// Creates one that has its result already.
    pub(crate) fn ready(result: Answer) -> Self {
        Self::new(Oneshot::ready(result), None)
    }

    /// Waits until the write is durable and applied, or has failed.
    ///
    /// # Errors
    ///
    /// Those of the write.
    pub fn wait(self) -> Result<T, Error> {
        wait(&self.result).map(T::from_write_result)
    }

    /// Waits for a result that does not depend on a sync. With many callers, a few yields take as long as the
    /// result does, and cost less than parking and waking the thread.
    #[cfg(feature = "cluster")]
    pub(crate) fn wait_soon(self) -> Result<T, Error> {
        for _ in 0..YIELDS {
            if self.is_done() {
                break;
            }
            std::thread::yield_now();
        }
        self.wait()
    }

    /// Waits as [`Pending::wait`], but no longer than `timeout`.
    ///
    /// # Errors
    ///
    /// The outer error is this `Pending`, if the timeout is over before the write is done. The inner errors
    /// are those of the write.
    pub fn wait_timeout(self, timeout: Duration) -> Result<Result<T, Error>, Self> {
        let deadline = Clock::deadline(timeout);
        match self.result.wait(|| Some(Clock::until(deadline))) {
            Some(result) => Ok(result.map(T::from_write_result)),
            None => Err(self),
        }
    }

    /// Whether [`Pending::wait`] would return at once.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.result.is_ready()
    }

    /// Calls `callback` with the result, on the store's callback thread. If the store refused the write or
    /// was dropped, the callback runs on the calling thread.
    ///
    /// Callbacks run one after the other, in the order in which their writes complete. A callback may use the
    /// store. A slow one delays only the callbacks after it.
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// let (sender, receiver) = std::sync::mpsc::channel();
    /// store.put("/a").value("1").submit().on_done(move |outcome| {
    ///     let _ = sender.send(outcome.is_ok());
    /// });
    /// assert!(receiver.recv().unwrap());
    /// ```
    pub fn on_done(self, callback: impl FnOnce(Result<T, Error>) + Send + 'static) {
        let callbacks = self.callbacks.clone().unwrap_or_default();
        if self.callbacks.is_some() {
            callbacks.start();
        }
        self.result.on_ready(Box::new(move |result| {
            callbacks.run(Box::new(move || callback(result.map(T::from_write_result))));
        }));
    }
}

/// Waits for the result, without a timeout.
pub(crate) fn wait(result: &Oneshot<Answer>) -> Answer {
    result.wait(|| None).expect("without a timeout, only a result ends the wait")
}

impl<T> std::fmt::Debug for Pending<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pending").field("done", &self.result.is_ready()).finish()
    }
}
