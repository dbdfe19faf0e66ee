//! Takes the place of `src/engine/cluster/standing.rs`.

use spinney::internals::BootId;
use spinney::internals::lineage::{
    JoinConfig, OwnState, Phase, PhaseTracker, Profile, StopKind, StopReason, WaitReason, stop_file,
};
use spinney::internals::replica::Replica;
use spinney::{Index, MemberId};

use crate::operators::start::raft_config;
use crate::operators::world::Directory;

/// What a member knows about its own place in the cluster.
pub(in crate::operators) struct Standing {
    pub(crate) config: JoinConfig,
    pub(crate) phases: PhaseTracker,
    pub(crate) stopped: Option<StopReason>,
    pub(crate) waiting: Option<WaitReason>,
    pub(super) addresses: Vec<String>,
    pub(super) is_forgotten: bool,
    pub(super) rejoins: bool,
    stored_boot: Option<BootId>,
    is_unused_restore: bool,
}

impl Standing {
    pub(crate) fn new(
        config: JoinConfig,
        stored_boot: Option<BootId>,
        is_unused_restore: bool,
        rejoins: bool,
    ) -> Self {
        let phases = PhaseTracker::new(&raft_config());
        Self {
            config,
            phases,
            stopped: None,
            waiting: None,
            addresses: Vec::new(),
            is_forgotten: false,
            rejoins,
            stored_boot,
            is_unused_restore,
        }
    }

    pub(crate) fn finish_starting(&mut self, directory: &mut Directory) {
        if self.phases.is_starting() && self.stopped.is_none() {
            directory.is_unused = false;
        }
        self.phases.finish_starting();
    }

    pub(crate) fn stop(&mut self, reason: &StopReason, directory: &mut Directory) {
        self.stopped = Some(reason.clone());
        self.is_forgotten = false;
        stop_file::write(&directory.disk, reason).unwrap();
        let is_refused = reason.to_string().contains("its former cluster still runs");
        let is_lasting = matches!(
            reason.kind(),
            StopKind::Removed | StopKind::LostData | StopKind::Superseded | StopKind::Forked
        );
        if is_refused || is_lasting {
            directory.final_stop = Some(reason.kind());
        }
    }

    pub(crate) fn own_state(&self, replica: &Replica, is_connected: impl Fn(MemberId) -> bool) -> OwnState {
        let phase = if self.stopped.is_some() { Phase::Stopped } else { self.phases.phase(replica) };
        OwnState {
            profile: Profile {
                addresses: self.addresses.clone(),
                running_time: self.phases.running_time(),
                ..Profile::of(replica, &self.config, phase, is_connected)
            },
            token: String::new(),
            is_unused_restore: self.is_unused_restore,
            stored_boot: self.stored_boot,
            is_bootstrapping: !replica.raft().bootstrap_peers().is_empty(),
            is_forgotten: self.is_forgotten,
            is_leader_overdue: self.phases.is_leader_overdue(),
            is_leader_reported: self.phases.is_leader_reported(),
            rival_claims: self.phases.rival_claims(),
            // The model has no data that an earlier version has restored.
            restored_index: Index::new(u64::MAX),
        }
    }
}
