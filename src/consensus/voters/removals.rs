//! Remembers which members were removed on request, rather than automatically for being absent. A running
//! member that was removed on request must not join again by itself.
//!
//! The log does not store why a member was removed. Only the leader that appends the entry knows whether the
//! removal was its own choice. So that leader reports a requested removal before it sends the entry, and
//! every member passes the information on in its own reports.

use std::collections::BTreeSet;

use crate::base::collections::SmallMap;
use crate::base::model::entry::Membership;
use crate::base::model::ids::{LogIndex, MemberId};
use crate::consensus::raft::{Raft, Role};

/// The maximum number of requested removals that a member remembers. Older ones are dropped, so that the
/// reports that members send each other stay small.
pub const REMOVALS_MAX: usize = 64;

/// The members that are known to have been removed on request, rather than for being absent.
#[derive(Clone, Debug, Default)]
pub(super) struct Removals {
    /// For each member that was removed on request, the log index of the entry that removes it.
    pub(super) requested: SmallMap<MemberId, LogIndex>,
    /// The absent member that this leader decided to remove at its last tick. That removal is automatic, so
    /// it must not be recorded as requested.
    pub(super) forgetting: Option<MemberId>,
    /// True if removals were added to `requested` since this member last announced them as the leader.
    has_unannounced: bool,
    /// The log index of the membership that `note_membership` saw last.
    last_index: LogIndex,
    /// The members that `note_membership` saw last. It compares them with the next membership to find
    /// removals.
    last_members: BTreeSet<MemberId>,
}

impl Removals {
    /// Compares the membership with the previous one. On the leader, records each member that has disappeared
    /// as removed on request, unless the leader chose to remove it.
    ///
    /// Returns true if this member is the leader and has new removals to announce to its peers.
    pub(super) fn note_membership(&mut self, raft: &Raft) -> bool {
        let index = raft.membership_index();
        let is_leader = raft.role() == Role::Leader;
        if self.last_index != index {
            self.last_index = index;
            let mut gone = std::mem::replace(&mut self.last_members, staying(raft.membership()));
            gone.retain(|member| !self.last_members.contains(member) && self.forgetting != Some(*member));
            if is_leader {
                self.add(gone.into_iter().map(|member| (member, index)));
            }
        }
        is_leader && std::mem::take(&mut self.has_unannounced)
    }

    pub(super) fn add(&mut self, removals: impl IntoIterator<Item = (MemberId, LogIndex)>) {
        for (member, index) in removals {
            if self.requested.get(&member).is_none_or(|known| *known < index) {
                self.requested.insert(member, index);
                self.has_unannounced = true;
            }
            if self.requested.len() > REMOVALS_MAX
                && let Some((&oldest, _)) = self.requested.iter().min_by_key(|(_, index)| **index)
            {
                self.requested.remove(&oldest);
            }
        }
    }

    /// Drops the removals that never took effect because a later leader overwrote their log entries. That is
    /// the case if the log is applied up to the removal's index and the member is still there.
    pub(super) fn drop_overwritten(&mut self, raft: &Raft) {
        let Membership { voters, learners, .. } = raft.applied_membership();
        self.requested.retain(|member, index| {
            raft.applied().index < *index || !(voters.contains(member) || learners.contains(member))
        });
    }
}

/// Returns the voters and learners that will remain once any membership change in progress is complete.
fn staying(membership: &Membership) -> BTreeSet<MemberId> {
    &membership.voters | &membership.learners
}
