//! [`Subscription`]: a watch that calls a function.

use std::convert::Infallible;
use std::thread::{self, JoinHandle};
use std::{fmt, io};

use crossbeam_channel::{Receiver, Sender, bounded, select_biased};

use super::stream::Watch;
use crate::base::model::event::Event;
use crate::base::os::calls::Process;
use crate::base::os::threads::spawn;

/// A watch whose events are passed to a callback on a separate thread. [`Watch::on_event`] creates it, and
/// dropping it ends the watch.
///
/// After the drop has returned, the callback is not running and does not run again. Queued events are
/// discarded. If the callback itself drops the subscription, the drop does not wait: the current call is the
/// last one.
#[must_use = "dropping it ends the subscription"]
pub struct Subscription {
    /// Dropping this sender stops the thread. Nothing is ever sent.
    stop: Option<Sender<Infallible>>,
    thread: Option<JoinHandle<()>>,
    /// The process that started the thread, recorded to detect a drop in a forked child.
    process: Process,
}

impl Subscription {
    pub(super) fn start(watch: Watch, callback: impl FnMut(Event) + Send + 'static) -> io::Result<Self> {
        let (stop, stopped) = bounded(0);
        let thread = spawn("spinney-watch", move || call_back(&watch, &stopped, callback))?;
        Ok(Self { stop: Some(stop), thread: Some(thread), process: Process::current() })
    }

    /// Whether the callback will not be called again, because the store is closed or the callback panicked.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }
}

/// Runs the callback on the thread of a subscription.
fn call_back(watch: &Watch, stopped: &Receiver<Infallible>, mut callback: impl FnMut(Event)) {
    loop {
        // Check for a stop first, so that queued events are discarded once the subscription is dropped.
        select_biased! {
            recv(stopped) -> _ => return,
            recv(watch.receiver()) -> event => match event {
                Ok(event) => callback(event),
                Err(_closed) => return,
            },
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        if !self.process.is_current() {
            // A forked child process does not inherit the thread, so there is nothing to stop or join.
            std::mem::forget(self.stop.take());
            std::mem::forget(self.thread.take());
            return;
        }

        self.stop = None;
        if let Some(thread) = self.thread.take()
            // A callback that drops its own subscription cannot wait for itself.
            && thread.thread().id() != thread::current().id()
        {
            // If the callback panicked, its thread has already reported that. Do not pass the panic on.
            let _ = thread.join();
        }
    }
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription").field("finished", &self.is_finished()).finish_non_exhaustive()
    }
}
