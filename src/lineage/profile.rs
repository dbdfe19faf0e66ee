//! [`Profile`]: what a member tells the others about itself. Its encoding is part of the protocol between members.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::conflict::{Conflict, DataSummary};
use super::phase::{Phase, RunningTime};
use super::targets::JoinConfig;
use crate::base::model::ids::{BootId, ClusterId, MemberId};
use crate::base::model::lineage::Lineage;
use crate::consensus::raft::InitialMemberReply;
use crate::state::replica::Replica;

/// What a member tells the others about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Profile {
    /// Its id in the cluster of `data`.
    pub member: MemberId,
    /// Tells this process from other processes of the same member.
    pub boot: BootId,
    /// Its name in the settings.
    pub name: String,
    /// Where it listens for other members. Empty until it listens.
    pub addresses: Vec<String>,
    /// The identity that its setting `peers` describes. The directory has another one if the member has run alone, has
    /// joined, or was restored or recovered.
    pub configured: Option<(ClusterId, MemberId)>,
    /// Whether its settings describe another cluster than its own, which could run beside it.
    pub is_outside_settings: bool,
    /// Whether it serves.
    pub phase: Phase,
    /// How long the process had run when it made this profile.
    pub running_time: RunningTime,
    /// Its data.
    pub data: DataSummary,
    /// Whether the sender or the receiver of this profile has found a fork by [`disputes_log`](super::disputes_log).
    pub is_log_disputed: bool,
    /// The lineage that the member has stopped for. Its peers then stop as well, even if they cannot reach that cluster.
    pub successor: Option<Lineage>,
    /// Its reply to an initial member with an empty directory. `None` if it takes no part in Raft.
    pub bootstrap: Option<InitialMemberReply>,
    /// Whether members were added, removed, promoted or demoted since its cluster began.
    pub has_membership_changed: bool,
    /// The members of its cluster, including itself. A greeting lists only its sender and its receiver.
    pub members: BTreeMap<MemberId, KnownMember>,
}

/// What one member knows about another.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownMember {
    /// Empty if it was added, but has not started yet.
    pub name: String,
    /// The addresses that it has published for other members.
    pub addresses: Vec<String>,
    /// Whether it votes.
    pub is_voter: bool,
    /// Whether the two members are connected.
    pub is_connected: bool,
    /// Whether it has ever taken part.
    pub was_seen: bool,
    /// The newest of its boots that the applied entries record.
    pub boot: BootId,
}

impl Profile {
    /// Describes the member that has `replica`. The caller adds `addresses`, `running_time` and `successor`.
    #[must_use]
    pub fn of(
        replica: &Replica,
        config: &JoinConfig,
        phase: Phase,
        is_connected: impl Fn(MemberId) -> bool,
    ) -> Self {
        let raft = replica.raft();
        let membership = raft.membership();
        let mut members = BTreeMap::new();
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
            is_outside_settings: config.describes_other_cluster(replica.identity(), membership),
            phase,
            running_time: RunningTime::default(),
            data: DataSummary::of(replica),
            is_log_disputed: false,
            successor: None,
            bootstrap: if raft.is_stopped() { None } else { Some(raft.bootstrap_reply()) },
            has_membership_changed: membership.was_changed,
            members,
        }
    }

    /// Returns the conflict that a member with the data `own` has with the sender of this profile.
    #[must_use]
    pub fn conflict_for(&self, own: &DataSummary) -> Option<Conflict> {
        match own.conflict_with(&self.data) {
            None if self.is_log_disputed => Some(Conflict::Forked),
            conflict => conflict,
        }
    }

    /// False for the first questions of a start, which come before anything is written to the directory.
    #[must_use]
    pub fn is_listening(&self) -> bool {
        !self.addresses.is_empty()
    }

    /// Whether the member runs and has data. Only such a member can be in the way of another one.
    #[must_use]
    pub fn runs_with_data(&self) -> bool {
        !matches!(self.phase, Phase::Empty | Phase::Stopped)
    }

    /// Whether the member has data, but runs a version before 0.4.
    #[must_use]
    pub fn is_older_version(&self) -> bool {
        self.runs_with_data() && !self.data.lineage.is_known()
    }

    /// Whether the member ran by itself before it got settings for a cluster, and has not become that cluster. A restored
    /// member is no stray, because the operator has chosen its data.
    #[must_use]
    pub fn is_stray(&self) -> bool {
        self.is_outside_settings && !self.data.lineage.has_ancestors()
    }

    /// Returns the addresses of this member, and of those that it is connected to.
    #[must_use]
    pub fn running_members(&self) -> BTreeMap<MemberId, Vec<String>> {
        let connected = self.members.iter().filter(|(_, known)| known.is_connected);
        let mut running: BTreeMap<_, _> =
            connected.map(|(member, known)| (*member, known.addresses.clone())).collect();
        if self.is_listening() {
            // The membership may still have the addresses from before a move.
            running.insert(self.member, self.addresses.clone());
        }
        running
    }
}
