//! State of a log: everything that its records say, except for the content of the entries.
//!
//! The same code applies an append before it is written and after it is read, so the two results cannot
//! differ.

use crate::base::model::entry::{EntryId, HardState, LogAppend};
use crate::base::model::ids::{LogIndex, Term};

/// Term of an entry that a snapshot covers and whose segment was released. No leader has this term.
const UNKNOWN: Term = Term::new(0);

/// Combined effect of a log's appends.
///
/// Invariants: the entries have consecutive positions from `before.index + 1` to `last().index`. Their terms
/// never decrease. The snapshot mark never goes back, and entries that it covers are never truncated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LogState {
    pub(super) hard_state: Option<HardState>,
    pub(super) snapshot: Option<EntryId>,
    /// Minimum position up to which the log is committed.
    pub(super) committed: LogIndex,
    /// The entry before the first one in the log.
    before: EntryId,
    /// Terms of the entries. Each is valid from its position to the next element's.
    terms: Vec<(LogIndex, Term)>,
    last: EntryId,
}

impl LogState {
    /// Creates the state of a log whose first entry follows `before`.
    pub(super) fn after(before: EntryId, hard_state: Option<HardState>, snapshot: Option<EntryId>) -> Self {
        Self { hard_state, snapshot, committed: LogIndex::default(), before, terms: Vec::new(), last: before }
    }

    /// Position of the first entry, or of the next one if the log is empty.
    pub(super) fn first_index(&self) -> LogIndex {
        self.before.index.next()
    }

    /// The last entry; if the log is empty, the entry before it.
    pub(super) fn last(&self) -> EntryId {
        self.last
    }

    /// Applies `append`. Returns whether its snapshot replaces all entries, including those in `append`.
    ///
    /// Returns the reason why `append` does not follow the log. It may have been applied in part.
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
        append.snapshot.map_or(Ok(false), |snapshot| self.mark(snapshot))
    }

    fn truncate(&mut self, from: LogIndex) -> Result<(), &'static str> {
        if from <= self.covered().index || from > self.last.index.next() {
            return Err("a truncation reaches beyond the log or into its snapshot");
        }
        if from < self.first_index() {
            // The segments before this one were released. The opening record names their last entry, which
            // was overwritten. Its replacement follows here.
            self.before = match self.covered() {
                covered if covered.index == from.previous() => covered,
                _ => EntryId { term: UNKNOWN, index: from.previous() },
            };
        }
        self.terms.retain(|(first, _)| *first < from);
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
            self.terms.push((id.index, id.term));
        }
        self.last = id;
        Ok(())
    }

    /// Sets the snapshot mark. If the snapshot covers more than the log has, it replaces all entries.
    fn mark(&mut self, snapshot: EntryId) -> Result<bool, &'static str> {
        if self.covered().index > snapshot.index {
            return Err("a snapshot mark goes back");
        }
        if self.term_at(snapshot.index).is_some_and(|term| term != snapshot.term) {
            return Err("a snapshot mark names another entry than the log has there");
        }
        self.snapshot = Some(snapshot);
        let replaces = snapshot.index > self.last.index;
        if replaces {
            let committed = self.committed;
            *self = Self { committed, ..Self::after(snapshot, self.hard_state, self.snapshot) };
        }
        Ok(replaces)
    }

    /// Last entry that the snapshot covers; the default if there is no snapshot.
    pub(super) fn covered(&self) -> EntryId {
        self.snapshot.unwrap_or_default()
    }

    /// Returns the term of the entry at `index`, if the log has this entry.
    pub(super) fn term_at(&self, index: LogIndex) -> Option<Term> {
        if index < self.first_index() || index > self.last.index {
            return None;
        }
        let later = self.terms.partition_point(|(first, _)| *first <= index);
        self.terms[..later].last().map(|(_, term)| *term)
    }

    /// Compares the last entry with `last`, which an opening record names. If the state does not know the
    /// term of its last entry, it takes the one of `last`.
    pub(super) fn matches_last(&mut self, last: EntryId) -> bool {
        if self.last.term == UNKNOWN && self.last.index == last.index && self.last == self.before {
            (self.before, self.last) = (last, last);
        }
        self.last == last
    }

    /// Removes the entries up to `index`, if the log has this entry.
    pub(super) fn remove_until(&mut self, index: LogIndex) {
        let Some(term) = self.term_at(index) else { return };
        self.before = EntryId { term, index };
        if index == self.last.index {
            self.terms.clear();
            return;
        }
        let first = index.next();
        let later = self.terms.partition_point(|(start, _)| *start <= first);
        self.terms.drain(..later.saturating_sub(1));
        if let Some((start, _)) = self.terms.first_mut() {
            *start = first;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::model::entry::{Entry, Payload};
    use crate::base::model::ids::Timestamp;

    fn id(term: u64, index: u64) -> EntryId {
        EntryId { term: Term::new(term), index: LogIndex::new(index) }
    }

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
