//! Finds the cursors that a write has to wake. A cursor is *parked* here while it has read the whole log and
//! waits for a change in its range of keys.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::task::Waker;

use super::event::RevisionEvents;
use crate::state::tree::v3::{KeyRange, Revision};

/// The range of keys that a cursor watches, and the revision that woke it. Shared between the cursor and
/// [`ParkedCursors`].
#[derive(Debug)]
pub(super) struct Interest {
    id: u64,
    pub(super) range: KeyRange,
    /// The revision that woke the cursor, or 0 if none has. Relaxed ordering is enough, because it is only
    /// accessed under the lock of [`Revisions`](super::Revisions).
    unparked_at: AtomicI64,
}

/// The cursors that wait for new events. Each is stored under the prefix that all keys of its range share, so
/// a write only has to check the cursors under the prefixes of its key.
#[derive(Debug, Default)]
pub(super) struct ParkedCursors {
    /// The waiting cursors, grouped by the common prefix of their range. Empty groups are removed.
    by_prefix: BTreeMap<Vec<u8>, Group>,
    next_id: u64,
}

/// Cursors with the same prefix, by id.
type Group = BTreeMap<u64, (Arc<Interest>, Waker)>;

impl ParkedCursors {
    /// Assigns an id to a new cursor that watches `range`, and returns the handle with which it can be
    /// parked.
    pub(super) fn interest(&mut self, range: KeyRange) -> Arc<Interest> {
        self.next_id += 1;
        Arc::new(Interest { id: self.next_id, range, unparked_at: AtomicI64::new(0) })
    }

    /// Registers a cursor as waiting, so that the next change in its range wakes `waker`.
    pub(super) fn park(&mut self, interest: &Arc<Interest>, waker: &Waker) {
        let prefix = shared_prefix(&interest.range);
        let parked = (Arc::clone(interest), waker.clone());
        if let Some(group) = self.by_prefix.get_mut(prefix) {
            group.insert(interest.id, parked);
        } else {
            self.by_prefix.entry(prefix.to_vec()).or_default().insert(interest.id, parked);
        }
    }

    /// Removes a cursor from the waiting ones. If it has already been woken, returns the revision at which it
    /// has to continue.
    pub(super) fn remove(&mut self, interest: &Interest) -> Option<Revision> {
        let unparked_at = interest.unparked_at.swap(0, Ordering::Relaxed);
        if unparked_at != 0 {
            // Waking the cursor has already removed it from its group.
            return Some(unparked_at);
        }

        let prefix = shared_prefix(&interest.range);
        if let Some(group) = self.by_prefix.get_mut(prefix)
            && group.remove(&interest.id).is_some()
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

                group.retain(|_, (interest, waker)| {
                    let matches = interest.range.contains(&key);
                    if matches {
                        wakers.push(interest.unpark(revision.number, waker));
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
        let all = std::mem::take(&mut self.by_prefix).into_values().flat_map(Group::into_values);
        all.map(|(interest, mut waker)| interest.unpark(revision, &mut waker)).collect()
    }
}

impl Interest {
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
