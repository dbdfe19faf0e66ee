//! Sender of a request's result.

use std::sync::Arc;

use super::latch::LatchOpener;
use super::oneshot::Oneshot;
use super::pending::WriteResponse;
use crate::engine::admission::WriteReservations;
use crate::error::Error;

/// Sends the result of a request to its caller. If the responder is dropped without sending, it sends
/// [`ResultIfDropped::result_if_dropped`], so that the caller does not wait forever.
pub(in crate::engine) struct Responder<R: ResultIfDropped> {
    oneshot: Option<Arc<Oneshot<R>>>,
    /// The blocked callers of a batch of writes wait at a shared latch, and dropping this handle wakes them.
    /// It is dropped after the result is sent.
    opener: Option<LatchOpener>,
    /// The memory that is reserved for the write. It is released before the result is sent, so that it is
    /// available for the caller's next write.
    reservations: WriteReservations,
}

/// Provides the result that a caller receives if its request is dropped without a result, for example when
/// the store closes.
pub(in crate::engine) trait ResultIfDropped: Send + 'static {
    fn result_if_dropped() -> Self;

    /// Returns the error if this is the result of a failed write.
    fn write_error(&self) -> Option<&Error> {
        None
    }
}

impl ResultIfDropped for WriteResponse {
    fn result_if_dropped() -> Self {
        Err(Error::Unavailable { may_have_applied: true, cause: Arc::new(Error::Closed) })
    }

    fn write_error(&self) -> Option<&Error> {
        self.as_ref().err()
    }
}

impl<R: ResultIfDropped> Responder<R> {
    /// Creates a responder and the channel that receives its result.
    pub(in crate::engine) fn new() -> (Self, Arc<Oneshot<R>>) {
        Self::with_opener(None)
    }

    /// Creates a responder and the channel that receives its result. If the caller will wait at a latch
    /// shared by its whole batch of writes, pass the `opener` that releases that latch when dropped.
    pub(in crate::engine) fn with_opener(opener: Option<LatchOpener>) -> (Self, Arc<Oneshot<R>>) {
        let oneshot = Oneshot::new();
        (
            Self { oneshot: Some(Arc::clone(&oneshot)), opener, reservations: WriteReservations::default() },
            oneshot,
        )
    }

    /// Attaches the memory reservations of a write, so that they are held until its result is sent.
    pub(in crate::engine) fn holding(mut self, reservations: WriteReservations) -> Self {
        self.reservations = reservations;
        self
    }

    /// Sends the result, but does not yet wake a caller that waits at the latch shared by its batch of
    /// writes. Returns the handle that wakes all those callers when dropped, which the engine does after
    /// sending the batch's last result.
    pub(in crate::engine) fn send_in_batch(mut self, result: R) -> Option<LatchOpener> {
        let opener = self.opener.take();
        self.send(result);
        opener
    }

    pub(in crate::engine) fn send(mut self, result: R) {
        self.respond(result);
    }

    fn respond(&mut self, result: R) {
        if let Some(error) = result.write_error() {
            self.reservations.note_failure(error);
        }
        self.reservations = WriteReservations::default();
        if let Some(oneshot) = self.oneshot.take() {
            oneshot.send(result);
        }
    }
}

impl<R: ResultIfDropped> Drop for Responder<R> {
    fn drop(&mut self) {
        if self.oneshot.is_some() {
            self.respond(R::result_if_dropped());
        }
    }
}
