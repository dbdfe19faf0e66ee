//! Runs the completion callbacks of writes on a dedicated thread, so that a slow callback cannot delay other
//! writes.
//!
//! These callbacks run in order, and closing the store waits for them. The callback pool of the subscriptions
//! guarantees neither, because it exists to run callbacks independently of each other.

use std::panic::{self, AssertUnwindSafe};
use std::thread::{self, JoinHandle};

use crossbeam_channel::{Sender, unbounded};
use parking_lot::Mutex;

use crate::base::os::threads::spawn;

/// A callback that is ready to run, because it has already captured the result of its write.
type Call = Box<dyn FnOnce() + Send>;

/// The callback thread. It starts with the first callback, and exits when the store is closed.
#[derive(Default)]
pub(in crate::engine) struct Callbacks(Mutex<CallbackThread>);

#[derive(Default)]
enum CallbackThread {
    #[default]
    Unused,
    Running(Sender<Call>, JoinHandle<()>),
    Closed,
}

impl Callbacks {
    /// Starts the thread, unless it was started before.
    pub(in crate::engine) fn start(&self) {
        let mut state = self.0.lock();
        if let CallbackThread::Unused = *state {
            let (sender, calls) = unbounded::<Call>();
            let run_all = move || calls.iter().for_each(run);
            let started = spawn("spinney-callback", run_all);
            // If the system cannot start a thread, callbacks run on the thread that completes the write.
            *state = started.map_or(CallbackThread::Closed, |thread| CallbackThread::Running(sender, thread));
        }
    }

    /// Queues `call` for the callback thread. If that thread is not running, runs `call` on the current
    /// thread.
    pub(in crate::engine) fn run(&self, call: Call) {
        let state = self.0.lock();
        let call = match &*state {
            CallbackThread::Running(calls, _) => calls.send(call).err().map(|unsent| unsent.0),
            CallbackThread::Unused | CallbackThread::Closed => Some(call),
        };
        drop(state);
        if let Some(call) = call {
            run(call);
        }
    }

    /// Waits until the queued callbacks have run. Later callbacks run on the calling thread.
    pub(in crate::engine) fn close(&self) {
        let state = std::mem::replace(&mut *self.0.lock(), CallbackThread::Closed);
        if let CallbackThread::Running(calls, runner) = state {
            drop(calls);
            // A callback may have dropped the last handle of the store. Then this is the callback thread,
            // which cannot join itself. It still runs what is queued.
            if runner.thread().id() != thread::current().id() {
                let _ = runner.join();
            }
        }
    }
}

fn run(call: Call) {
    // Catch panics, so that one failing callback does not stop the thread that all other callers' callbacks
    // need.
    let _ = panic::catch_unwind(AssertUnwindSafe(call));
}
