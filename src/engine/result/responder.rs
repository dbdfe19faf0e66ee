//! Sender of a request's result.

use std::sync::Arc;

use super::latch::Opener;
use super::oneshot::Oneshot;
use super::pending::Answer;
use crate::engine::admission::Ticket;
use crate::error::Error;

/// Sender of a request's result. If it is dropped before, it sends [`ResultIfDropped::result_if_dropped`], so
/// that no caller waits for ever.
pub(in crate::engine) struct Responder<R: ResultIfDropped> {
    oneshot: Option<Arc<Oneshot<R>>>,
    /// Opener of the latch at which the caller waits, if it does. Dropped after the result is sent.
    opener: Option<Opener>,
    /// Dropped before the result is sent, so that the caller's next write finds the space.
    ticket: Ticket,
}

/// Result of a request whose responder is dropped, as when the store is closed.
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

    /// Does the same as [`Responder::new`], for a caller that may wait at a latch.
    pub(in crate::engine) fn with_opener(opener: Option<Opener>) -> (Self, Arc<Oneshot<R>>) {
        let oneshot = Oneshot::new();
        (Self { oneshot: Some(Arc::clone(&oneshot)), opener, ticket: Ticket::default() }, oneshot)
    }

    /// Keeps the reservations of a write until it has its result.
    pub(in crate::engine) fn holding(mut self, ticket: Ticket) -> Self {
        self.ticket = ticket;
        self
    }

    /// Sends one of the results of a batch. A caller at a latch wakes when the returned opener is dropped.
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
