//! A pause that can be awaited on any async runtime, or on none.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use super::oneshot::Oneshot;
use crate::base::os::threads::spawn;
use crate::error::Error;

/// Waits for `duration` without blocking the calling thread. Each call starts a thread, so use it only on rare paths.
pub(crate) async fn sleep(duration: Duration) -> Result<(), Error> {
    let done = Oneshot::new();
    let sender = Arc::clone(&done);
    let timer = move || {
        std::thread::sleep(duration);
        sender.send(());
    };
    spawn("spinney-timer", timer).map_err(|source| Error::NoThread { source })?;
    poll_fn(|context| done.poll(context)).await;
    Ok(())
}
