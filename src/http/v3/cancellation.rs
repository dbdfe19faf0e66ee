//! Stops the work of a call that has ended. A call is cancelled by dropping its future, for example at the
//! client's deadline, which by itself does not affect the work that the call has moved to another thread.

use std::sync::{Arc, Weak};

use crate::http::v3::wire::{Code, Status};

/// A token that a call's future holds for as long as it needs the result of its work.
#[derive(Default)]
pub(super) struct CancelOnDrop(Arc<()>);

/// Tells offloaded work whether the [`CancelOnDrop`] has been dropped. The check is cheap enough to run for
/// each key.
pub(super) struct Cancellation(Weak<()>);

impl CancelOnDrop {
    pub(super) fn cancellation(&self) -> Cancellation {
        Cancellation(Arc::downgrade(&self.0))
    }
}

impl Cancellation {
    pub(super) fn is_cancelled(&self) -> bool {
        self.0.strong_count() == 0
    }

    /// Fails if the call has ended. No client receives this error.
    pub(super) fn check(&self) -> Result<(), Status> {
        if self.is_cancelled() {
            Err(Status::new(Code::DeadlineExceeded, "the call has ended"))
        } else {
            Ok(())
        }
    }
}
