//! Cursors: positions in the log of revisions.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};

use super::parked::Interest;
use super::{HistoryError, KeyEvent, Revisions, RevisionsState};
use crate::state::tree::v3::{KeyRange, Revision};

/// Reads the events for a range of keys from the v3 history. It returns revisions in order, and never repeats
/// or splits one.
#[derive(Debug)]
pub struct Cursor {
    revisions: Arc<Revisions>,
    interest: Arc<Interest>,
    /// The next revision to read.
    next: Revision,
    /// Whether the last read has reached the end of the log.
    is_parked: bool,
}

impl Cursor {
    /// Creates a cursor whose first revision is `from`. That may be in the future.
    pub fn new(revisions: &Arc<Revisions>, range: KeyRange, from: Revision) -> Self {
        let interest = revisions.0.lock().parked.interest(range);
        Self { revisions: Arc::clone(revisions), interest, next: from, is_parked: false }
    }

    /// Reads the next batch of revisions, up to and including `until`. Returns the events for the cursor's
    /// keys, each with its revision.
    ///
    /// The result may be empty even though more revisions follow, so keep reading until the cursor [is
    /// parked](Cursor::is_parked) at the end of the log. `waker` is then woken when there is more to read.
    ///
    /// # Errors
    ///
    /// [`HistoryError::Compacted`] if the log has dropped the next revision, or [`HistoryError::Closed`] if
    /// the store is closed.
    pub fn read(
        &mut self,
        until: Revision,
        waker: &Waker,
    ) -> Result<Vec<(Revision, KeyEvent)>, HistoryError> {
        let mut state = self.revisions.0.lock();
        let RevisionsState { log, parked, is_closed } = &mut *state;

        // The revisions that were added while the cursor was parked do not affect its keys. Skip to the
        // revision that woke it, or to the end of the log if none did.
        if self.is_parked {
            self.is_parked = false;
            let resume_at = parked.remove(&self.interest).unwrap_or(log.last() + 1);
            self.next = self.next.max(resume_at);
        }
        if *is_closed {
            return Err(HistoryError::Closed);
        }

        let batch = log.batch(self.next, until)?;
        self.next += batch.len() as Revision;
        if self.next > log.last() {
            parked.park(&self.interest, waker);
            self.is_parked = true;
        }
        drop(state);

        let events = batch.iter().flat_map(|revision| {
            revision.events_in(&self.interest.range).map(|event| (revision.number, event.clone()))
        });
        Ok(events.collect())
    }

    /// Waits for the next events, and returns them as [`Cursor::read`] does. Cancelling the call loses
    /// nothing.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`Cursor::read`].
    pub async fn next(&mut self) -> Result<Vec<(Revision, KeyEvent)>, HistoryError> {
        poll_fn(|context| {
            let events = self.read(Revision::MAX, context.waker())?;
            if !events.is_empty() {
                return Poll::Ready(Ok(events));
            }
            if !self.is_parked {
                // More revisions are waiting. Yield to other tasks, and ask to be polled again.
                context.waker().wake_by_ref();
            }
            Poll::Pending
        })
        .await
    }

    /// Revision up to which all events were read.
    pub fn position(&self) -> Revision {
        self.next.saturating_sub(1)
    }

    /// Whether the last read has reached the end of the log.
    pub fn is_parked(&self) -> bool {
        self.is_parked
    }

    /// The keys whose events this cursor reads.
    pub fn range(&self) -> &KeyRange {
        &self.interest.range
    }
}

impl Drop for Cursor {
    fn drop(&mut self) {
        self.revisions.0.lock().parked.remove(&self.interest);
    }
}
