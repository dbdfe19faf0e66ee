//! Runs the completion callbacks of writes on a dedicated thread, so that a slow callback cannot delay other
//! writes.
//!
//! These callbacks run in order, and closing the store waits for them. The callback pool of the subscriptions
//! guarantees neither, because it exists to run callbacks independently of each other.

use std::panic::{self, AssertUnwindSafe};
use std::sync::OnceLock;
use std::thread::{self, JoinHandle, ThreadId};

use crossbeam_channel::{Sender, unbounded};
use parking_lot::Mutex;

use crate::base::os::threads::spawn;
use crate::base::os::waiting;

/// A callback that is ready to run, because it has already captured the result of its write.
type Call = Box<dyn FnOnce() + Send>;

/// The callback thread. It starts with the first callback, and exits when the store is closed.
#[derive(Default)]
pub(in crate::engine) struct Callbacks {
    state: Mutex<CallbackThread>,
    /// Stays locked during the join, so that every closer waits.
    thread: Mutex<Option<JoinHandle<()>>>,
    thread_id: OnceLock<ThreadId>,
}

#[derive(Default)]
enum CallbackThread {
    #[default]
    Unused,
    Running(Sender<Call>),
    Closed,
}

impl Callbacks {
    /// Starts the thread, unless it was started before.
    pub(in crate::engine) fn start(&self) {
        let mut state = self.state.lock();
        if let CallbackThread::Unused = *state {
            let (sender, calls) = unbounded::<Call>();
            let run_all = move || waiting::iter(&calls).for_each(run);
            *state = match spawn("spinney-callback", run_all) {
                Ok(thread) => {
                    let _ = self.thread_id.set(thread.thread().id());
                    *self.thread.lock() = Some(thread);
                    CallbackThread::Running(sender)
                }
                // Callbacks then run on the thread that completes the write.
                Err(_) => CallbackThread::Closed,
            };
        }
    }

    /// Queues `call` for the callback thread. If that thread is not running, runs `call` on the current
    /// thread.
    pub(in crate::engine) fn run(&self, call: Call) {
        let state = self.state.lock();
        let call = match &*state {
            CallbackThread::Running(calls) => calls.send(call).err().map(|unsent| unsent.0),
            CallbackThread::Unused | CallbackThread::Closed => Some(call),
        };
        drop(state);
        if let Some(call) = call {
            run(call);
        }
    }

    /// Waits until the queued callbacks have run. Later callbacks run on the calling thread.
    pub(in crate::engine) fn close(&self) {
        *self.state.lock() = CallbackThread::Closed;
        // If a callback closes the store, its thread cannot join itself. It still runs what is queued.
        if self.thread_id.get() == Some(&thread::current().id()) {
            return;
        }

        let mut thread = self.thread.lock();
        if let Some(thread) = thread.take() {
            let _ = thread.join();
        }
    }
}

fn run(call: Call) {
    // Catch panics, so that one failing callback does not stop the thread that all other callers' callbacks
    // need.
    let _ = panic::catch_unwind(AssertUnwindSafe(call));
}
