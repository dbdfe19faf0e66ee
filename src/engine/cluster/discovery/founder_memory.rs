//! While a cluster is being formed, each initial member repeatedly probes the others. This file keeps what it
//! has learned about them from one round of probes to the next.

use std::time::{Duration, Instant};

use crate::base::collections::SmallMap;
use crate::base::model::ids::{ClusterId, MemberId};
use crate::consensus::raft::is_initial_member;
use crate::engine::cluster::join_protocol::Addresses;
use crate::lineage::{Reply, Response, Target};

/// For this long after a member was last seen, a failed connection does not prove that it is down, because it
/// may be restarting.
const RESTART_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum number of addresses that are remembered for one member from what other members report.
const LEARNED_ADDRESSES_MAX: usize = 8;

/// When the other initial members were last seen and where they listen, remembered while a cluster is being
/// formed.
#[derive(Default)]
pub(in crate::engine::cluster) struct InitialMemberMemory {
    /// When each initial member was last seen running.
    seen_at: SmallMap<MemberId, Instant>,
    /// Current addresses of initial members, as other members report them.
    learned_addresses: Addresses,
}

impl InitialMemberMemory {
    /// Records what `reply` reveals about the cluster's initial members: who is running, and at which
    /// addresses.
    ///
    /// If the probe could not reach a member that was seen earlier, that member may only be restarting or
    /// suspended. The response is then changed to [`Response::Silent`], so that the member is not taken to be
    /// down.
    pub(in crate::engine::cluster) fn review(&mut self, cluster: ClusterId, reply: &mut Reply, now: Instant) {
        let Some(founder) = reply.target().and_then(|target| target.founder) else { return };
        let seen_at = self.seen_at.get(&founder).copied();
        match &reply.response {
            Response::Member(peer) if peer.data.cluster == cluster => {
                self.seen_at.insert(peer.member, now);
                for (&member, known) in peer.members.iter().filter(|(member, _)| is_initial_member(**member))
                {
                    let addresses = known.addresses.iter().take(LEARNED_ADDRESSES_MAX).cloned().collect();
                    self.learned_addresses.insert(member, addresses);
                }
            }
            Response::Member(_) | Response::Silent => {
                self.seen_at.insert(founder, now);
            }
            // The member was running earlier, and may be suspended: connections to a suspended process time
            // out once its listen backlog is full.
            Response::TimedOut if seen_at.is_some() => reply.response = Response::Silent,
            Response::Absent if seen_at.is_some_and(|seen_at| now < seen_at + RESTART_TIMEOUT) => {
                reply.response = Response::Silent;
            }
            Response::Absent | Response::TimedOut | Response::NotAsked => {}
        }
    }

    /// For each initial member in `targets`, adds the addresses that other members have reported for it,
    /// because it may have moved.
    pub(super) fn add_targets(&self, targets: &mut Vec<Target>) {
        for (&member, addresses) in self.learned_addresses.iter() {
            let founder = Some(member);
            if targets.iter().all(|target| target.founder != founder) {
                continue;
            }
            for address in addresses {
                if !targets.iter().any(|target| target.founder == founder && target.address == *address) {
                    targets.push(Target { founder, ..Target::at(address) });
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::clock::Clock;
    use crate::lineage::ReplySource;

    #[test]
    fn a_member_that_was_seen_may_be_restarting_or_suspended() {
        let mut memory = InitialMemberMemory::default();
        let start = Clock::instant();
        let mut review = |response, seconds| {
            let target = Target { founder: Some(MemberId::new(2)), ..Target::default() };
            let mut reply = Reply { source: ReplySource::Asked(target), response };
            memory.review(ClusterId::new(1), &mut reply, start + Duration::from_secs(seconds));
            reply.response
        };
        assert!(matches!(review(Response::TimedOut, 0), Response::TimedOut), "its machine may be off");
        review(Response::Silent, 1);
        assert!(matches!(review(Response::Absent, 10), Response::Silent));
        assert!(matches!(review(Response::Absent, 12), Response::Absent));
        assert!(matches!(review(Response::TimedOut, 60), Response::Silent));
    }
}
