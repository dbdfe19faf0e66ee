//! Waits that block the thread in a real process, and yield in a simulation.
//!
//! Opening, joining, probing and membership changes are sequences of steps with waits between them. They are
//! `async` only so that the compiler turns them into state machines, which a single-threaded simulation can
//! interleave. In a real process, each wait blocks its thread, and the future completes in its first poll.
//!
//! **The name of every such `async fn` ends in `_blocking`.** Await one only from another, or run it with
//! [`block_on`] or [`Host::spawn`](super::host::Host::spawn). On an async runtime, it would stall the
//! executor. The primitives below are called with their module's name, as in `blocking::sleep`.

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, TryRecvError};

use crate::engine::clock::{Clock, simulated};

/// Runs a `_blocking` future to completion on this thread. Panics if the future yields, as it may in a
/// simulation.
pub(crate) fn block_on<T>(steps: impl Future<Output = T>) -> T {
    match pin!(steps).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => panic!("a simulation must poll a call that waits"),
    }
}

/// Waits up to `timeout` for a result of `attempt`. `attempt(d)` must block until it has a result or `d`
/// elapses.
pub(super) async fn wait<T>(timeout: Duration, mut attempt: impl FnMut(Duration) -> Option<T>) -> Option<T> {
    let deadline = Clock::deadline(timeout);
    if simulated::environment().is_none() {
        return attempt(Clock::until(deadline));
    }
    poll_fn(|_| match attempt(Duration::ZERO) {
        None if !Clock::until(deadline).is_zero() => Poll::Pending,
        result => Poll::Ready(result),
    })
    .await
}

pub(super) async fn sleep(time: Duration) {
    let sleep = |time| {
        std::thread::sleep(time);
        None::<()>
    };
    wait(time, sleep).await;
}

/// Returns the next message, or `None` after `timeout` or once all senders are gone.
pub(super) async fn receive<T>(receiver: &Receiver<T>, timeout: Duration) -> Option<T> {
    let attempt = |time| match receiver.try_recv() {
        Err(TryRecvError::Empty) if time == Duration::ZERO => None,
        Err(TryRecvError::Empty) => match receiver.recv_timeout(time) {
            Err(RecvTimeoutError::Timeout) => None,
            received => Some(received.ok()),
        },
        received => Some(received.ok()),
    };
    wait(timeout, attempt).await.flatten()
}
