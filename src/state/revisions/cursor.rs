//! Cursors: positions in the log of revisions. A cursor is *parked* while it has read the whole log and waits
//! for a change in its range of keys. [`ParkedCursors`] finds the cursors that a write has to wake.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::ops::{Bound, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::task::{Poll, Waker};

use super::{HistoryError, KeyEvent, RevisionEvents, Revisions, RevisionsState};
use crate::state::tree::v3::{KeyRange, Revision};

/// Reads the events for a range of keys from the v3 history. It returns revisions in order, and never repeats
/// or splits one.
#[derive(Debug)]
pub struct Cursor {
    revisions: Arc<Revisions>,
    watched: Arc<WatchedRange>,
    /// The next revision to read.
    next: Revision,
    /// Whether the last read has reached the end of the log.
    is_parked: bool,
}

impl Cursor {
    /// Creates a cursor whose first revision is `from`. That may be in the future.
    pub fn new(revisions: &Arc<Revisions>, range: KeyRange, from: Revision) -> Self {
        let watched = revisions.state.lock().parked.register(range);
        Self { revisions: Arc::clone(revisions), watched, next: from, is_parked: false }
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
            let resume_at = parked.remove(&self.watched).unwrap_or(log.last() + 1);
            self.next = self.next.max(resume_at);
        }
        if *is_closed {
            return Err(HistoryError::Closed);
        }

        let epoch = log.epoch();
        let mut batch = log.batch(self.next, until)?;
        self.next += batch.len() as Revision;
        if self.next > log.last() {
            parked.park(&self.watched, waker);
            self.is_parked = true;
        }
        drop(state);

        batch.retain(|revision| revision.events_in(&self.watched.range, EventBatch::ALL).next().is_some());
        Ok(EventBatch { revisions: batch, watched: Arc::clone(&self.watched), epoch })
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
        &self.watched.range
    }
}

impl Drop for Cursor {
    fn drop(&mut self) {
        self.revisions.state.lock().parked.remove(&self.watched);
    }
}

/// The events that a cursor has read at once. They are shared with the log, so reading or cloning a batch
/// takes the same time and memory however many events its revisions contain.
#[derive(Clone, Debug)]
pub struct EventBatch {
    /// The revisions that change at least one of the cursor's keys.
    revisions: Vec<RevisionEvents>,
    watched: Arc<WatchedRange>,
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
            let events = revision.events_in(&self.watched.range, positions.clone());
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
        BatchId { epoch: self.epoch, first: self.first_revision(), last, range: self.watched.range.clone() }
    }
}

/// The range of keys that a cursor watches, and the revision that woke it. Shared between the cursor and
/// [`ParkedCursors`].
#[derive(Debug)]
struct WatchedRange {
    id: u64,
    range: KeyRange,
    /// The revision that woke the cursor, or 0 if none has. Relaxed ordering is enough, because it is only
    /// accessed under the lock of [`Revisions`].
    unparked_at: AtomicI64,
}

/// The cursors that wait for new events. Each is stored under the prefix that all keys of its range share, so
/// a write only has to check the cursors under the prefixes of its key.
#[derive(Debug, Default)]
pub(super) struct ParkedCursors {
    /// The waiting cursors, grouped by the common prefix of their range. Empty groups are removed.
    by_prefix: BTreeMap<Vec<u8>, CursorGroup>,
    next_id: u64,
}

/// Cursors with the same prefix, by id.
type CursorGroup = BTreeMap<u64, (Arc<WatchedRange>, Waker)>;

impl ParkedCursors {
    /// Assigns an id to a new cursor that watches `range`, and returns the handle with which it can be
    /// parked.
    fn register(&mut self, range: KeyRange) -> Arc<WatchedRange> {
        self.next_id += 1;
        Arc::new(WatchedRange { id: self.next_id, range, unparked_at: AtomicI64::new(0) })
    }

    /// Registers a cursor as waiting, so that the next change in its range wakes `waker`.
    fn park(&mut self, watched: &Arc<WatchedRange>, waker: &Waker) {
        let prefix = shared_prefix(&watched.range);
        let parked = (Arc::clone(watched), waker.clone());
        if let Some(group) = self.by_prefix.get_mut(prefix) {
            group.insert(watched.id, parked);
        } else {
            self.by_prefix.entry(prefix.to_vec()).or_default().insert(watched.id, parked);
        }
    }

    /// Removes a cursor from the waiting ones. If it has already been woken, returns the revision at which it
    /// has to continue.
    fn remove(&mut self, watched: &WatchedRange) -> Option<Revision> {
        let unparked_at = watched.unparked_at.swap(0, Ordering::Relaxed);
        if unparked_at != 0 {
            // Waking the cursor has already removed it from its group.
            return Some(unparked_at);
        }

        let prefix = shared_prefix(&watched.range);
        if let Some(group) = self.by_prefix.get_mut(prefix)
            && group.remove(&watched.id).is_some()
            && group.is_empty()
        {
            self.by_prefix.remove(prefix);
        }
        None
    }

    /// Removes the waiting cursors whose range contains a key that `revision` changes. Adds their wakers to
    /// `wakers`, for the caller to wake.
    pub(super) fn unpark_matching(&mut self, revision: &RevisionEvents, wakers: &mut Vec<Waker>) {
        for event in revision.events() {
            if self.by_prefix.is_empty() {
                return;
            }

            // Visit the groups whose prefix is a prefix of the key, longest first, by walking backwards
            // through the sorted map.
            let key = event.key();
            let mut bound = Bound::Included(&*key);
            while let Some((prefix, group)) =
                self.by_prefix.range_mut::<[u8], _>((Bound::Unbounded, bound)).next_back()
            {
                let shared = &key[..shared_length(prefix, &key)];
                // If this group's prefix is not a prefix of the key, jump back to the part that the two
                // share. No prefix of the key can sort in between.
                if shared.len() < prefix.len() {
                    bound = Bound::Included(shared);
                    continue;
                }

                group.retain(|_, (watched, waker)| {
                    let matches = watched.range.contains(&key);
                    if matches {
                        wakers.push(watched.unpark(revision.number, waker));
                    }
                    !matches
                });
                if group.is_empty() {
                    self.by_prefix.remove(shared);
                }
                bound = Bound::Excluded(shared);
            }
        }
    }

    /// Removes all waiting cursors, and tells them to continue at `revision`. Returns their wakers, for the
    /// caller to wake.
    pub(super) fn unpark_all(&mut self, revision: Revision) -> Vec<Waker> {
        let all = std::mem::take(&mut self.by_prefix).into_values().flat_map(CursorGroup::into_values);
        all.map(|(watched, mut waker)| watched.unpark(revision, &mut waker)).collect()
    }
}

impl WatchedRange {
    /// Tells the cursor where to continue, and takes its waker.
    fn unpark(&self, revision: Revision, waker: &mut Waker) -> Waker {
        self.unparked_at.store(revision, Ordering::Relaxed);
        std::mem::replace(waker, Waker::noop().clone())
    }
}

/// Returns a prefix that all keys in `range` share. For a single key, this is the key itself. For the range
/// from `app/a` to `app/x`, it is `app/`.
fn shared_prefix(range: &KeyRange) -> &[u8] {
    let KeyRange { key: start, end } = range;
    if range.is_single() {
        return start;
    }
    if range.is_open() {
        return &[];
    }

    // etcd expresses "all keys with the prefix `abc`" as the range from `abc` to `abd`. The end is exclusive,
    // so in this case the first byte that differs still belongs to the prefix.
    let shared = shared_length(start, end);
    let ends_at_next_byte = match (start.get(shared), &end[shared..]) {
        (Some(byte), [next]) => next.checked_sub(1) == Some(*byte),
        _ => false,
    };
    if ends_at_next_byte { &start[..=shared] } else { &start[..shared] }
}

fn shared_length(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(one, other)| one == other).count()
}
