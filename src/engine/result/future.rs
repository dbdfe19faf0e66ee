//! [`Pending`] as a future, for callers that are async tasks. The one-shot channel keeps the task's waker.

use std::pin::Pin;
use std::task::{Context, Poll};

use super::pending::{Outcome, Pending};
use crate::error::Error;

/// Completes with what [`Pending::wait`] returns, without blocking a thread. As with any future, it must not
/// be polled again after it has completed.
///
/// ```
/// async fn write(store: &spinney::Store) -> Result<u64, spinney::Error> {
///     let change = store.put("/a").value("1").submit().await?;
///     Ok(change.index().get())
/// }
/// ```
impl<T: Outcome> Future for Pending<T> {
    type Output = Result<T, Error>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.result.poll(context).map(|result| result.map(T::from_write_result))
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Wake, Waker};
    use std::thread::{self, Thread};

    use super::*;
    use crate::store::Store;

    /// Counts its wake-ups, and unparks a thread.
    struct CountingWaker(AtomicUsize, Thread);

    impl Wake for CountingWaker {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
            self.1.unpark();
        }
    }

    #[test]
    fn an_awaited_write_wakes_its_task_once() {
        let store = Store::in_memory();
        for n in 0..200 {
            let counter = Arc::new(CountingWaker(AtomicUsize::new(0), thread::current()));
            let waker = Waker::from(Arc::clone(&counter));
            let mut write = pin!(store.put("/a").value(n).submit());
            let mut polls = 0;
            let change = loop {
                polls += 1;
                match write.as_mut().poll(&mut Context::from_waker(&waker)) {
                    Poll::Ready(outcome) => break outcome.unwrap(),
                    Poll::Pending => thread::park(),
                }
            };
            assert_eq!(change.node.parse::<i32>(), Some(n));
            assert!(counter.0.load(Ordering::SeqCst) <= 1 && polls <= 3, "{polls}");
        }
    }

    #[test]
    fn a_refused_write_is_ready_at_once_and_a_dropped_future_does_not_cancel_its_write() {
        let store = Store::in_memory();
        let mut refused = pin!(store.put("//").submit());
        let polled = refused.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        assert!(matches!(polled, Poll::Ready(Err(Error::InvalidKey { .. }))));

        let mut dropped = Box::pin(store.put("/a").value("1").submit());
        let _ = dropped.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        drop(dropped);
        // Writes are applied in the order in which they were submitted.
        store.put("/b").submit().wait().unwrap();
        assert_eq!(store.get("/a").unwrap().text(), Some("1"));
    }

    #[test]
    fn a_write_that_was_polled_can_be_waited_for() {
        let store = Store::in_memory();
        for n in 0..200 {
            let mut write = store.put("/a").value(n).submit();
            if Pin::new(&mut write).poll(&mut Context::from_waker(Waker::noop())).is_pending() {
                assert_eq!(write.wait().unwrap().node.parse::<i32>(), Some(n));
            }
        }
    }
}
