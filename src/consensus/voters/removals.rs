//! [`Removals`]: the members that were removed on request, and not for their absence.
//!
//! The log has no reason for a removal, and only the leader that appends it knows whether it was its own choice. So
//! that leader reports it before it sends the entry, and each member passes it on in its own reports.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::model::entry::Membership;
use crate::base::model::ids::{LogIndex, MemberId};
use crate::consensus::raft::{Raft, Role};

/// Maximum number of removals that are remembered, so that reports stay small. The oldest are dropped.
pub const REMOVALS_MAX: usize = 64;

/// Knowledge of one member about requested removals.
#[derive(Clone, Debug, Default)]
pub(super) struct Removals {
    /// Log index of the entry that removes each member.
    pub(super) requested: BTreeMap<MemberId, LogIndex>,
    /// Member that this leader has chosen to forget at its last tick.
    pub(super) forgetting: Option<MemberId>,
    /// Whether `requested` has grown since this member has reported it as the leader.
    has_news: bool,
    /// Log index and members of the membership that was noted last.
    noted: (LogIndex, BTreeSet<MemberId>),
}

impl Removals {
    /// Notes the current membership. Returns whether this member leads, and has removals to report.
    pub(super) fn note_membership(&mut self, raft: &Raft) -> bool {
        let (index, is_leader) = (raft.membership_index(), raft.role() == Role::Leader);
        if self.noted.0 != index {
            let (_, mut gone) = std::mem::replace(&mut self.noted, (index, staying(raft.membership())));
            gone.retain(|member| !self.noted.1.contains(member) && self.forgetting != Some(*member));
            if is_leader {
                self.add(gone.into_iter().map(|member| (member, index)));
            }
        }
        is_leader && std::mem::take(&mut self.has_news)
    }

    pub(super) fn add(&mut self, removals: impl IntoIterator<Item = (MemberId, LogIndex)>) {
        for (member, index) in removals {
            if self.requested.get(&member).is_none_or(|known| *known < index) {
                self.requested.insert(member, index);
                self.has_news = true;
            }
            if self.requested.len() > REMOVALS_MAX
                && let Some((&oldest, _)) = self.requested.iter().min_by_key(|(_, index)| **index)
            {
                self.requested.remove(&oldest);
            }
        }
    }

    /// Drops the removals whose entries a later leader has overwritten.
    pub(super) fn drop_overwritten(&mut self, raft: &Raft) {
        let Membership { voters, learners, .. } = raft.applied_membership();
        self.requested.retain(|member, index| {
            raft.applied().index < *index || !(voters.contains(member) || learners.contains(member))
        });
    }
}

/// Returns the members without those that a joint membership is about to remove.
fn staying(membership: &Membership) -> BTreeSet<MemberId> {
    &membership.voters | &membership.learners
}
