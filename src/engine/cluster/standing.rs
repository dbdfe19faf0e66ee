//! [`Standing`]: whether this member takes part in its cluster, and how it describes itself to others.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::config::ClusterConfig;
use crate::base::model::ids::{BootId, MemberId};
use crate::consensus::wal::{Disk, WalError};
use crate::engine::offline::restored_index::restored_index;
use crate::lineage::{
    JoinConfig, OwnState, Phase, PhaseTracker, Profile, StopKind, StopReason, WaitReason, stop_file,
};
use crate::state::replica::Replica;

/// What a member knows about its own place in the cluster, besides what its replica contains.
pub(super) struct Standing {
    pub(super) config: JoinConfig,
    pub(super) phases: PhaseTracker,
    /// Where other members reach this one. Empty until it listens.
    pub(super) addresses: Vec<String>,
    /// Whether the cluster has removed this member, which now joins it again.
    pub(super) is_forgotten: bool,
    pub(super) waiting: Option<WaitReason>,
    /// Members whose logs have forked from this one's.
    pub(super) forked_members: BTreeSet<MemberId>,
    stopped: Option<StopReason>,
    stored_boot: Option<BootId>,
    /// With the setting `voters`, a removed member joins again at its next start.
    rejoins_after_removal: bool,
    disk: Arc<dyn Disk>,
}

impl Standing {
    pub(super) fn new(
        disk: Arc<dyn Disk>,
        config: JoinConfig,
        cluster: &ClusterConfig,
        stored_boot: Option<BootId>,
    ) -> Self {
        Self {
            config,
            phases: PhaseTracker::new(&cluster.raft()),
            addresses: Vec::new(),
            is_forgotten: false,
            waiting: None,
            forked_members: BTreeSet::new(),
            stopped: None,
            stored_boot,
            rejoins_after_removal: cluster.voters.is_some(),
            disk,
        }
    }

    pub(super) fn has_stopped(&self) -> bool {
        self.stopped.is_some()
    }

    /// Records that this member stops. The reason is durable when this returns, unless the disk fails.
    pub(super) fn stop(&mut self, reason: &StopReason) -> Result<(), WalError> {
        self.stopped = Some(reason.clone());
        self.is_forgotten = false;
        self.waiting = None;
        if reason.kind() == StopKind::Removed && self.rejoins_after_removal {
            return Ok(());
        }
        stop_file::write(&*self.disk, reason)
    }

    pub(super) fn profile(&self, replica: &Replica, is_connected: impl Fn(MemberId) -> bool) -> Profile {
        let has_stopped = self.has_stopped() || replica.failure().is_some();
        let phase = if has_stopped { Phase::Stopped } else { self.phases.phase(replica) };
        Profile {
            addresses: self.addresses.clone(),
            running_time: self.phases.running_time(),
            successor: self.stopped.as_ref().and_then(StopReason::successor).cloned(),
            ..Profile::of(replica, &self.config, phase, is_connected)
        }
    }

    pub(super) fn own_state(&self, replica: &Replica, is_connected: impl Fn(MemberId) -> bool) -> OwnState {
        let profile = self.profile(replica, is_connected);
        let changed_at = replica.state().tree().time();
        OwnState {
            restored_index: restored_index(profile.data.index, changed_at, changed_at),
            profile,
            stored_boot: self.stored_boot,
            // Once the check has ended, late replies no longer count, even while its result is not durable yet.
            is_bootstrapping: !replica.raft().bootstrap_peers().is_empty(),
            is_forgotten: self.is_forgotten,
            is_leader_overdue: self.phases.is_leader_overdue(),
            rival_claims: self.phases.rival_claims(),
        }
    }
}
