//! Timers that work on any async runtime, or on none. Each starts a thread, so do not use them on busy paths.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, Sender, bounded};

use super::oneshot::Oneshot;
use crate::base::os::threads::spawn;
use crate::error::Error;

/// Runs an action after a delay. Dropping the alarm cancels it, unless the action has begun.
pub(crate) struct Alarm {
    /// Nothing is ever sent. Dropping the sender wakes the thread, which then ends.
    _cancel: Sender<()>,
}

impl Alarm {
    pub(crate) fn after(delay: Duration, action: impl FnOnce() + Send + 'static) -> Result<Self, Error> {
        let (cancel, cancelled) = bounded(0);
        let timer = move || {
            if cancelled.recv_timeout(delay) == Err(RecvTimeoutError::Timeout) {
                action();
            }
        };
        spawn("spinney-timer", timer).map_err(|source| Error::NoThread { source })?;
        Ok(Self { _cancel: cancel })
    }
}

/// Waits for `duration` without blocking the calling thread.
pub(crate) async fn sleep(duration: Duration) -> Result<(), Error> {
    let done = Oneshot::new();
    let sender = Arc::clone(&done);
    let _alarm = Alarm::after(duration, move || sender.send(()))?;
    poll_fn(|context| done.poll(context)).await;
    Ok(())
}
