//! Lets a member that was removed from the cluster continue under a new member id, with the data that it has
//! applied.
//!
//! ```text
//!   close the log ─► write a snapshot ─► replace the log by one of the new member ─► remove older snapshots
//!                                          └ atomic
//! ```
//! This is safe because applied entries are committed: the new member is like any other that has received a
//! snapshot. It inherits neither the old member's vote nor its unapplied entries. The tree stays in place, so
//! readers and watchers are not interrupted.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use super::clock::LogClock;
use super::lag_file::LagFile;
use super::snapshots::Snapshots;
use super::waiting_callers::WaitingCallers;
use super::{Outputs, Replica};
use crate::base::model::entry::{EntryId, HardState};
use crate::base::model::ids::MemberId;
use crate::consensus::raft::{InitialState, Raft};
use crate::consensus::wal::{self, Identity, Recovery, SnapshotKind, WalConfig, WalError};

impl Replica {
    /// Whether [`Replica::rejoin`] may be called: the replica has stopped, its log has not failed, and no
    /// sync or background job is using its files.
    #[must_use]
    pub fn can_rejoin(&self) -> bool {
        self.raft.is_stopped() && self.failure.is_none() && !self.is_syncing() && self.snapshots.is_idle()
    }

    /// Restarts this stopped replica under the new id `member`, and keeps its data. The cluster must already
    /// have added that id. `seed` must be random. A disk error is reported as
    /// [`ReplicaOutput::Failed`](super::ReplicaOutput::Failed).
    ///
    /// # Panics
    ///
    /// Panics if [`Replica::can_rejoin`] is false.
    pub fn rejoin(&mut self, member: MemberId, seed: u64, outputs: &mut dyn Outputs) {
        assert!(self.can_rejoin(), "the former member is still at work");
        if let Err(error) = self.replace_member(member, seed) {
            // The Raft core has already stopped, so it does not need to hear of the failure.
            let _ = self.fail(error, outputs);
        }
    }

    fn replace_member(&mut self, member: MemberId, seed: u64) -> Result<(), WalError> {
        let disk = Arc::clone(self.disk());
        let applied = self.replicated.applied;
        self.close_log()?;

        // The old log is about to be discarded, so a snapshot must cover all applied entries.
        let recovery = Recovery::scan(Arc::clone(&disk))?;
        if applied != recovery.snapshot_mark().unwrap_or_default() {
            let content = self.replicated.capture(&self.state);
            let header = self.header(SnapshotKind::Snapshot, &content);
            wal::write_snapshot(&disk, &header, |writer| content.write(writer, &AtomicBool::new(false)))?;
        }

        // Start an empty log under the new id.
        let mut known = if applied == EntryId::default() {
            InitialState::join()
        } else {
            InitialState::from_snapshot(applied, self.replicated.time, self.replicated.membership.clone())
        };
        known.hard_state = HardState { term: applied.term, boot: self.raft.boot(), ..HardState::default() };
        let identity = Identity { member, ..self.identity };
        let config = WalConfig { salt_seed: seed, ..self.config.wal };
        self.attach_log(recovery.replace_log(config, identity, known.hard_state, applied)?)?;

        // Reset everything in memory that belonged to the old member.
        self.identity = identity;
        self.raft = Raft::new(member, self.config.raft.clone(), known, seed);
        self.proposals = WaitingCallers::new(member, self.raft.boot());
        self.snapshots = Snapshots::new(applied);
        self.clock = LogClock::new(LagFile::read(&*disk)?, self.replicated.time);
        self.writes = Default::default();
        self.space_watch = Default::default();
        self.reports.clear();
        self.missing = None;

        super::open::remove_other_snapshots(&disk, applied)
    }
}
