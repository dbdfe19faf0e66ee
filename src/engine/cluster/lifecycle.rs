//! [`Lifecycle`]: whether this member takes part in its cluster, and how it describes itself to others.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::config::ClusterConfig;
use crate::base::collections::SmallMap;
use crate::base::model::ids::{BootId, MemberId};
use crate::consensus::wal::{Disk, WalError};
use crate::engine::offline::timeline::restored_index;
use crate::lineage::{
    JoinConfig, OwnState, Phase, PhaseTracker, Profile, StopKind, StopReason, WaitReason, stop_file,
};
use crate::state::replica::Replica;

/// Whether this member is starting, waiting, serving or stopped, and why. Together with the replica, this is
/// the source of the [`Profile`] with which the member describes itself to other servers.
pub(super) struct Lifecycle {
    pub(super) config: JoinConfig,
    pub(super) token: String,
    pub(super) phases: PhaseTracker,
    /// Where other members reach this member. Empty until it listens.
    pub(super) addresses: Vec<String>,
    /// True while this member is rejoining, after the cluster removed it during its absence.
    pub(super) is_rejoining: bool,
    pub(super) waiting: Option<WaitReason>,
    /// During the bootstrap check, why the last probe of each initial member has failed.
    pub(super) probe_errors: SmallMap<MemberId, String>,
    /// The members whose committed log entries contradict this member's. They are reported as a problem.
    pub(super) diverged_members: BTreeSet<MemberId>,
    /// See [`OwnState::is_founding`].
    pub(super) is_founding: bool,
    has_stopped: bool,
    stored_boot: Option<BootId>,
    is_unused_restore: bool,
    /// True if the membership is managed automatically (the option `voters`). A removed member then rejoins
    /// at its next start, so the removal is not stored on disk as a reason to stay stopped.
    rejoins_after_removal: bool,
    pub(super) disk: Arc<dyn Disk>,
}

impl Lifecycle {
    pub(super) fn new(
        disk: Arc<dyn Disk>,
        config: JoinConfig,
        cluster: &ClusterConfig,
        stored_boot: Option<BootId>,
        is_unused_restore: bool,
    ) -> Self {
        Self {
            config,
            token: cluster.token.clone(),
            phases: PhaseTracker::new(&cluster.raft()),
            addresses: Vec::new(),
            is_rejoining: false,
            waiting: None,
            probe_errors: SmallMap::new(),
            diverged_members: BTreeSet::new(),
            is_founding: false,
            has_stopped: false,
            stored_boot,
            is_unused_restore,
            rejoins_after_removal: cluster.voters.is_some(),
            disk,
        }
    }

    pub(super) fn has_stopped(&self) -> bool {
        self.has_stopped
    }

    /// Whether this is the first start of a restored, recovered or new directory, and a peer may still refuse it.
    /// The member must not begin a term yet, because the directory would then count as used at the next
    /// start.
    pub(super) fn may_be_refused(&self) -> bool {
        self.is_founding || self.is_unused_restore && self.phases.is_starting()
    }

    /// Marks this member as stopped. A reason that should also prevent the next start is fsynced before this
    /// returns.
    pub(super) fn stop(&mut self, reason: &StopReason) -> Result<(), WalError> {
        self.has_stopped = true;
        self.is_rejoining = false;
        self.waiting = None;
        if reason.kind() == StopKind::Removed && self.rejoins_after_removal {
            return Ok(());
        }
        stop_file::write(&*self.disk, reason)
    }

    /// Returns the description of this member and its data that is sent to other servers.
    pub(super) fn profile(&self, replica: &Replica, is_connected: impl Fn(MemberId) -> bool) -> Profile {
        let has_stopped = self.has_stopped() || replica.failure().is_some();
        let phase = if has_stopped { Phase::Stopped } else { self.phases.phase(replica) };
        Profile {
            addresses: self.addresses.clone(),
            running_time: self.phases.running_time(),
            ..Profile::of(replica, &self.config, phase, is_connected)
        }
    }

    /// Returns the facts about this member from which [`decide`](crate::lineage::decide) determines whether
    /// it should serve, wait, rejoin or stop.
    pub(super) fn own_state(&self, replica: &Replica, profile: Profile) -> OwnState {
        let changed_at = replica.state().tree().time();
        OwnState {
            restored_index: restored_index(profile.data.index, changed_at, changed_at),
            profile,
            token: self.token.clone(),
            is_unused_restore: self.is_unused_restore,
            stored_boot: self.stored_boot,
            // An initial member with an empty log is bootstrapping until the other initial members' responses
            // have shown whether it may take part. This becomes false as soon as Raft has decided, even
            // before the outcome is on disk, so that late responses are ignored.
            is_bootstrapping: !replica.raft().bootstrap_peers().is_empty(),
            is_rejoining: self.is_rejoining,
            is_founding: self.is_founding,
            is_leader_overdue: self.phases.is_leader_overdue(),
            is_leader_reported: self.phases.is_leader_reported(),
            first_sightings: self.phases.first_sightings(),
        }
    }
}
