//! Index of the cursors that wait for a revision, by their ranges.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::task::Waker;

use super::event::RevisionEvents;
use crate::state::tree::v3::{KeyRange, Revision};

/// The part of a cursor that the index shares.
#[derive(Debug)]
pub(super) struct Interest {
    id: u64,
    pub(super) range: KeyRange,
    /// Revision that has unparked the cursor, or 0. The lock of the index orders all accesses.
    unparked_at: AtomicI64,
}

/// Parked cursors, each under the longest prefix that all keys of its range share. So a key concerns only the
/// cursors under its own prefixes.
#[derive(Debug, Default)]
pub(super) struct ParkedCursors {
    /// No entry is empty.
    by_prefix: BTreeMap<Vec<u8>, Group>,
    next_id: u64,
}

/// Cursors with the same prefix, by id.
type Group = BTreeMap<u64, (Arc<Interest>, Waker)>;

impl ParkedCursors {
    /// Returns the interest of a new cursor.
    pub(super) fn interest(&mut self, range: KeyRange) -> Arc<Interest> {
        self.next_id += 1;
        Arc::new(Interest { id: self.next_id, range, unparked_at: AtomicI64::new(0) })
    }

    pub(super) fn park(&mut self, interest: &Arc<Interest>, waker: &Waker) {
        let (prefix, parked) = (shared_prefix(&interest.range), (Arc::clone(interest), waker.clone()));
        match self.by_prefix.get_mut(prefix) {
            Some(group) => drop(group.insert(interest.id, parked)),
            None => drop(self.by_prefix.insert(prefix.to_vec(), [(interest.id, parked)].into())),
        }
    }

    /// Ends the parking of a cursor. Returns the revision that has unparked it, if one has.
    pub(super) fn remove(&mut self, interest: &Interest) -> Option<Revision> {
        let unparked_at = interest.unparked_at.swap(0, Ordering::Relaxed);
        let prefix = shared_prefix(&interest.range);
        if unparked_at == 0
            && let Some(group) = self.by_prefix.get_mut(prefix)
            && group.remove(&interest.id).is_some()
            && group.is_empty()
        {
            self.by_prefix.remove(prefix);
        }
        (unparked_at != 0).then_some(unparked_at)
    }

    /// Unparks the cursors that have a key of `revision` in their range, and adds their wakers to `wakers`.
    pub(super) fn unpark_matching(&mut self, revision: &RevisionEvents, wakers: &mut Vec<Waker>) {
        for event in revision.events() {
            if self.by_prefix.is_empty() {
                return;
            }
            let key = event.key();
            let mut bound = Bound::Included(&*key);
            while let Some((prefix, group)) =
                self.by_prefix.range_mut::<[u8], _>((Bound::Unbounded, bound)).next_back()
            {
                let shared = &key[..shared_length(prefix, &key)];
                // No prefix of the key sorts between `shared` and this entry.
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

    /// Unparks all cursors, so that they continue at `revision`. Returns their wakers.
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

/// Returns a prefix of all keys in `range`: the key itself for a single key, and the prefix for the range of a prefix.
fn shared_prefix(range: &KeyRange) -> &[u8] {
    let KeyRange { key: start, end } = range;
    if range.is_single() || range.is_open() {
        return if range.is_single() { start } else { &[] };
    }
    let shared = shared_length(start, end);
    let ends_at_next_byte = matches!((start.get(shared), &end[shared..]), (Some(byte), [next]) if next.checked_sub(1) == Some(*byte));
    &start[..shared + usize::from(ends_at_next_byte)]
}

fn shared_length(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(one, other)| one == other).count()
}
