//! A pause that can be awaited on any async runtime, or on none.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use super::oneshot::Oneshot;
use crate::base::os::threads::spawn;
use crate::error::Error;

/// Waits for `duration` without blocking the calling thread. Each call starts a thread, so do not use it on
/// busy paths. Dropping the future ends that thread.
pub(crate) async fn sleep(duration: Duration) -> Result<(), Error> {
    let done = Oneshot::new();
    let sender = Arc::clone(&done);
    // Nothing is ever sent on this channel. It wakes the thread when this future drops its end.
    let (_alive, cancelled) = crossbeam_channel::bounded::<()>(0);
    let timer = move || {
        let _ = cancelled.recv_timeout(duration);
        sender.send(());
    };
    spawn("spinney-timer", timer).map_err(|source| Error::NoThread { source })?;
    poll_fn(|context| done.poll(context)).await;
    Ok(())
}
