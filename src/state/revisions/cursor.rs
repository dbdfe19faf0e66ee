//! Cursors: positions in the log of revisions.

use std::future::poll_fn;
use std::ops::Range;
use std::sync::Arc;
use std::task::{Poll, Waker};

use super::parked::Interest;
use super::{HistoryError, KeyEvent, RevisionEvents, Revisions, RevisionsState};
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
        let interest = revisions.state.lock().parked.interest(range);
        Self { revisions: Arc::clone(revisions), interest, next: from, is_parked: false }
    }

    /// Reads the next batch of revisions, up to and including `until`. Returns the events for the cursor's
    /// keys.
    ///
    /// The result may be empty even though more revisions follow, so keep reading until the cursor [is
    /// parked](Cursor::is_parked) at the end of the log. `waker` is then woken when there is more to read.
    ///
    /// # Errors
    ///
    /// [`HistoryError::Compacted`] if the log has dropped the next revision, or [`HistoryError::Closed`] if
    /// the store is closed.
    pub fn read(&mut self, until: Revision, waker: &Waker) -> Result<EventBatch, HistoryError> {
        let mut state = self.revisions.state.lock();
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

        let epoch = log.epoch();
        let mut batch = log.batch(self.next, until)?;
        self.next += batch.len() as Revision;
        if self.next > log.last() {
            parked.park(&self.interest, waker);
            self.is_parked = true;
        }
        drop(state);

        batch.retain(|revision| revision.events_in(&self.interest.range, EventBatch::ALL).next().is_some());
        Ok(EventBatch { revisions: batch, interest: Arc::clone(&self.interest), epoch })
    }

    /// Waits for the next events, and returns them as [`Cursor::read`] does. Cancelling the call loses
    /// nothing.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`Cursor::read`].
    pub async fn next(&mut self) -> Result<EventBatch, HistoryError> {
        poll_fn(|context| {
            let events = self.read(Revision::MAX, context.waker())?;
            if !events.revisions.is_empty() {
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
        self.revisions.state.lock().parked.remove(&self.interest);
    }
}

/// The events that a cursor has read at once. They are shared with the log, so reading or cloning a batch
/// takes the same time and memory however many events its revisions contain.
#[derive(Clone, Debug)]
pub struct EventBatch {
    /// The revisions that change at least one of the cursor's keys.
    revisions: Vec<RevisionEvents>,
    interest: Arc<Interest>,
    epoch: u64,
}

/// Identifies the content of an [`EventBatch`]: batches of one store with equal ids contain equal events.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct BatchId {
    epoch: u64,
    first: Option<Revision>,
    last: Option<Revision>,
    range: KeyRange,
}

impl EventBatch {
    /// The positions of all events.
    pub const ALL: Range<usize> = 0..usize::MAX;

    /// Iterates over all events, each with its revision. The iterator may be held across an `await`.
    pub fn events(&self) -> Box<dyn Iterator<Item = (Revision, &KeyEvent)> + Send + '_> {
        Box::new(self.events_at(Self::ALL).map(|(revision, _, event)| (revision, event)))
    }

    /// Iterates over the events whose position within their revision is in `positions`. Each comes with its
    /// revision and that position.
    pub fn events_at(
        &self,
        positions: Range<usize>,
    ) -> impl Iterator<Item = (Revision, usize, &KeyEvent)> + Send {
        self.revisions.iter().flat_map(move |revision| {
            let events = revision.events_in(&self.interest.range, positions.clone());
            events.map(move |(position, event)| (revision.number, position, event))
        })
    }

    /// Returns the revision of the first event, or `None` if the batch is empty.
    pub fn first_revision(&self) -> Option<Revision> {
        self.revisions.first().map(|revision| revision.number)
    }

    /// Whether all events belong to one revision, so that a position identifies an event.
    pub fn is_single_revision(&self) -> bool {
        self.revisions.len() == 1
    }

    /// Returns the id of the batch's content.
    pub fn id(&self) -> BatchId {
        let last = self.revisions.last().map(|revision| revision.number);
        BatchId { epoch: self.epoch, first: self.first_revision(), last, range: self.interest.range.clone() }
    }
}
