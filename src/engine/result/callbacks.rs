//! Callbacks of writes. They run on a thread of their own, so that a slow callback delays no write.

use std::panic::{self, AssertUnwindSafe};
use std::thread::{self, JoinHandle};

use crossbeam_channel::{Sender, unbounded};
use parking_lot::Mutex;

use crate::base::os::threads::spawn;

/// A callback with its argument.
type Call = Box<dyn FnOnce() + Send>;

/// The callback thread. It starts with the first callback, and ends when the store is closed.
#[derive(Default)]
pub(in crate::engine) struct Callbacks(Mutex<State>);

#[derive(Default)]
enum State {
    #[default]
    Unused,
    Running(Sender<Call>, JoinHandle<()>),
    Closed,
}

impl Callbacks {
    /// Starts the thread, unless it was started before.
    pub(in crate::engine) fn start(&self) {
        let mut state = self.0.lock();
        if let State::Unused = *state {
            let (sender, calls) = unbounded::<Call>();
            let run_all = move || calls.iter().for_each(run);
            let started = spawn("spinney-callback", run_all);
            // If the system cannot start a thread, callbacks run on the thread that completes the write.
            *state = started.map_or(State::Closed, |thread| State::Running(sender, thread));
        }
    }

    /// Runs `call` on the callback thread, after those that were queued before. Without that thread, runs it
    /// here.
    pub(in crate::engine) fn run(&self, call: Call) {
        let state = self.0.lock();
        let call = match &*state {
            State::Running(calls, _) => calls.send(call).err().map(|unsent| unsent.0),
            State::Unused | State::Closed => Some(call),
        };
        drop(state);
        if let Some(call) = call {
            run(call);
        }
    }

    /// Waits until the queued callbacks have run. Later ones run on the calling thread.
    pub(in crate::engine) fn close(&self) {
        let state = std::mem::replace(&mut *self.0.lock(), State::Closed);
        if let State::Running(calls, runner) = state {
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
    // A panic ends this callback, but not the thread: the next callback may be another caller's.
    let _ = panic::catch_unwind(AssertUnwindSafe(call));
}
