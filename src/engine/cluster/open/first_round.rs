//! The first check of a starting member: it compares its data with other servers before it listens, and
//! before it writes to its directory.

use std::time::Duration;

use crate::base::collections::SmallMap;
use crate::base::model::entry::LogPosition;
use crate::base::model::ids::MemberId;
use crate::consensus::raft::InitialMemberReply;
use crate::engine::clock::Clock;
use crate::engine::cluster::asker::Asker;
use crate::engine::cluster::discovery::{InitialMemberMemory, Prober};
use crate::engine::cluster::standing::Standing;
use crate::engine::cluster::wait::receive;
use crate::lineage::{Decision, OwnState, Reply, Target, decide, founder_replies};
use crate::state::replica::Replica;

/// How long a starting member waits for its first probes. The wait is short because the cluster may need this
/// member's vote. Slower servers are probed again once the member runs.
const REPLIES_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of the probes that a member sends before it listens: what an initial member with an empty
/// directory learned about the other initial members. For any other member, the result is empty.
#[derive(Default)]
pub(super) struct FirstRound {
    pub(super) founders: InitialMemberMemory,
    pub(super) founder_replies: SmallMap<MemberId, InitialMemberReply>,
}

impl FirstRound {
    /// Probes the members listed in the config and in the stored membership, and the servers at
    /// `further_addresses`. Returns what this member should do next, and what it learned about the other
    /// initial members.
    pub(super) async fn run(
        replica: &Replica,
        standing: &mut Standing,
        asker: Asker,
        further_addresses: &[String],
    ) -> (Decision, Self) {
        let prober = Prober::new(asker);
        let own = standing.own_state(replica, |_| false);
        let member = own.profile.member;

        let mut targets = standing.config.targets(member, replica.raft().membership());
        Target::add_all(&mut targets, further_addresses);
        if !own.is_bootstrapping
            && let Some(stored) = own.profile.members.get(&member)
        {
            // Probe our own stored address too. We are not listening yet, so if this member responds there,
            // our directory is a copy of a running member's.
            Target::add_all(&mut targets, &stored.addresses);
        }
        let mut replies = ask(&prober, &own, targets.clone()).await;

        let mut round = Self::default();
        if own.is_bootstrapping {
            for reply in &mut replies {
                round.founders.review(own.profile.data.cluster, reply, Clock::instant());
            }
            round.founder_replies = founder_replies(&own.profile, &standing.config, &replies);
        } else {
            // If our directory is a copy, the original member may have moved since. So also probe the
            // addresses at which peers say that this member is running.
            let asked = targets.len();
            for peer in replies.iter().filter_map(Reply::profile) {
                if peer.data.cluster == own.profile.data.cluster
                    && let Some(addresses) = peer.running_members().get(&member)
                {
                    Target::add_all(&mut targets, addresses);
                }
            }
            replies.extend(ask(&prober, &own, targets.split_off(asked)).await);
        }

        for reply in &replies {
            standing.phases.note_reply(&own.profile, reply);
        }
        let own = standing.own_state(replica, |_| false);
        (decide(&own, &standing.config, &replies), round)
    }

    /// Whether an initial member has responded that the cluster has started.
    pub(super) fn has_found_running_cluster(&self) -> bool {
        self.founder_replies.values().any(|reply| match reply {
            InitialMemberReply::Position(position) => *position != LogPosition::default(),
            _ => false,
        })
    }
}

/// Probes `targets`. Usually returns only the probes that finish within [`REPLIES_TIMEOUT`].
async fn ask(prober: &Prober, own: &OwnState, targets: Vec<Target>) -> Vec<Reply> {
    let receiver = prober.ask(own.clone(), targets);
    let deadline = Clock::deadline(REPLIES_TIMEOUT);
    let mut replies = Vec::new();
    while let Some(reply) = receive(&receiver, Clock::until(deadline)).await {
        replies.push(reply);
    }

    // If the start depends on whether some cluster has a leader, wait for the slow probes too.
    let has_conflict =
        replies.iter().filter_map(Reply::profile).any(|peer| peer.conflict_for(&own.profile.data).is_some());
    if own.is_unused_restore || (has_conflict && !own.is_bootstrapping) {
        while let Some(reply) = receive(&receiver, Duration::MAX).await {
            replies.push(reply);
        }
    }
    replies
}
