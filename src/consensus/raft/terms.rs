//! A compact summary of the log: where each term begins, and the timestamps of its first and last entries.
//!
//! Timestamps are tracked per term so that they disappear with their entries. When a follower truncates the
//! entries of a deposed leader, it must forget that leader's clock too. The clock may have been hours ahead,
//! and keys would then expire too early under the next leader.

use std::collections::VecDeque;

use crate::base::model::entry::EntryId;
use crate::base::model::ids::{LogIndex, Term, Timestamp};
use crate::base::model::term_history::EntryMark;

/// A range of consecutive log entries that all belong to one term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct TermRun {
    first: EntryId,
    /// Log time of the entry with which the run began.
    began: Timestamp,
    /// The latest timestamp in this term. It is not lowered if only some of the term's entries are truncated.
    time: Timestamp,
}

/// Terms of the entries in a log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Terms {
    runs: VecDeque<TermRun>,
    /// The timestamp of the entry just before the start of the log, or a later timestamp from the same term.
    time_before: Timestamp,
}

impl Terms {
    /// Creates the summary of an empty log that follows a snapshot. `time_before` is the timestamp of that
    /// snapshot.
    pub(super) fn after(time_before: Timestamp) -> Self {
        Self { runs: VecDeque::new(), time_before }
    }

    /// Adds the next entry of the log.
    ///
    /// A new term does not inherit the time of the previous one, because that may be the time of a truncated
    /// entry, which the new leader has never seen.
    pub(super) fn push(&mut self, id: EntryId, time: Timestamp) {
        match self.runs.back_mut() {
            Some(run) if run.first.term == id.term => run.time = run.time.max(time),
            _ => self.runs.push_back(TermRun { first: id, began: time, time }),
        }
    }

    /// Returns the timestamp of the last entry. After a truncation, this may be the later timestamp of a
    /// removed entry of the same term.
    pub(super) fn time(&self) -> Timestamp {
        self.runs.back().map_or(self.time_before, |run| run.time)
    }

    /// Returns the term of the entry at `index`, which must lie within the log.
    pub(super) fn at(&self, index: LogIndex) -> Option<Term> {
        let later = self.runs.partition_point(|run| run.first.index <= index);
        self.runs.get(later.checked_sub(1)?).map(|run| run.first.term)
    }

    /// Returns the first entry of a later term than `term`.
    pub(super) fn first_after(&self, term: Term) -> Option<EntryId> {
        self.runs.get(self.runs.partition_point(|run| run.first.term <= term)).map(|run| run.first)
    }

    /// Iterates over the first entry of each term that is newer than `term`. The result is correct only if no
    /// entry of those terms has been compacted.
    pub(super) fn starts_after(&self, term: Term) -> impl Iterator<Item = EntryMark> {
        let later = self.runs.partition_point(|run| run.first.term <= term);
        self.runs.range(later..).map(|run| EntryMark { time: run.began, id: run.first })
    }

    /// Drops the entries from `from` on.
    pub(super) fn truncate(&mut self, from: LogIndex) {
        self.runs.truncate(self.runs.partition_point(|run| run.first.index < from));
    }

    /// Forgets the entries before `first`, which were compacted. `last` is the index of the last entry of the
    /// log.
    pub(super) fn release(&mut self, first: LogIndex, last: LogIndex) {
        while let Some(run) = self.runs.front_mut() {
            if run.first.index >= first {
                break;
            }
            self.time_before = run.time;
            run.first.index = first;
            let next = self.runs.get(1).map_or(last.next(), |next| next.first.index);
            if next <= first {
                self.runs.pop_front();
            }
        }
    }

    /// Checks the invariants of a log from the entry after `before` to `last`.
    pub(super) fn check_invariants(&self, before: LogIndex, last: LogIndex) {
        debug_assert!(self.runs.front().is_none_or(|run| run.first.index == before.next()));
        debug_assert_eq!(self.runs.is_empty(), before == last);
        debug_assert!(
            self.runs
                .iter()
                .is_sorted_by(|a, b| { a.first.term < b.first.term && a.first.index < b.first.index })
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(term: u64, index: u64) -> EntryId {
        EntryId { term: Term::new(term), index: LogIndex::new(index) }
    }

    /// Entries 3 to 7 of the terms 1, 1, 2, 2 and 4, at 10 ms intervals.
    fn terms() -> Terms {
        let mut terms = Terms::after(Timestamp::new(20));
        for (term, index) in [(1, 3), (1, 4), (2, 5), (2, 6), (4, 7)] {
            terms.push(id(term, index), Timestamp::new(index * 10));
        }
        terms.check_invariants(LogIndex::new(2), LogIndex::new(7));
        terms
    }

    #[test]
    fn the_log_time_of_truncated_terms_does_not_count() {
        let mut terms = terms();
        assert_eq!(terms.time(), Timestamp::new(70));
        terms.truncate(LogIndex::new(5));
        assert_eq!(terms.time(), Timestamp::new(40));
        terms.truncate(LogIndex::new(3));
        assert_eq!(terms.time(), Timestamp::new(20));
    }

    #[test]
    fn released_entries_keep_their_log_time() {
        for first in 3..=8 {
            let mut terms = terms();
            terms.release(LogIndex::new(first), LogIndex::new(7));
            terms.check_invariants(LogIndex::new(first - 1), LogIndex::new(7));
            assert_eq!(terms.time(), Timestamp::new(70), "{terms:?}");
            if first < 8 {
                assert_eq!(terms.at(LogIndex::new(7)), Some(Term::new(4)));
                terms.truncate(LogIndex::new(first));
                assert!(terms.time() >= Timestamp::new(10 * (first - 1)), "{terms:?}");
            }
        }
    }

    #[test]
    fn terms_are_found_by_index_and_by_term() {
        let terms = terms();
        let at = |index| terms.at(LogIndex::new(index)).map(Term::get);
        assert_eq!([3, 4, 5, 6, 7].map(at), [1, 1, 2, 2, 4].map(Some));
        assert_eq!(terms.first_after(Term::new(1)), Some(id(2, 5)));
        assert_eq!(terms.first_after(Term::new(3)), Some(id(4, 7)));
        assert_eq!(terms.first_after(Term::new(4)), None);
    }
}
