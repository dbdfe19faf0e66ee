//! The Raft log as the core knows it: the term of every entry, and the newest entries themselves.
//!
//! ```text
//!   │ covered by a snapshot │ on disk only            │ in memory, too                    │
//!                     before│                         │first_in_memory               last │
//!   terms             │ 1@1           │ 3@57    │ 4@80                                    │
//! ```
//! For entries that are only on disk, the core just remembers where each term begins (`3@57` means that term
//! 3 begins at index 57). They therefore cost only a few bytes of memory per term.

use std::collections::VecDeque;

use super::terms::Terms;
use crate::base::model::entry::{Entry, EntryId, Payload};
use crate::base::model::ids::{LogIndex, Term, Timestamp};

/// Approximate size of an entry without its command, in memory and in messages.
const ENTRY_BYTES: u64 = 64;

/// Log of one member.
///
/// Invariants: indexes are consecutive from `before` to `last`. Terms never decrease. The entries in memory
/// end at `last`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Log {
    /// The entry just before the start of the log, which is the last one that was compacted away.
    before: EntryId,
    terms: Terms,
    last: EntryId,
    memory: VecDeque<Slot>,
    /// A running total of the entries' sizes, up to the last entry. Only differences of such totals have a meaning.
    bytes: u64,
}

/// Entry in memory.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Slot {
    entry: Entry,
    /// The running total [`Log::bytes`] just after this entry was added. Subtracting two such totals gives
    /// the size of a range of entries.
    end: u64,
}

impl Log {
    pub(super) fn new(before: EntryId, terms: Terms, last: EntryId) -> Self {
        Self { before, terms, last, memory: VecDeque::new(), bytes: 0 }
    }

    /// Returns the entry just before the start of the log. A snapshot covers everything up to and including
    /// it.
    pub(super) fn before(&self) -> EntryId {
        self.before
    }

    pub(super) fn last(&self) -> EntryId {
        self.last
    }

    /// Returns the timestamp of the last entry. After a truncation, this may be the later timestamp of a
    /// removed entry of the same term.
    pub(super) fn time(&self) -> Timestamp {
        self.terms.time()
    }

    pub(super) fn terms(&self) -> &Terms {
        &self.terms
    }

    /// Returns the index of the first entry that is held in memory. If none is, returns the index after the
    /// end of the log.
    pub(super) fn first_in_memory(&self) -> LogIndex {
        self.memory.front().map_or(self.last.index.next(), |slot| slot.entry.id.index)
    }

    /// Returns the term of the entry at `index`, or `None` if the index is outside `before..=last`.
    pub(super) fn term_at(&self, index: LogIndex) -> Option<Term> {
        if index == self.last.index {
            return Some(self.last.term);
        }
        if index == self.before.index {
            return Some(self.before.term);
        }
        if index < self.before.index || index > self.last.index {
            return None;
        }
        self.terms.at(index)
    }

    /// Returns the id of the entry at `index`, or `None` if the index is outside `before..=last`.
    pub(super) fn id_at(&self, index: LogIndex) -> Option<EntryId> {
        self.term_at(index).map(|term| EntryId { term, index })
    }

    /// Whether the log contains an entry with this index and term.
    pub(super) fn contains(&self, id: EntryId) -> bool {
        self.term_at(id.index) == Some(id.term)
    }

    /// Given the entry `other` from another member's log, returns the newest entry at which the two logs
    /// could match: the last local entry whose index and term are both no greater than those of `other`.
    /// Compacted entries are assumed to match, because they are committed.
    pub(super) fn newest_common(&self, other: EntryId) -> EntryId {
        if other.index <= self.before.index {
            return other;
        }
        let end = self.terms.first_after(other.term).map_or(self.last.index, |first| first.index.previous());
        self.id_at(end.min(other.index)).unwrap_or(self.before)
    }

    /// Appends the next entry.
    pub(super) fn push(&mut self, entry: Entry) {
        self.advance_last(&entry);
        self.memory.push_back(Slot { entry, end: self.bytes });
    }

    /// Advances the log past `entry` without storing it, and drops all entries from memory. This is for an
    /// entry that is applied immediately.
    pub(super) fn push_applied(&mut self, entry: &Entry) {
        self.advance_last(entry);
        self.memory.clear();
    }

    fn advance_last(&mut self, entry: &Entry) {
        debug_assert!(entry.id.index == self.last.index.next() && entry.id.term >= self.last.term);
        self.terms.push(entry.id, entry.time);
        self.last = entry.id;
        self.bytes += size_in_bytes(&entry.payload);
    }

    /// Drops the entries from `from` on.
    pub(super) fn truncate(&mut self, from: LogIndex) {
        debug_assert!(from > self.before.index && from <= self.last.index);
        let kept = from.get().saturating_sub(self.first_in_memory().get());
        self.memory.truncate(usize::try_from(kept).unwrap_or(usize::MAX));
        // Otherwise the dropped entries would still count towards the limit for uncommitted entries.
        self.bytes = self.memory.back().map_or(0, |slot| slot.end);
        self.last = self.id_at(from.previous()).unwrap_or(self.before);
        self.terms.truncate(from);
    }

    /// Returns the entries from `first` on, in order. `first` must be in memory.
    pub(super) fn entries_from(&self, first: LogIndex) -> impl Iterator<Item = &Entry> {
        let skipped = first.get().saturating_sub(self.first_in_memory().get());
        let skipped = usize::try_from(skipped).unwrap_or(usize::MAX).min(self.memory.len());
        self.memory.range(skipped..).map(|slot| &slot.entry)
    }

    /// Returns as many entries from `first` on as fit into `bytes`, but at least one. `first` must be in
    /// memory.
    pub(super) fn batch(&self, first: LogIndex, bytes: u64) -> Vec<Entry> {
        let mut space = bytes;
        let mut batch = Vec::new();
        for entry in self.entries_from(first) {
            let size = size_in_bytes(&entry.payload);
            if size > space && entry.id.index != first {
                break;
            }
            space = space.saturating_sub(size);
            batch.push(entry.clone());
        }
        batch
    }

    /// Returns the size of the entries after `index` that are in memory.
    pub(super) fn bytes_after(&self, index: LogIndex) -> u64 {
        let Some(first) = self.memory.front() else { return 0 };
        let Some(offset) = index.get().checked_sub(first.entry.id.index.get()) else {
            // All entries in memory come after `index`.
            return self.bytes - (first.end - size_in_bytes(&first.entry.payload));
        };
        let slot = usize::try_from(offset).ok().and_then(|offset| self.memory.get(offset));
        slot.map_or(0, |slot| self.bytes - slot.end)
    }

    /// Removes the entries up to `upto` from memory, and returns them.
    pub(super) fn take(&mut self, upto: LogIndex) -> Vec<Entry> {
        let count = (upto.get() + 1).saturating_sub(self.first_in_memory().get());
        let count = usize::try_from(count).unwrap_or(usize::MAX).min(self.memory.len());
        self.memory.drain(..count).map(|slot| slot.entry).collect()
    }

    /// Evicts the oldest entries from memory until the remaining entries up to `upto` take at most `bytes`
    /// bytes. Entries after `upto` are never evicted.
    pub(super) fn evict(&mut self, upto: LogIndex, bytes: u64) {
        while let Some(first) = self.memory.front()
            && first.entry.id.index <= upto
            && self.bytes - first.end + size_in_bytes(&first.entry.payload) > bytes + self.bytes_after(upto)
        {
            self.memory.pop_front();
        }
    }

    /// Drops the entries up to `upto`, which a snapshot covers. Does nothing if the log begins later.
    pub(super) fn release(&mut self, upto: LogIndex) {
        let Some(before) = self.id_at(upto).filter(|id| id.index > self.before.index) else { return };
        self.before = before;
        while self.memory.front().is_some_and(|slot| slot.entry.id.index <= upto) {
            self.memory.pop_front();
        }
        self.terms.release(upto.next(), self.last.index);
    }

    /// Discards all entries, and restarts the log after `snapshot`. This is for a received snapshot that the
    /// log does not match.
    pub(super) fn reset(&mut self, snapshot: EntryId, time: Timestamp) {
        *self = Self { bytes: self.bytes, ..Self::new(snapshot, Terms::after(time), snapshot) };
    }

    /// Checks the invariants.
    pub(super) fn check_invariants(&self) {
        assert!(self.before.index <= self.last.index, "the log ends before it begins");
        self.terms.check_invariants(self.before.index, self.last.index);
        debug_assert!(self.memory.back().is_none_or(|slot| slot.entry.id == self.last));
        let count = self.last.index.next().get() - self.first_in_memory().get();
        debug_assert_eq!(self.memory.len() as u64, count, "the entries in memory have a gap");
    }
}

/// Returns the approximate size of an entry with this payload, in bytes.
pub(super) fn size_in_bytes(payload: &Payload) -> u64 {
    ENTRY_BYTES
        + match payload {
            Payload::Noop => 0,
            Payload::Membership(membership) => 64 * membership.contacts.len() as u64,
            Payload::Command(command) => command.len() as u64,
        }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64) -> Entry {
        let id = EntryId { term: Term::new(1), index: LogIndex::new(index) };
        Entry { id, time: Timestamp::default(), proposal_id: None, payload: Payload::Noop }
    }

    #[test]
    fn truncated_entries_no_longer_count_towards_the_size() {
        for kept in 0..4 {
            let mut log =
                Log::new(EntryId::default(), Terms::after(Timestamp::default()), EntryId::default());
            for index in 1..=4 {
                log.push(entry(index));
            }

            log.truncate(LogIndex::new(kept + 1));
            assert_eq!(log.bytes_after(LogIndex::new(kept)), 0);

            log.push(entry(kept + 1));
            assert_eq!(log.bytes_after(LogIndex::new(0)), (kept + 1) * ENTRY_BYTES);
        }
    }
}
