//! Quorums: a majority of the voters, and in a joint membership also a majority of the old voters.

use std::collections::BTreeSet;

use crate::base::model::entry::Membership;
use crate::base::model::ids::MemberId;

/// Result of an election so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum VoteResult {
    Won,
    Pending,
    /// Too many voters have refused for the candidate to win.
    Lost,
}

/// Returns the size of a majority of `voters`.
const fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// Returns the sets of voters in each of which a majority must agree: normally one, but two while the voters
/// change. They are counted separately, because a majority of their union could come from one set alone.
fn voter_sets(membership: &Membership) -> impl Iterator<Item = &BTreeSet<MemberId>> {
    [&membership.voters, &membership.outgoing].into_iter().filter(|voters| !voters.is_empty())
}

/// Returns the greatest value that a quorum has reached, where `reached` gives the value of each voter. For
/// three voters at 9, 7 and 4, this is 7. Returns `T::default()` if there are no voters.
pub(super) fn quorum_value<T: Copy + Ord + Default>(
    membership: &Membership,
    reached: impl Fn(MemberId) -> T,
) -> T {
    let of_set = |voters: &BTreeSet<MemberId>| {
        if voters.len() == 1
            && let Some(&only) = voters.first()
        {
            return reached(only);
        }
        let mut values: Vec<T> = voters.iter().map(|&member| reached(member)).collect();
        values.sort_unstable();
        values[values.len() - majority(values.len())]
    };
    voter_sets(membership).map(of_set).min().unwrap_or_default()
}

/// Whether the members for which `holds` is true are a quorum.
pub(crate) fn is_quorum(membership: &Membership, holds: impl Fn(MemberId) -> bool) -> bool {
    let has_majority = |voters: &BTreeSet<MemberId>| {
        voters.iter().filter(|member| holds(**member)).count() >= majority(voters.len())
    };
    voter_sets(membership).map(has_majority).min().unwrap_or(false)
}

/// Counts the votes. `vote` returns `None` for a member that has not voted. Votes of learners do not count.
pub(super) fn tally(membership: &Membership, vote: impl Fn(MemberId) -> Option<bool>) -> VoteResult {
    if is_quorum(membership, |member| vote(member) == Some(true)) {
        VoteResult::Won
    } else if is_quorum(membership, |member| vote(member) != Some(false)) {
        VoteResult::Pending
    } else {
        VoteResult::Lost
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn voters(bits: u8) -> BTreeSet<MemberId> {
        (0..8).filter(|bit| bits & (1 << bit) != 0).map(MemberId::new).collect()
    }

    fn membership(new: u8, old: u8) -> Membership {
        Membership { voters: voters(new), outgoing: voters(old), ..Membership::default() }
    }

    /// Whether `members` are a quorum, by counting them in each set.
    fn naive_quorum(membership: &Membership, members: &BTreeSet<MemberId>) -> bool {
        let has = |voters: &BTreeSet<MemberId>| voters.intersection(members).count() * 2 > voters.len();
        has(&membership.voters) && (membership.outgoing.is_empty() || has(&membership.outgoing))
    }

    proptest! {
        #[test]
        fn is_quorum_matches_a_naive_count(new in 1u8.., old: u8, members: u8) {
            let membership = membership(new, old);
            let members = voters(members);
            prop_assert_eq!(is_quorum(&membership, |member| members.contains(&member)), naive_quorum(&membership, &members));
        }

        #[test]
        fn quorum_value_matches_a_naive_search(new in 1u8.., old: u8, values: [u64; 8]) {
            let membership = membership(new, old);
            let values = values.map(|value| value % 9);
            let value = |member: MemberId| values[member.get() as usize];
            let reached = |least: u64| (0..8).map(MemberId::new).filter(|&member| value(member) >= least).collect();
            let naive = (0..9).filter(|&least| naive_quorum(&membership, &reached(least))).max();
            prop_assert_eq!(Some(quorum_value(&membership, value)), naive);
        }

        #[test]
        fn two_quorums_share_a_member_of_each_set(new in 1u8.., old: u8, a: u8, b: u8) {
            let membership = membership(new, old);
            let a = voters(a);
            let b = voters(b);
            if naive_quorum(&membership, &a) && naive_quorum(&membership, &b) {
                for voters in voter_sets(&membership) {
                    prop_assert!(voters.iter().any(|member| a.contains(member) && b.contains(member)));
                }
            }
        }

        #[test]
        fn later_votes_do_not_change_a_result(new in 1u8.., old: u8, yes: u8, no: u8, later: u8) {
            let membership = membership(new, old);
            let no = no & !yes;
            let early = voters(yes);
            let late = voters(yes | later & !no);
            let no = voters(no);
            let vote = |yes: &BTreeSet<MemberId>, member| {
                if yes.contains(&member) { Some(true) } else { no.contains(&member).then_some(false) }
            };
            let before = tally(&membership, |member| vote(&early, member));
            let after = tally(&membership, |member| vote(&late, member));
            prop_assert!(before == VoteResult::Pending || before == after);
        }
    }

    #[test]
    fn there_is_no_quorum_without_voters() {
        assert!(!is_quorum(&Membership::default(), |_| true));
        assert_eq!(quorum_value(&Membership::default(), |_| 7), 0);
    }
}
