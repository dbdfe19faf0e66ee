//! One-shot channel for the result of a request.
//!
//! The result may be sent before or after the receiver begins to wait. The receiver is a thread, an async
//! task, or a callback.
//!
//! The common channel crates do not support callbacks. Also, `tests/thread_orders` could not explore their
//! thread interleavings with shuttle, as it does for this file and `latch`.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::sync_primitives::{self, Mutex, Thread};

/// Function that receives the value. It runs on the sender's thread, perhaps under the sender's locks, so it
/// must return at once.
pub(crate) type Callback<T> = Box<dyn FnOnce(T) + Send>;

/// One-shot channel: carries one value to one receiver. Sender and receiver share it by an `Arc`.
pub(crate) struct Oneshot<T>(Mutex<OneshotState<T>>);

enum OneshotState<T> {
    /// No value yet, and no receiver.
    Empty,
    /// The receiver is a parked thread.
    Parked(Thread),
    /// The receiver is an async task.
    Polled(Waker),
    /// The receiver is a callback.
    Callback(Callback<T>),
    /// The value was sent, but not received yet.
    Ready(T),
    /// The value was received.
    Taken,
}

impl<T> Oneshot<T> {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self(Mutex::new(OneshotState::Empty)))
    }

    /// Creates a channel that has its value already.
    pub(crate) fn ready(value: T) -> Arc<Self> {
        Arc::new(Self(Mutex::new(OneshotState::Ready(value))))
    }

    /// Sends the value, and wakes the receiver if there is one.
    pub(crate) fn send(&self, value: T) {
        let mut state = self.0.lock();
        match std::mem::replace(&mut *state, OneshotState::Taken) {
            OneshotState::Callback(callback) => {
                drop(state);
                callback(value);
            }
            OneshotState::Parked(thread) => {
                *state = OneshotState::Ready(value);
                drop(state);
                thread.unpark();
            }
            OneshotState::Polled(waker) => {
                *state = OneshotState::Ready(value);
                drop(state);
                waker.wake();
            }
            OneshotState::Empty | OneshotState::Ready(_) | OneshotState::Taken => {
                *state = OneshotState::Ready(value)
            }
        }
    }

    /// Blocks this thread until the value arrives, or returns `None` on a timeout.
    ///
    /// `time_left` is called before each sleep. It returns the remaining time, or `None` to wait without a
    /// timeout.
    pub(crate) fn wait(&self, time_left: impl Fn() -> Option<Duration>) -> Option<T> {
        loop {
            if let Some(value) = self.take_or_register(OneshotState::Parked(sync_primitives::current())) {
                return Some(value);
            }
            match time_left() {
                None => sync_primitives::park(),
                Some(left) if left.is_zero() => return None,
                Some(left) => sync_primitives::park_timeout(left),
            }
        }
    }

    /// Receives the value for an async task, or stores the task's waker until the value arrives.
    pub(crate) fn poll(&self, context: &Context<'_>) -> Poll<T> {
        match self.take_or_register(OneshotState::Polled(context.waker().clone())) {
            Some(value) => Poll::Ready(value),
            None => Poll::Pending,
        }
    }

    /// Returns the value if it has been sent. Otherwise registers `receiver` to be woken later, and returns
    /// `None`.
    fn take_or_register(&self, receiver: OneshotState<T>) -> Option<T> {
        let mut state = self.0.lock();
        match std::mem::replace(&mut *state, receiver) {
            OneshotState::Ready(value) => {
                *state = OneshotState::Taken;
                Some(value)
            }
            _ => None,
        }
    }

    pub(crate) fn is_ready(&self) -> bool {
        matches!(*self.0.lock(), OneshotState::Ready(_))
    }

    /// Calls `callback` with the value: now if it was sent already, else when it is sent.
    pub(crate) fn on_ready(&self, callback: Callback<T>) {
        let mut state = self.0.lock();
        match std::mem::replace(&mut *state, OneshotState::Taken) {
            OneshotState::Ready(value) => {
                drop(state);
                callback(value);
            }
            _ => *state = OneshotState::Callback(callback),
        }
    }
}
