//! Naive model of [`AppliedProposals`](spinney::internals::dedup::AppliedProposals): it remembers all applied
//! proposals.

use std::collections::{BTreeMap, BTreeSet};

use spinney::MemberId;
use spinney::internals::entry::{Entry, Payload};
use spinney::internals::replica::Replica;

/// Applied proposals of each member.
#[derive(Debug, Default)]
pub(crate) struct DedupModel {
    /// Members of the newest membership, with the applied numbers of each boot.
    members: BTreeMap<MemberId, BTreeMap<u64, BTreeSet<u64>>>,
}

impl DedupModel {
    /// Begins with the proposals that a member has applied.
    pub(crate) fn starting_at(replica: &Replica) -> Self {
        let proposals = replica.applied_proposals();
        let mut model = Self::default();
        for member in replica.applied_membership().members() {
            let boot = proposals.newest_boot(member);
            let applied = (1..=proposals.applied(member, boot)).collect();
            model.members.insert(member, [(boot.get(), applied)].into());
        }
        model
    }

    /// Returns the command of `entry` if it is to run.
    pub(crate) fn admit<'a>(&mut self, entry: &'a Entry) -> Option<&'a [u8]> {
        match &entry.payload {
            Payload::Noop => None,
            Payload::Membership(membership) => {
                self.members.retain(|member, _| membership.contains(*member));
                for member in membership.members() {
                    self.members.entry(member).or_default();
                }
                None
            }
            Payload::Command(bytes) => {
                let Some(proposal_id) = entry.proposal_id else { return Some(bytes) };
                let boots = self.members.get_mut(&proposal_id.member)?;
                let newest = boots.keys().last().copied().unwrap_or(0);
                if proposal_id.boot.get() < newest {
                    return None;
                }
                let applied = boots.get(&proposal_id.boot.get()).map_or(0, BTreeSet::len) as u64;
                let is_next = proposal_id.sequence == applied + 1;
                if is_next {
                    boots.entry(proposal_id.boot.get()).or_default().insert(proposal_id.sequence);
                }
                is_next.then_some(&**bytes)
            }
        }
    }
}
