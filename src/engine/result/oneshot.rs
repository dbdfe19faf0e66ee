//! One-shot channel for the result of a request.
//!
//! The result may be sent before or after the receiver begins to wait. The receiver is a thread, an async
//! task, or a callback. The common channel crates lack the last, and `tests/thread_orders` could not run their code
//! under shuttle, as it runs this file and `latch`.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::sync_primitives::{self, Mutex, Thread};

/// Function that receives the value. It runs on the sender's thread, perhaps under the sender's locks, so it
/// must return at once.
pub(crate) type Callback<T> = Box<dyn FnOnce(T) + Send>;

/// One-shot channel: carries one value to one receiver. Sender and receiver share it by an `Arc`.
pub(crate) struct Oneshot<T>(Mutex<State<T>>);

enum State<T> {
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
        Arc::new(Self(Mutex::new(State::Empty)))
    }

    /// Creates a channel that has its value already.
    pub(crate) fn ready(value: T) -> Arc<Self> {
        Arc::new(Self(Mutex::new(State::Ready(value))))
    }

    /// Sends the value, and wakes the receiver if there is one.
    pub(crate) fn send(&self, value: T) {
        let mut state = self.0.lock();
        match std::mem::replace(&mut *state, State::Taken) {
            State::Callback(callback) => {
                drop(state);
                callback(value);
            }
            State::Parked(thread) => {
                *state = State::Ready(value);
                drop(state);
                thread.unpark();
            }
            State::Polled(waker) => {
                *state = State::Ready(value);
                drop(state);
                waker.wake();
            }
            State::Empty | State::Ready(_) | State::Taken => *state = State::Ready(value),
        }
    }

    /// Parks this thread until it has received the value. Returns `None` once `time_left` returns zero; if
    /// that returns `None`, the thread waits without a timeout.
    pub(crate) fn wait(&self, time_left: impl Fn() -> Option<Duration>) -> Option<T> {
        loop {
            if let Some(value) = self.take_or_register(State::Parked(sync_primitives::current())) {
                return Some(value);
            }
            match time_left() {
                None => sync_primitives::park(),
                Some(left) if left.is_zero() => return None,
                Some(left) => sync_primitives::park_timeout(left),
            }
        }
    }

    /// Receives the value for an async task, or stores the task's waker until there is one.
    pub(crate) fn poll(&self, context: &Context<'_>) -> Poll<T> {
        match self.take_or_register(State::Polled(context.waker().clone())) {
            Some(value) => Poll::Ready(value),
            None => Poll::Pending,
        }
    }

    /// Takes the value, or makes `receiver` the receiver.
    fn take_or_register(&self, receiver: State<T>) -> Option<T> {
        let mut state = self.0.lock();
        match std::mem::replace(&mut *state, receiver) {
            State::Ready(value) => {
                *state = State::Taken;
                Some(value)
            }
            _ => None,
        }
    }

    pub(crate) fn is_ready(&self) -> bool {
        matches!(*self.0.lock(), State::Ready(_))
    }

    /// Calls `callback` with the value: now if it was sent already, else when it is sent.
    pub(crate) fn on_ready(&self, callback: Callback<T>) {
        let mut state = self.0.lock();
        match std::mem::replace(&mut *state, State::Taken) {
            State::Ready(value) => {
                drop(state);
                callback(value);
            }
            _ => *state = State::Callback(callback),
        }
    }
}
