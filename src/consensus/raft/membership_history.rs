//! Tracks the memberships in the log. A membership takes effect as soon as its entry is appended, so the
//! previous one must be kept in case that entry is truncated.

use crate::base::collections::SmallMap;
use crate::base::model::entry::Membership;
use crate::base::model::ids::LogIndex;

/// Newest committed membership and all later ones, in order, with their log indexes. Never empty.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct MembershipHistory(Vec<(LogIndex, Membership)>);

impl MembershipHistory {
    /// Creates the history. If `memberships` is empty, it starts with a membership without members at index
    /// 0.
    pub(super) fn new(memberships: SmallMap<LogIndex, Membership>) -> Self {
        let mut memberships: Vec<_> = memberships.into_iter().collect();
        if memberships.is_empty() {
            memberships.push((LogIndex::default(), Membership::default()));
        }
        Self(memberships)
    }

    fn newest(&self) -> &(LogIndex, Membership) {
        self.0.last().expect("the history is never empty")
    }

    /// Returns the membership in effect: the newest one, committed or not.
    pub(super) fn current(&self) -> &Membership {
        &self.newest().1
    }

    /// Returns the log index of the membership in effect. If the membership comes from a snapshot, this is
    /// the snapshot's index, so it can differ between members.
    pub(super) fn index(&self) -> LogIndex {
        self.newest().0
    }

    /// Returns the number of memberships at indexes up to `index`.
    fn count_upto(&self, index: LogIndex) -> usize {
        self.0.partition_point(|(at, _)| *at <= index)
    }

    /// Returns the membership that was in effect at the log index `committed`, with the index of its entry.
    /// If that membership is already forgotten, returns the oldest one that is known.
    pub(super) fn as_of(&self, committed: LogIndex) -> (LogIndex, &Membership) {
        let (index, membership) = &self.0[self.count_upto(committed).saturating_sub(1)];
        (*index, membership)
    }

    /// Adds the membership of a new entry.
    pub(super) fn push(&mut self, index: LogIndex, membership: Membership) {
        debug_assert!(index > self.index());
        self.0.push((index, membership));
    }

    /// Removes the memberships of truncated entries, so that the one before them takes effect again.
    pub(super) fn truncate(&mut self, from: LogIndex) {
        self.0.truncate(self.count_upto(from.previous()));
        debug_assert!(!self.0.is_empty(), "a committed membership is truncated");
    }

    /// Forgets memberships that are older than the newest committed one.
    pub(super) fn forget_before(&mut self, committed: LogIndex) {
        if self.0.len() > 1 {
            self.0.drain(..self.count_upto(committed).saturating_sub(1));
        }
    }

    /// Replaces all memberships up to `index` with `membership`, which comes from a snapshot that ends there.
    pub(super) fn install(&mut self, index: LogIndex, membership: Membership) {
        self.0.drain(..self.count_upto(index));
        self.0.insert(0, (index, membership));
    }

    /// Returns the number of memberships after `committed`.
    pub(super) fn uncommitted(&self, committed: LogIndex) -> usize {
        self.0.len() - self.count_upto(committed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::model::ids::MemberId;

    fn membership(voter: u64) -> Membership {
        Membership::alone(MemberId::new(voter))
    }

    fn memberships(at: &[u64]) -> MembershipHistory {
        MembershipHistory::new(at.iter().map(|&index| (LogIndex::new(index), membership(index))).collect())
    }

    #[test]
    fn the_newest_membership_is_in_effect_until_it_is_truncated() {
        let mut memberships = memberships(&[0]);
        memberships.push(LogIndex::new(5), membership(5));
        assert_eq!((memberships.index(), memberships.current()), (LogIndex::new(5), &membership(5)));
        assert_eq!(memberships.as_of(LogIndex::new(4)), (LogIndex::new(0), &membership(0)));
        memberships.truncate(LogIndex::new(5));
        assert_eq!(memberships.current(), &membership(0));
    }

    #[test]
    fn memberships_before_the_newest_committed_one_are_forgotten() {
        let mut memberships = memberships(&[0, 3, 5, 9]);
        memberships.forget_before(LogIndex::new(6));
        assert_eq!(memberships, super::tests::memberships(&[5, 9]));
        assert_eq!(memberships.uncommitted(LogIndex::new(6)), 1);
        memberships.truncate(LogIndex::new(7));
        assert_eq!(memberships.current(), &membership(5));
    }

    #[test]
    fn a_snapshot_replaces_older_memberships() {
        let mut memberships = memberships(&[3, 5, 9]);
        memberships.install(LogIndex::new(7), membership(70));
        assert_eq!(memberships.as_of(LogIndex::new(8)), (LogIndex::new(7), &membership(70)));
        assert_eq!(memberships.current(), &membership(9));
    }
}
