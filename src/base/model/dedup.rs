//! Ensures that each proposal (a write submitted to Raft) is applied only once, which makes retries safe.
//!
//! If a member does not learn the outcome of a proposal, it proposes it again under the same id. The log may
//! then contain the proposal twice, and all members must skip the second entry. A member numbers its
//! proposals consecutively within each *boot* (one run of its process), and they are applied in that order. A
//! table with one row per member is therefore enough, and rows never have to expire:
//!
//! ```text
//!   member │ boot │ applied        next proposal: applied + 1 of this boot, or 1 of a newer boot
//! ```
//! The table is part of the replicated state, so snapshots contain it. The code that applies the log calls
//! [`AppliedProposals::admit`] before each command, and [`AppliedProposals::set_membership`] for each
//! membership change.

use serde::{Deserialize, Serialize};

use super::entry::{Membership, ProposalId};
use super::ids::{BootId, MemberId};
use crate::base::collections::SmallMap;

/// Records the sequence number of each member's last applied proposal, in order to detect duplicates.
///
/// Equal on all members that have applied the same entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AppliedProposals {
    rows: SmallMap<MemberId, LastApplied>,
}

/// The last applied proposal of one member: which run of its process made it, and its sequence number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct LastApplied {
    boot: BootId,
    applied: u64,
}

/// Whether a committed command should be run or skipped, as decided by [`AppliedProposals::admit`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DedupResult {
    /// The proposal is new and is recorded as applied. Run the command.
    Fresh,
    /// The proposal was applied before. Skip the command.
    Duplicate,
    /// The proposal is out of sequence, or its sender has since restarted or is not a member. Skip the
    /// command; it is never applied.
    Refused,
}

impl AppliedProposals {
    /// Decides whether the command with this proposal id should run, and if so, records it as applied. A
    /// command without an id always runs.
    pub fn admit(&mut self, proposal_id: Option<ProposalId>) -> DedupResult {
        let Some(ProposalId { member, boot, sequence }) = proposal_id else { return DedupResult::Fresh };
        let Some(row) = self.rows.get_mut(&member) else { return DedupResult::Refused };

        // Sequence numbers start again at 1 after a restart.
        let applied = if row.boot == boot { row.applied } else { 0 };
        if boot < row.boot || sequence > applied + 1 {
            return DedupResult::Refused;
        }
        if sequence <= applied {
            return DedupResult::Duplicate;
        }
        *row = LastApplied { boot, applied: sequence };
        DedupResult::Fresh
    }

    /// Starts tracking the new members in `membership`, and forgets the removed ones. Forgetting them is safe
    /// because member ids are never reused.
    pub fn set_membership(&mut self, membership: &Membership) {
        self.rows.retain(|member, _| membership.contains(*member));
        for member in membership.members() {
            self.rows.get_or_default(member);
        }
    }

    /// Returns whether `member` is tracked here. Proposals from any other member are refused.
    #[must_use]
    pub fn knows(&self, member: MemberId) -> bool {
        self.rows.contains_key(&member)
    }

    /// Whether a proposal of `member` was ever applied.
    #[must_use]
    pub fn has_seen(&self, member: MemberId) -> bool {
        self.rows.get(&member).is_some_and(|row| row.boot != BootId::default())
    }

    /// Returns the boot id (the run of the process) of the last applied proposal from `member`, or 0 if there
    /// is none.
    #[must_use]
    pub fn newest_boot(&self, member: MemberId) -> BootId {
        self.rows.get(&member).map(|row| row.boot).unwrap_or_default()
    }

    /// Returns whether a proposal was applied that came from a newer process of `member` than the one with
    /// the id `boot`.
    #[must_use]
    pub fn has_later_boot(&self, member: MemberId, boot: BootId) -> bool {
        self.rows.get(&member).is_some_and(|row| row.boot > boot)
    }

    /// Returns the sequence number of the last applied proposal from `member`. Returns 0 if there is none, or
    /// if it came from another run of the process than `boot`.
    #[must_use]
    pub fn applied(&self, member: MemberId, boot: BootId) -> u64 {
        self.rows.get(&member).filter(|row| row.boot == boot).map_or(0, |row| row.applied)
    }

    /// Whether this proposal was applied.
    #[must_use]
    pub fn is_applied(&self, proposal_id: ProposalId) -> bool {
        proposal_id.sequence <= self.applied(proposal_id.member, proposal_id.boot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::model::entry::MemberAddresses;

    fn proposal_id(member: u64, boot: u64, sequence: u64) -> Option<ProposalId> {
        Some(ProposalId { member: MemberId::new(member), boot: BootId::new(boot), sequence })
    }

    fn proposals_of(members: &[u64]) -> AppliedProposals {
        let mut applied_proposals = AppliedProposals::default();
        applied_proposals.set_membership(&membership(members));
        applied_proposals
    }

    fn membership(members: &[u64]) -> Membership {
        Membership::initial(members.iter().map(|&member| (MemberId::new(member), MemberAddresses::default())))
    }

    #[test]
    fn a_repeated_proposal_is_applied_once() {
        let mut applied_proposals = proposals_of(&[1, 2]);
        assert_eq!(applied_proposals.admit(proposal_id(1, 7, 1)), DedupResult::Fresh);
        assert_eq!(applied_proposals.admit(proposal_id(1, 7, 2)), DedupResult::Fresh);
        assert_eq!(applied_proposals.admit(proposal_id(1, 7, 1)), DedupResult::Duplicate);
        assert_eq!(applied_proposals.admit(proposal_id(1, 7, 2)), DedupResult::Duplicate);
        assert_eq!(applied_proposals.admit(proposal_id(2, 7, 1)), DedupResult::Fresh);
        assert!(applied_proposals.is_applied(proposal_id(1, 7, 2).unwrap()));
        assert!(!applied_proposals.is_applied(proposal_id(1, 7, 3).unwrap()));
    }

    #[test]
    fn proposals_out_of_order_are_refused() {
        let mut applied_proposals = proposals_of(&[1]);
        assert_eq!(applied_proposals.admit(proposal_id(1, 7, 2)), DedupResult::Refused);
        assert_eq!(applied_proposals.admit(proposal_id(1, 7, 1)), DedupResult::Fresh);
        assert_eq!(applied_proposals.admit(proposal_id(1, 7, 3)), DedupResult::Refused);
        assert_eq!(applied_proposals.admit(proposal_id(1, 7, 2)), DedupResult::Fresh);
    }

    #[test]
    fn a_new_boot_ends_the_one_before() {
        let mut applied_proposals = proposals_of(&[1]);
        assert_eq!(applied_proposals.admit(proposal_id(1, 7, 1)), DedupResult::Fresh);
        assert_eq!(applied_proposals.admit(proposal_id(1, 9, 2)), DedupResult::Refused);
        assert_eq!(applied_proposals.admit(proposal_id(1, 9, 1)), DedupResult::Fresh);
        assert_eq!(applied_proposals.admit(proposal_id(1, 7, 2)), DedupResult::Refused);
        assert_eq!(applied_proposals.admit(proposal_id(1, 9, 1)), DedupResult::Duplicate);
    }

    #[test]
    fn proposals_of_removed_and_unknown_members_are_refused() {
        let mut applied_proposals = proposals_of(&[1, 2]);
        assert_eq!(applied_proposals.admit(proposal_id(3, 1, 1)), DedupResult::Refused);
        applied_proposals.set_membership(&membership(&[1, 3]));
        assert_eq!(applied_proposals.admit(proposal_id(2, 1, 1)), DedupResult::Refused);
        assert_eq!(applied_proposals.admit(proposal_id(3, 1, 1)), DedupResult::Fresh);
    }

    #[test]
    fn a_command_without_a_proposal_id_is_applied() {
        assert_eq!(AppliedProposals::default().admit(None), DedupResult::Fresh);
    }
}
