//! Sender of a request's result.

use std::sync::Arc;

use super::latch::Opener;
use super::oneshot::Oneshot;
use super::pending::Answer;
use crate::engine::admission::Ticket;
use crate::error::Error;

/// Sends the result of a request to its caller. If the responder is dropped without sending, it sends
/// [`ResultIfDropped::result_if_dropped`], so that the caller does not wait forever.
pub(in crate::engine) struct Responder<R: ResultIfDropped> {
    oneshot: Option<Arc<Oneshot<R>>>,
    /// If the caller is blocked at a latch, dropping this wakes it. It is dropped after the result is sent.
    opener: Option<Opener>,
    /// The memory that is reserved for the write. It is released before the result is sent, so that it is
    /// available for the caller's next write.
    ticket: Ticket,
}

/// Provides the result that a caller receives if its request is dropped unanswered, for example when the
/// store closes.
pub(in crate::engine) trait ResultIfDropped: Send + 'static {
    fn result_if_dropped() -> Self;
}

impl ResultIfDropped for Answer {
    fn result_if_dropped() -> Self {
        Err(Error::Unavailable { may_have_applied: true, cause: Arc::new(Error::Closed) })
    }
}

impl<R: ResultIfDropped> Responder<R> {
    /// Creates a responder and the channel that receives its result.
    pub(in crate::engine) fn new() -> (Self, Arc<Oneshot<R>>) {
        Self::with_opener(None)
    }

    /// Like [`Responder::new`]. If the caller will block at a latch, pass that latch's `opener`.
    pub(in crate::engine) fn with_opener(opener: Option<Opener>) -> (Self, Arc<Oneshot<R>>) {
        let oneshot = Oneshot::new();
        (Self { oneshot: Some(Arc::clone(&oneshot)), opener, ticket: Ticket::default() }, oneshot)
    }

    /// Attaches the memory reservations of a write, so that they are held until its result is sent.
    pub(in crate::engine) fn holding(mut self, ticket: Ticket) -> Self {
        self.ticket = ticket;
        self
    }

    /// Sends the result, but does not yet wake a caller that is blocked at a latch. Returns the latch's
    /// opener, which the engine drops after it has sent all results of the batch.
    pub(in crate::engine) fn send_in_batch(mut self, result: R) -> Option<Opener> {
        let opener = self.opener.take();
        self.send(result);
        opener
    }

    pub(in crate::engine) fn send(mut self, result: R) {
        self.ticket = Ticket::default();
        if let Some(oneshot) = self.oneshot.take() {
            oneshot.send(result);
        }
    }
}

impl<R: ResultIfDropped> Drop for Responder<R> {
    fn drop(&mut self) {
        if let Some(oneshot) = self.oneshot.take() {
            oneshot.send(R::result_if_dropped());
        }
    }
}
