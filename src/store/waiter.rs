//! [`Waiter`]: a call that may have to wait, for threads and for async tasks.

use std::fmt;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use crate::base::os::threads::spawn;
use crate::base::os::waiting::BlockedScope;
use crate::engine::{Clock, Oneshot};
use crate::error::Error;

/// Call that may have to wait. A thread calls [`wait`](Waiter::wait), and an async task awaits it on any
/// runtime.
///
/// The call starts when the thread or task starts to wait. Dropping the waiter cancels the call. A write that
/// was sent before may still be applied, and so may a membership change: see [Waiting](crate#waiting).
///
/// ```
/// use std::time::Duration;
///
/// let store = spinney::Store::in_memory();
/// store.set("/app/port", 8080)?;
/// let view = store.latest().wait()?;
/// assert_eq!(view.get("/app/port")?.parse(), Some(8080));
/// assert!(store.latest().wait_timeout(Duration::from_secs(5))?.is_some());
///
/// async fn port(store: &spinney::Store) -> Result<Option<u16>, spinney::Error> {
///     Ok(store.latest().await?.get("/app/port")?.parse())
/// }
/// # Ok::<(), spinney::Error>(())
/// ```
#[must_use = "the call runs only while a thread or task waits for it"]
pub struct Waiter<T>(Pin<Box<dyn Future<Output = Result<T, Error>> + Send>>);

impl<T> Waiter<T> {
    /// Wraps the future `call`. The future must not block, because it may run on a thread of an async
    /// runtime. If it is dropped before it completes, it must clean up what it has begun.
    pub(crate) fn new(call: impl Future<Output = Result<T, Error>> + Send + 'static) -> Self {
        Self(Box::pin(call))
    }

    /// Wraps the blocking function `call`, which runs on a new thread called `name` once the caller starts to
    /// wait. Starting a thread is slow, so use this only for rare calls, such as opening a store.
    ///
    /// A thread cannot be cancelled. If the waiter is dropped, `call` still runs to completion, and its
    /// result is dropped. If `call` panics, the panic propagates to the caller, as it would after a direct
    /// call. If no thread can be started, the waiter fails with [`Error::NoThread`].
    pub(crate) fn on_thread(
        name: &'static str,
        call: impl FnOnce() -> Result<T, Error> + Send + 'static,
    ) -> Self
    where
        T: Send + 'static,
    {
        Self::new(run_on_thread(name, Box::new(call)))
    }

    /// Blocks this thread until the call completes, and returns its result.
    ///
    /// # Errors
    ///
    /// The errors of the method that returned this waiter.
    pub fn wait(self) -> Result<T, Error> {
        let mut call = self.0;
        block_on(|context| call.as_mut().poll(context))
    }

    /// Makes the blocking function `call` awaitable on any runtime, by running it on a thread of its own.
    ///
    /// The calls of an open store have [async variants](crate#waiting). Use this for the functions that work
    /// on files without a store, such as [`Store::restore`](crate::Store::restore), together with your own
    /// code that opens those files.
    ///
    /// Once it has begun, `call` runs to completion even if you drop the waiter. A panic in `call` propagates
    /// to the caller. The waiter itself fails only with [`Error::NoThread`].
    ///
    /// ```
    /// use spinney::{Error, Store, Waiter};
    ///
    /// async fn restore(backup: Vec<u8>) -> Result<Store, Error> {
    ///     Waiter::blocking(move || Store::restore(&backup[..], "restored")).await??;
    ///     Store::builder().dir("restored").open_async().await
    /// }
    /// ```
    pub fn blocking(call: impl FnOnce() -> T + Send + 'static) -> Self
    where
        T: Send + 'static,
    {
        Self::on_thread("spinney-call", move || Ok(call()))
    }

    /// Blocks this thread until the call completes. If that takes longer than `limit`, cancels the call and
    /// returns `Ok(None)`.
    ///
    /// # Errors
    ///
    /// The errors of the method that returned this waiter.
    pub fn wait_timeout(self, limit: Duration) -> Result<Option<T>, Error> {
        let mut call = self.0;
        block_for(limit, |context| call.as_mut().poll(context)).transpose()
    }
}

/// Implements [`Waiter::on_thread`]. The function is boxed so that this code is compiled only once for each
/// type of result.
async fn run_on_thread<T: Send + 'static>(
    name: &'static str,
    call: Box<dyn FnOnce() -> Result<T, Error> + Send>,
) -> Result<T, Error> {
    let outcome = Oneshot::new();
    let sender = Arc::clone(&outcome);
    let work = move || sender.send(catch_unwind(AssertUnwindSafe(call)));
    spawn(name, work).map_err(|source| Error::NoThread { source })?;

    match poll_fn(|context| outcome.poll(context)).await {
        Ok(result) => result,
        Err(panic) => resume_unwind(panic),
    }
}

/// Polls on this thread until there is a result. The thread is parked in between.
pub(crate) fn block_on<T>(poll: impl FnMut(&mut Context<'_>) -> Poll<T>) -> T {
    block_until(None, poll).expect("without a deadline, only a result ends the wait")
}

/// Polls on this thread until there is a result. Returns `None` if there is none within `limit`.
pub(crate) fn block_for<T>(limit: Duration, poll: impl FnMut(&mut Context<'_>) -> Poll<T>) -> Option<T> {
    block_until(Some(Clock::deadline(limit)), poll)
}

/// Polls on this thread until there is a result. Returns `None` at the deadline.
fn block_until<T>(deadline: Option<Instant>, mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>) -> Option<T> {
    thread_local! {
        static WAKER: Waker = unpark_current();
    }
    let _scope = BlockedScope::enter(deadline.is_none());
    let waker = WAKER.try_with(Waker::clone).unwrap_or_else(|_| unpark_current());
    let mut context = Context::from_waker(&waker);
    loop {
        if let Poll::Ready(result) = poll(&mut context) {
            return Some(result);
        }
        match deadline.map(Clock::until) {
            None => thread::park(),
            Some(left) if left.is_zero() => return None,
            Some(left) => thread::park_timeout(left),
        }
    }
}

fn unpark_current() -> Waker {
    Waker::from(Arc::new(Unpark(thread::current())))
}

/// Waker that unparks a thread.
pub(crate) struct Unpark(pub(crate) Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Completes with what [`Waiter::wait`] returns, without blocking a thread. As with any future, it must not
/// be polled again after it has completed.
impl<T> Future for Waiter<T> {
    type Output = Result<T, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.as_mut().poll(context)
    }
}

impl<T> fmt::Debug for Waiter<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Waiter").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;
    use crate::store::Store;

    /// Sets its flag when it is dropped.
    struct Flag(Arc<AtomicBool>);

    impl Drop for Flag {
        fn drop(&mut self) {
            self.0.store(true, Ordering::SeqCst);
        }
    }

    #[test]
    fn a_thread_waits_for_a_call_of_several_steps() {
        let store = Store::in_memory();
        let writer = store.clone();
        let call = Waiter::new(async move {
            for n in 0..100 {
                writer.put("/a").value(n).submit().await?;
            }
            writer.put("/b").submit().await
        });
        assert_eq!(call.wait().unwrap().key(), "/b");
        assert_eq!(store.get("/a").unwrap().parse(), Some(99));
        assert!(matches!(Waiter::new(async { Err::<(), _>(Error::Busy) }).wait(), Err(Error::Busy)));
    }

    #[test]
    fn a_timeout_cancels_the_call() {
        let is_dropped = Arc::new(AtomicBool::new(false));
        let flag = Flag(Arc::clone(&is_dropped));
        let call = Waiter::new(async move {
            let _flag = flag;
            std::future::pending::<Result<(), Error>>().await
        });
        assert!(matches!(call.wait_timeout(Duration::from_millis(5)), Ok(None)));
        assert!(is_dropped.load(Ordering::SeqCst));
        let ready = Waiter::new(async { Ok(7) }).wait_timeout(Duration::ZERO);
        assert!(matches!(ready, Ok(Some(7))), "a result that is there counts, even without time");
    }

    #[test]
    fn a_blocking_call_runs_on_its_own_thread() {
        let (proceed, permission) = std::sync::mpsc::channel();
        let mut call = Waiter::on_thread("spinney-test", move || {
            permission.recv().unwrap();
            Ok(thread::current().name().map(str::to_owned))
        });
        assert!(Pin::new(&mut call).poll(&mut Context::from_waker(Waker::noop())).is_pending());

        proceed.send(()).unwrap();
        assert_eq!(call.wait().unwrap().as_deref(), Some("spinney-test"));
    }

    #[test]
    fn a_panic_of_a_blocking_call_continues_in_the_caller() {
        let call = Waiter::<()>::on_thread("spinney-test", || panic!("on purpose"));
        let panic = catch_unwind(AssertUnwindSafe(|| call.wait())).unwrap_err();
        assert_eq!(panic.downcast_ref::<&str>(), Some(&"on purpose"));
    }

    #[test]
    fn a_task_awaits_a_waiter() {
        let store = Store::in_memory();
        let inner = Waiter::new(async move { store.put("/a").submit().await });
        let outer = Waiter::new(async move { Ok(inner.await?.index()) });
        assert!(outer.wait().unwrap().get() > 0);
    }
}
