//! [`Profile`]: what a member tells the others about itself. Its encoding is part of the protocol between
//! members.

use serde::{Deserialize, Serialize};

use super::conflict::{Conflict, DataSummary};
use super::phase::{Phase, RunningTime};
use super::probe::JoinConfig;
use crate::base::collections::SmallMap;
use crate::base::model::ids::{BootId, ClusterId, MemberId};
use crate::base::model::lineage::Lineage;
use crate::consensus::raft::BootstrapResponse;
use crate::state::replica::Replica;

/// What a member tells the others about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Profile {
    /// The member's id within the cluster that its data belongs to.
    pub member: MemberId,
    /// Distinguishes this process from other processes that run, or have run, as the same member.
    pub boot: BootId,
    /// The member's configured name.
    pub name: String,
    /// The addresses at which the member listens for peers. Empty until it has started to listen.
    pub addresses: Vec<String>,
    /// The cluster id and member id that follow from the member's option `peers`. They differ from the ids
    /// in its data directory if the member has run alone, has joined later, or was restored or recovered.
    pub configured: Option<(ClusterId, MemberId)>,
    /// True if the member's options describe a different cluster than the one that its data belongs to, and
    /// both clusters could run at the same time.
    pub is_outside_options: bool,
    /// Whether the member has data and a leader.
    pub phase: Phase,
    /// How long the process had run when it made this profile.
    pub running_time: RunningTime,
    /// A summary of the member's data, to detect conflicts.
    pub data: DataSummary,
    /// True if the sender or the receiver of this profile has found, with
    /// [`log_proves_divergence`](super::log_proves_divergence), that their logs have diverged.
    pub has_log_diverged: bool,
    /// Always `None`. It keeps the encoding of the later fields.
    pub successor: Option<Lineage>,
    /// True if the member has confirmed that it has the receiver's cluster token. The receiver fills this in,
    /// and only while it looks for a cluster to join.
    #[serde(skip)]
    pub has_same_token: bool,
    /// The member's response when an initial member with an empty directory requests its log position. `None`
    /// if the member takes no part in Raft.
    pub bootstrap: Option<BootstrapResponse>,
    /// Whether any member was added, removed, promoted or demoted since the cluster was formed.
    pub has_membership_changed: bool,
    /// The members of the sender's cluster, including the sender. In a [`Greeting`](super::Greeting), only
    /// the sender and the receiver are listed.
    pub members: SmallMap<MemberId, KnownMember>,
}

/// What one member knows about another.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownMember {
    /// The member's name. Empty if the member was added, but has not started yet.
    pub name: String,
    /// The addresses that the member has published for its peers.
    pub addresses: Vec<String>,
    /// Whether the member is a voter.
    pub is_voter: bool,
    /// Whether the sender of the profile is connected to this member.
    pub is_connected: bool,
    /// Whether the member is known to have ever taken part in the cluster.
    pub was_seen: bool,
    /// The id of the member's most recent start that the applied log entries record, or from which the
    /// sender has received entries, a vote or an acknowledgement.
    pub boot: BootId,
}

impl Profile {
    /// Builds the profile of the local member from its `replica`. The caller fills in `addresses` and
    /// `running_time`.
    #[must_use]
    pub fn of(
        replica: &Replica,
        config: &JoinConfig,
        phase: Phase,
        is_connected: impl Fn(MemberId) -> bool,
    ) -> Self {
        let raft = replica.raft();
        let membership = raft.membership();
        let mut members = SmallMap::new();
        for (&member, contact) in &membership.contacts {
            let known = KnownMember {
                name: contact.name.clone(),
                addresses: contact.peer_addresses.clone(),
                is_voter: membership.is_voter(member),
                is_connected: is_connected(member),
                was_seen: replica.has_seen(member),
                boot: replica.newest_boot_of(member),
            };
            members.insert(member, known);
        }

        Self {
            member: raft.id(),
            boot: raft.boot(),
            name: config.name.clone(),
            addresses: Vec::new(),
            configured: config.peers.as_ref().map(|(own, _)| (own.cluster, own.member)),
            is_outside_options: config.describes_other_cluster(replica.identity(), membership),
            phase,
            running_time: RunningTime::default(),
            data: DataSummary::of(replica),
            has_log_diverged: false,
            successor: None,
            has_same_token: false,
            bootstrap: if raft.is_stopped() { None } else { Some(raft.bootstrap_response()) },
            has_membership_changed: membership.was_changed,
            members,
        }
    }

    /// Returns how the local data `own` conflicts with the data in this profile, seen from the local member.
    /// Returns `None` if no conflict is known.
    #[must_use]
    pub fn conflict_for(&self, own: &DataSummary) -> Option<Conflict> {
        match own.conflict_with(&self.data) {
            None if self.has_log_diverged => Some(Conflict::Diverged),
            conflict => conflict,
        }
    }

    /// Whether the member listens for peers yet. A starting member probes its peers before it listens or
    /// writes anything to its directory.
    #[must_use]
    pub fn is_listening(&self) -> bool {
        !self.addresses.is_empty()
    }

    /// Whether the member has data and has not stopped. Only such a member can compete with another one for
    /// clients.
    #[must_use]
    pub fn runs_with_data(&self) -> bool {
        !matches!(self.phase, Phase::Empty | Phase::Stopped)
    }

    /// Whether the member ran as a standalone store, was then configured for a cluster, and has not become
    /// part of that cluster. Always false for a restored member, because the operator chose its data on
    /// purpose.
    #[must_use]
    pub fn is_unjoined_standalone(&self) -> bool {
        self.is_outside_options && !self.data.lineage.has_ancestors()
    }

    /// Returns the addresses of this member, and of the peers that it is connected to.
    #[must_use]
    pub fn running_members(&self) -> SmallMap<MemberId, Vec<String>> {
        let connected = self.members.iter().filter(|(_, known)| known.is_connected);
        let mut running: SmallMap<_, _> =
            connected.map(|(member, known)| (*member, known.addresses.clone())).collect();
        if self.is_listening() {
            // Prefer the addresses at which the member really listens. If it has moved, the membership may
            // still list the old ones.
            running.insert(self.member, self.addresses.clone());
        }
        running
    }
}
