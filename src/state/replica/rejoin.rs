//! A member that was removed goes on as a new member of the same cluster, with the data that it has applied.
//!
//! ```text
//!   close the log ─► write a snapshot ─► replace the log by one of the new member ─► remove older snapshots
//!                                          └ atomic
//! ```
//! Applied entries are committed, so the new member is like any other that has received a snapshot. It inherits no vote
//! and no other entry. The tree stays in place, so readers and watchers go on.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use super::snapshots::Snapshots;
use super::waiting_callers::WaitingCallers;
use super::{Outputs, Replica};
use crate::base::model::entry::{EntryId, HardState};
use crate::base::model::ids::MemberId;
use crate::consensus::raft::{InitialState, Raft};
use crate::consensus::wal::{self, Identity, Recovery, SnapshotKind, WalError};

impl Replica {
    /// Whether this replica has stopped, and no sync or job works on its files.
    #[must_use]
    pub fn can_rejoin(&self) -> bool {
        self.raft.is_stopped() && self.failure.is_none() && !self.is_syncing() && self.snapshots.is_idle()
    }

    /// Goes on as `member`, which the cluster has added. `seed` must be random. An error of the disk is reported as
    /// [`Output::Failed`](super::Output::Failed).
    ///
    /// # Panics
    ///
    /// Unless [`Replica::can_rejoin`].
    pub fn rejoin(&mut self, member: MemberId, seed: u64, outputs: &mut dyn Outputs) {
        assert!(self.can_rejoin(), "the former member is still at work");
        if let Err(error) = self.replace_member(member, seed) {
            // The core has stopped already.
            let _ = self.fail(error, outputs);
        }
    }

    fn replace_member(&mut self, member: MemberId, seed: u64) -> Result<(), WalError> {
        let (disk, applied) = (Arc::clone(self.disk()), self.replicated.applied);
        self.close_log()?;
        let recovery = Recovery::scan(Arc::clone(&disk))?;
        if applied != recovery.snapshot_mark().unwrap_or_default() {
            let content = self.replicated.capture(&self.state);
            let header = self.header(SnapshotKind::Snapshot, &content);
            wal::write_snapshot(&disk, &header, |writer| content.write(writer, &AtomicBool::new(false)))?;
        }
        let mut known = if applied == EntryId::default() {
            InitialState::join()
        } else {
            InitialState::from_snapshot(applied, self.replicated.time, self.replicated.membership.clone())
        };
        known.hard_state = HardState { term: applied.term, boot: self.raft.boot(), ..HardState::default() };
        let identity = Identity { member, ..self.identity };
        self.wal = Some(recovery.replace_log(seed, identity, known.hard_state, applied)?);
        self.identity = identity;
        self.raft = Raft::new(member, self.config.raft.clone(), known, seed);
        self.proposals = WaitingCallers::new(member, self.raft.boot());
        self.snapshots = Snapshots::new(applied);
        (self.clock, self.writes, self.space_watch, self.reports, self.missing_bytes) = Default::default();
        super::open::remove_other_snapshots(&disk, applied)
    }
}
