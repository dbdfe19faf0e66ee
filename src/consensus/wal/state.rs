//! The state of a log: everything that its records store, except for the content of the entries.
//!
//! Appending and recovery both update the state through [`LogState::apply`], so the state after a restart
//! cannot differ from the state before it. Each segment begins with a summary of the state, its
//! [`OpeningRecord`].

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::record;
use crate::base::model::entry::{EntryId, HardState, LogAppend};
use crate::base::model::ids::{LogIndex, Term};

/// Placeholder for the term of an entry that is no longer known, because a snapshot covers the entry and its
/// segment was removed. Real entries never have term 0.
const UNKNOWN_TERM: Term = Term::new(0);

/// The state that results from applying all records of a log in order, without the content of the entries.
///
/// Invariants: the entries have consecutive indexes from `before.index + 1` to `last().index`, and their
/// terms never decrease. `snapshot` never moves backwards, and the entries that it covers are never
/// truncated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LogState {
    pub(super) hard_state: Option<HardState>,
    pub(super) snapshot: Option<EntryId>,
    /// The highest commit index that was written to the log. The actual commit index may be higher.
    pub(super) committed: LogIndex,
    /// The entry before the first one in the log.
    before: EntryId,
    /// The terms of the entries, run-length encoded. Each element gives a term and the index of the first
    /// entry with that term. They are shared, because each append works on a copy of the state.
    terms: Arc<Vec<(LogIndex, Term)>>,
    last: EntryId,
}

impl LogState {
    /// Creates the state of a log whose first entry follows `before`.
    pub(super) fn after(before: EntryId, hard_state: Option<HardState>, snapshot: Option<EntryId>) -> Self {
        let mut state = Self {
            hard_state,
            snapshot,
            committed: LogIndex::default(),
            before,
            terms: Arc::default(),
            last: before,
        };
        state.learn_term(state.covered());
        state
    }

    /// Replaces an [`UNKNOWN_TERM`] by the term of `entry`, if that is the entry before the first one.
    fn learn_term(&mut self, entry: EntryId) {
        if self.before == (EntryId { term: UNKNOWN_TERM, ..entry }) {
            if self.last == self.before {
                self.last = entry;
            }
            self.before = entry;
        }
    }

    /// Index of the first entry. If the log is empty, the index that the next entry will get.
    pub(super) fn first_index(&self) -> LogIndex {
        self.before.index.next()
    }

    /// Id of the last entry. If the log is empty, the id of the entry that the next one will follow.
    pub(super) fn last(&self) -> EntryId {
        self.last
    }

    /// Applies `append` to the state. Returns true if `append` announces a snapshot beyond the end of the
    /// log, which replaces all entries, including those in `append` itself.
    ///
    /// If `append` is not a valid continuation of the log, the error says why. The state may then be partly
    /// updated.
    pub(super) fn apply(&mut self, append: &LogAppend) -> Result<bool, &'static str> {
        if append.hard_state.is_some() {
            self.hard_state = append.hard_state;
        }
        if let Some(from) = append.truncate_from {
            self.truncate(from)?;
        }
        for entry in &append.entries {
            self.push(entry.id)?;
        }
        self.committed = self.committed.max(append.committed);
        match append.snapshot {
            Some(snapshot) => self.mark(snapshot),
            None => Ok(false),
        }
    }

    /// Removes the entries at and after the index `from`.
    fn truncate(&mut self, from: LogIndex) -> Result<(), &'static str> {
        if from <= self.covered().index || from > self.last.index.next() {
            return Err("a truncation reaches beyond the log or into its snapshot");
        }

        if from < self.first_index() {
            // During recovery, a truncation can reach back into segments that were removed since. Move the
            // start of the log back, because the entries that replace the truncated ones come next. The term
            // of the entry before them is known only if the snapshot ends exactly there.
            self.before = match self.covered() {
                covered if covered.index == from.previous() => covered,
                _ => EntryId { term: UNKNOWN_TERM, index: from.previous() },
            };
        }

        Arc::make_mut(&mut self.terms).retain(|(first, _)| *first < from);
        self.last = match self.terms.last() {
            Some((_, term)) => EntryId { term: *term, index: from.previous() },
            None => self.before,
        };
        Ok(())
    }

    fn push(&mut self, id: EntryId) -> Result<(), &'static str> {
        if id.index != self.last.index.next() || id.term < self.last.term {
            return Err("an entry does not follow the one before");
        }
        if self.terms.last().is_none_or(|(_, term)| *term != id.term) {
            Arc::make_mut(&mut self.terms).push((id.index, id.term));
        }
        self.last = id;
        Ok(())
    }

    /// Records that a snapshot covers the log up to the entry `snapshot`. Returns true if that entry is
    /// beyond the end of the log, in which case all entries are dropped.
    fn mark(&mut self, snapshot: EntryId) -> Result<bool, &'static str> {
        if self.covered().index > snapshot.index {
            return Err("a snapshot mark goes back");
        }
        if self.term_at(snapshot.index).is_some_and(|term| term != snapshot.term) {
            return Err("a snapshot mark names another entry than the log has there");
        }

        self.snapshot = Some(snapshot);
        self.learn_term(snapshot);
        let replaces = snapshot.index > self.last.index;
        if replaces {
            let committed = self.committed;
            *self = Self { committed, ..Self::after(snapshot, self.hard_state, self.snapshot) };
        }
        Ok(replaces)
    }

    /// The last entry that the snapshot covers, or term 0 and index 0 if there is no snapshot.
    pub(super) fn covered(&self) -> EntryId {
        self.snapshot.unwrap_or_default()
    }

    /// Returns the term of the entry at `index`, or `None` if the log does not contain that entry.
    pub(super) fn term_at(&self, index: LogIndex) -> Option<Term> {
        if index < self.first_index() || index > self.last.index {
            return None;
        }
        let later = self.terms.partition_point(|(first, _)| *first <= index);
        self.terms[..later].last().map(|(_, term)| *term)
    }

    /// Returns whether the log ends with the entry `last`, as the first record of the next segment claims. If
    /// the indexes match but the state does not know the term of its last entry, it adopts the term of
    /// `last`.
    pub(super) fn matches_last(&mut self, last: EntryId) -> bool {
        self.learn_term(last);
        // Versions before 0.7 did not learn the term from a snapshot mark, and could store the placeholder.
        let is_placeholder = last == EntryId { term: UNKNOWN_TERM, ..self.last };
        self.last == last || (is_placeholder && self.last == self.covered())
    }

    /// Removes the entries up to and including `index`. Does nothing if the log does not contain that entry.
    pub(super) fn remove_until(&mut self, index: LogIndex) {
        let Some(term) = self.term_at(index) else { return };
        self.before = EntryId { term, index };
        if index == self.last.index {
            Arc::make_mut(&mut self.terms).clear();
            return;
        }

        // Drop the terms that end before the new first entry, and let the oldest remaining term start there.
        let first = index.next();
        let later = self.terms.partition_point(|(start, _)| *start <= first);
        Arc::make_mut(&mut self.terms).drain(..later.saturating_sub(1));
        if let Some((start, _)) = Arc::make_mut(&mut self.terms).first_mut() {
            *start = first;
        }
    }
}

/// Maximum size of an opening record in bytes.
pub(super) const OPENING_BYTES_MAX: usize = record::size_of(72);

/// Content of the first record of a segment. It summarizes the state of the log up to this segment, so that
/// earlier segments can be removed without losing that state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct OpeningRecord {
    /// Offset at which the records of the previous segment end, or 0 in the first segment of a log.
    pub(super) previous_end: u32,
    /// Last entry before this segment.
    pub(super) last: EntryId,
    hard_state: Option<HardState>,
    snapshot: Option<EntryId>,
    committed: LogIndex,
}

impl OpeningRecord {
    pub(super) fn new(previous_end: u32, state: &LogState) -> Self {
        let LogState { hard_state, snapshot, committed, .. } = *state;
        Self { previous_end, last: state.last(), hard_state, snapshot, committed }
    }

    /// Whether the log was created with this segment. The directory may still contain segments with lower
    /// numbers, left over from another log that this log replaced.
    pub(super) fn starts_log(&self) -> bool {
        self.previous_end == 0
    }

    /// Returns the state from which recovery starts if this segment is the oldest one on disk.
    pub(super) fn state(&self) -> LogState {
        let mut state = LogState::after(self.last, self.hard_state, self.snapshot);
        state.committed = self.committed;
        state
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::model::entry::{Entry, Payload};
    use crate::base::model::ids::Timestamp;
    use crate::consensus::wal::tests::id;

    fn entries(ids: &[(u64, u64)]) -> LogAppend {
        let entry = |&(term, index)| Entry {
            id: id(term, index),
            time: Timestamp::new(0),
            proposal_id: None,
            payload: Payload::Noop,
        };
        LogAppend { entries: ids.iter().map(entry).collect(), ..LogAppend::default() }
    }

    fn truncation(from: u64) -> LogAppend {
        LogAppend { truncate_from: Some(LogIndex::new(from)), ..LogAppend::default() }
    }

    fn mark(term: u64, index: u64) -> LogAppend {
        LogAppend { snapshot: Some(id(term, index)), ..LogAppend::default() }
    }

    fn new() -> LogState {
        LogState::after(EntryId::default(), None, None)
    }

    #[test]
    fn truncations_update_the_last_entry() {
        let mut state = new();
        state.apply(&entries(&[(1, 1), (1, 2), (3, 3), (3, 4)])).unwrap();
        assert_eq!(state.last(), id(3, 4));
        state.apply(&truncation(4)).unwrap();
        assert_eq!(state.last(), id(3, 3));
        state.apply(&truncation(2)).unwrap();
        assert_eq!(state.last(), id(1, 1));
        state.apply(&entries(&[(4, 2)])).unwrap();
        state.apply(&truncation(1)).unwrap();
        assert_eq!(state.last(), EntryId::default());
    }

    #[test]
    fn invalid_appends_are_refused() {
        let mut state = new();
        state.apply(&entries(&[(2, 1), (2, 2)])).unwrap();
        state.apply(&mark(2, 2)).unwrap();
        for append in
            [entries(&[(2, 2)]), entries(&[(2, 4)]), entries(&[(1, 3)]), truncation(0), truncation(4)]
        {
            assert!(state.clone().apply(&append).is_err(), "{append:?}");
        }
    }

    #[test]
    fn a_truncation_can_reach_before_the_first_segment() {
        let mut state = LogState::after(id(3, 9), None, None);
        state.apply(&truncation(6)).unwrap();
        assert_eq!(state.first_index(), LogIndex::new(6));
        assert!(!state.clone().matches_last(id(2, 4)));
        assert!(state.clone().matches_last(id(2, 5)));
        state.apply(&entries(&[(2, 6), (2, 7)])).unwrap();
        assert_eq!(state.last(), id(2, 7));
        state.apply(&mark(2, 6)).unwrap();
        state.remove_until(LogIndex::new(6));
        state.apply(&truncation(7)).unwrap();
        assert_eq!(state.last(), id(2, 6));
    }

    #[test]
    fn a_snapshot_mark_supplies_the_term_before_a_truncation() {
        for replacements in [&[][..], &[(4, 6)]] {
            let mut state = LogState::after(id(3, 9), None, None);
            for append in [truncation(6), entries(replacements), mark(2, 5), truncation(6)] {
                state.apply(&append).unwrap();
            }
            assert_eq!(state.last(), id(2, 5));
        }
    }

    #[test]
    fn an_opening_record_of_an_older_version_may_lack_the_term_of_the_snapshot() {
        let mut state = LogState::after(id(0, 5), None, Some(id(2, 5)));
        assert_eq!(state.last(), id(2, 5));
        assert!(state.matches_last(id(0, 5)) && !state.matches_last(id(1, 5)));
        state.apply(&entries(&[(2, 6)])).unwrap();
        assert!(!state.matches_last(id(0, 6)));
    }

    #[test]
    fn a_snapshot_beyond_the_end_replaces_all_entries() {
        let mut state = new();
        state.apply(&entries(&[(1, 1), (1, 2)])).unwrap();
        state.apply(&mark(1, 1)).unwrap();
        assert_eq!((state.first_index(), state.last()), (LogIndex::new(1), id(1, 2)));
        state.apply(&mark(4, 9)).unwrap();
        assert_eq!((state.first_index(), state.last()), (LogIndex::new(10), id(4, 9)));
        state.apply(&entries(&[(4, 10)])).unwrap();
    }

    #[test]
    fn released_entries_are_removed_from_the_state() {
        let mut state = new();
        state.apply(&entries(&[(1, 1), (1, 2), (3, 3), (3, 4)])).unwrap();
        for (before, truncated) in [(id(1, 1), id(1, 2)), (id(1, 2), id(1, 2)), (id(3, 3), id(3, 3))] {
            let mut state = state.clone();
            state.remove_until(before.index);
            assert_eq!((state.first_index(), state.last()), (before.index.next(), id(3, 4)));
            state.apply(&truncation(truncated.index.next().get())).unwrap();
            assert_eq!(state.last(), truncated);
        }
        state.remove_until(LogIndex::new(4));
        assert_eq!((state.first_index(), state.last()), (LogIndex::new(5), id(3, 4)));
        state.apply(&entries(&[(3, 5)])).unwrap();
        state.apply(&truncation(5)).unwrap();
        assert_eq!(state.last(), id(3, 4));
    }
}
