//! The questions that a member asks before it listens and before it writes to its directory.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::model::entry::LogPosition;
use crate::base::model::ids::MemberId;
use crate::consensus::raft::InitialMemberReply;
use crate::engine::clock::Clock;
use crate::engine::cluster::config::ClusterConfig;
use crate::engine::cluster::discovery::{FounderMemory, Prober};
use crate::engine::cluster::standing::Standing;
use crate::error::Error;
use crate::lineage::{Decision, OwnState, Reply, Target, decide, founder_replies};
use crate::state::replica::Replica;

/// Maximum wait for the replies. It is short, because the cluster may need this member's vote. Slower members are asked
/// again after the start.
const REPLIES_TIMEOUT: Duration = Duration::from_secs(1);

/// What an initial member with an empty directory has learned before its start. Empty for any other member.
#[derive(Default)]
pub(super) struct FirstRound {
    pub(super) founders: FounderMemory,
    pub(super) founder_replies: BTreeMap<MemberId, InitialMemberReply>,
}

impl FirstRound {
    /// Asks the configured and the stored members, and those at `further_addresses`.
    pub(super) fn run(
        replica: &Replica,
        standing: &Standing,
        cluster: &ClusterConfig,
        further_addresses: &[String],
    ) -> Result<(Decision, Self), Error> {
        let prober = Prober::new(cluster.net_secret()?, &cluster.net());
        let own = standing.own_state(replica, |_| false);
        let member = own.profile.member;

        let mut targets = standing.config.targets(member, replica.raft().membership());
        Target::add_all(&mut targets, further_addresses);
        if !own.is_bootstrapping
            && let Some(stored) = own.profile.members.get(&member)
        {
            // If a process answers at this member's own address, the directory is a copy.
            Target::add_all(&mut targets, &stored.addresses);
        }
        let mut replies = ask(&prober, &own, targets.clone());

        let mut round = Self::default();
        if own.is_bootstrapping {
            for reply in &mut replies {
                round.founders.review(own.profile.data.cluster, reply, Clock::instant());
            }
            round.founder_replies = founder_replies(&own.profile, &standing.config, &replies);
        } else {
            // The original may have moved since the copy was made.
            let asked = targets.len();
            for peer in replies.iter().filter_map(Reply::profile) {
                if peer.data.cluster == own.profile.data.cluster
                    && let Some(addresses) = peer.running_members().get(&member)
                {
                    Target::add_all(&mut targets, addresses);
                }
            }
            replies.extend(ask(&prober, &own, targets.split_off(asked)));
        }
        Ok((decide(&own, &standing.config, &replies), round))
    }

    /// Whether an initial member has replied that the cluster has started.
    pub(super) fn has_found_running_cluster(&self) -> bool {
        self.founder_replies.values().any(|reply| match reply {
            InitialMemberReply::Position(position) => *position != LogPosition::default(),
            _ => false,
        })
    }
}

/// Returns the replies that arrive in time.
fn ask(prober: &Prober, own: &OwnState, targets: Vec<Target>) -> Vec<Reply> {
    let replies = prober.ask(own.clone(), targets);
    let deadline = Clock::deadline(REPLIES_TIMEOUT);
    std::iter::from_fn(|| replies.recv_timeout(Clock::until(deadline)).ok()).collect()
}
