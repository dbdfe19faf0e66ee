//! Cursors: positions in the log of revisions.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};

use super::parked::Interest;
use super::{HistoryError, KeyEvent, Revisions, State};
use crate::state::tree::v3::{KeyRange, Revision};

/// Reader of the events in a range of keys. It gets each revision once, whole and in order.
#[derive(Debug)]
pub struct Cursor {
    revisions: Arc<Revisions>,
    interest: Arc<Interest>,
    /// Oldest revision that was not read.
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

    /// Reads one batch of revisions up to `until`, and returns its events in the range, each with its revision. There
    /// may be none. Read again unless the cursor [is parked](Cursor::is_parked); then `waker` tells when to.
    ///
    /// # Errors
    ///
    /// [`HistoryError::Compacted`] if the log has dropped the next revision, and [`HistoryError::Closed`].
    pub fn read(
        &mut self,
        until: Revision,
        waker: &Waker,
    ) -> Result<Vec<(Revision, KeyEvent)>, HistoryError> {
        let mut state = self.revisions.0.lock();
        let State { log, parked, is_closed } = &mut *state;
        if std::mem::take(&mut self.is_parked) {
            self.next = self.next.max(parked.remove(&self.interest).unwrap_or(log.last() + 1));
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

    /// Waits for the next events, and returns them as [`Cursor::read`] does. Cancelling the call loses nothing.
    ///
    /// # Errors
    ///
    /// Those of [`Cursor::read`].
    pub async fn next(&mut self) -> Result<Vec<(Revision, KeyEvent)>, HistoryError> {
        poll_fn(|context| {
            let events = self.read(Revision::MAX, context.waker())?;
            if !events.is_empty() {
                return Poll::Ready(Ok(events));
            }
            if !self.is_parked {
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
}

impl Drop for Cursor {
    fn drop(&mut self) {
        self.revisions.0.lock().parked.remove(&self.interest);
    }
}
