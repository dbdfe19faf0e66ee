//! An index of the history by key, so that a read at an earlier revision visits only the changes of its own
//! keys.
//!
//! Readers build the index on demand, and only for the revisions that they need. It has a lock of its own,
//! which writers never take. So a store in which no client reads the past spends neither time nor memory on
//! it, and otherwise the cost of indexing a revision is shared by all reads that go back beyond it.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Bound, Range};

use super::{HistoryError, RevisionEvents, Revisions};
use crate::base::node::Node;
use crate::state::tree::v3::{KeyRange, Revision};

/// Maximum number of indexed keys in a [`Section`]. This bounds how long a reader holds the locks, and how
/// far it looks beyond the last key that it needs. Unit tests have few keys, so they use tiny sections.
const SECTION_KEYS_MAX: usize = if cfg!(test) { 2 } else { 256 };

/// The beginning of a range of keys, with what is needed to roll it back to an earlier revision.
pub(super) struct Section {
    /// The keys that have changed since that revision, in order. Each comes with the file that it had then,
    /// or with `None` if it did not exist.
    pub(super) changed: Vec<(Vec<u8>, Option<Node>)>,
    /// The key at which the next section begins, or `None` if this one extends to the end of the range.
    pub(super) next: Option<Vec<u8>>,
}

/// Locates the events of each key in the log. It holds no nodes, so it keeps no dropped value in memory.
#[derive(Debug, Default)]
pub(super) struct KeyIndex {
    /// The events of each key, oldest first.
    by_key: BTreeMap<Box<[u8]>, VecDeque<EventAddress>>,
    /// The revisions that have been indexed.
    covered: Range<Revision>,
    /// The epoch of the log to which these revisions belong.
    epoch: u64,
    /// The total weight of these revisions, including those that the log has dropped since.
    weight: usize,
}

#[derive(Clone, Copy, Debug)]
struct EventAddress {
    revision: Revision,
    /// The position among the events of the revision.
    position: usize,
}

impl KeyIndex {
    /// Returns the first section of `range`, for rolling it back from the revision `until` to the earlier
    /// revision `at`. The log must have reached `until`.
    pub(super) fn section(
        &mut self,
        revisions: &Revisions,
        range: &KeyRange,
        at: Revision,
        until: Revision,
    ) -> Result<Section, HistoryError> {
        self.cover(revisions, at + 1..until + 1)?;

        let from_start = self.by_key.range::<[u8], _>((Bound::Included(&*range.key), Bound::Unbounded));
        let mut keys = from_start.take_while(|(key, _)| range.contains(key));
        let mut first_events = Vec::new();
        for (key, events) in keys.by_ref().take(SECTION_KEYS_MAX) {
            // Only a key's first event after `at` tells what the key contained at `at`.
            if let Some(first) = events.get(events.partition_point(|event| event.revision <= at)) {
                first_events.push((key.to_vec(), *first));
            }
        }
        let next = keys.next().map(|(key, _)| key.to_vec());

        let state = revisions.state.lock();
        if state.log.epoch() != self.epoch {
            // A snapshot has just replaced the log, so the addresses may be wrong. Start again.
            drop(state);
            return self.section(revisions, range, at, until);
        }
        let mut changed = Vec::with_capacity(first_events.len());
        for (key, EventAddress { revision, position }) in first_events {
            changed.push((key, state.log.get(revision)?.events()[position].previous.clone()));
        }
        Ok(Section { changed, next })
    }

    /// Extends the index in both directions until it covers the revisions in `wanted`.
    fn cover(&mut self, revisions: &Revisions, wanted: Range<Revision>) -> Result<(), HistoryError> {
        loop {
            let state = revisions.state.lock();
            let log = &state.log;
            log.get(wanted.start)?;

            // Entries are never removed one by one. Instead the index starts afresh once most of it is about
            // revisions that the log has dropped.
            let is_mostly_stale = self.weight / 2 > log.weight();
            if is_mostly_stale || self.epoch != log.epoch() || self.covered.end < log.first() {
                let epoch = log.epoch();
                drop(state);
                *self = Self { epoch, covered: wanted.start..wanted.start, ..Self::default() };
                continue;
            }

            let number = if wanted.start < self.covered.start {
                self.covered.start - 1
            } else if self.covered.end < wanted.end {
                self.covered.end
            } else {
                return Ok(());
            };
            let revision = log.get(number)?.clone();
            self.weight += log.weight_of(&revision);

            // A revision can be large, so do not make writers wait while it is indexed.
            drop(state);
            self.add(&revision);
        }
    }

    /// Adds the revision that directly precedes or follows the covered ones.
    fn add(&mut self, revision: &RevisionEvents) {
        let is_older = revision.number < self.covered.start;
        if is_older {
            self.covered.start -= 1;
        } else {
            self.covered.end += 1;
        }

        for (position, event) in revision.events().iter().enumerate() {
            let address = EventAddress { revision: revision.number, position };
            let key = event.key();
            match self.by_key.get_mut(&*key) {
                Some(events) if is_older => events.push_front(address),
                Some(events) => events.push_back(address),
                None => _ = self.by_key.insert(key.into(), VecDeque::from([address])),
            }
        }
    }
}
