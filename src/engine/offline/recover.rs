//! Cluster recovery: after a permanent loss of quorum, turns one member's directory into a new cluster of
//! one.
//!
//! ```text
//!   read: lock, scan, read all ─► recover: write a snapshot ─► replace the log ─► remove old files
//!           (changes nothing)                                    └ atomic
//! ```
//! Recovery keeps all entries of the log, even those that are not known to be committed: the lost members may
//! have committed them and acknowledged the writes. The tree's index is raised as after a restored backup,
//! because clients may have seen changes that never reached this member.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use super::backup::BackupSummary;
use super::load::recover;
use super::timeline::{NewTimeline, restored_index, restored_revision};
use crate::base::model::dedup::AppliedProposals;
use crate::base::model::entry::{EntryId, HardState, LogPosition, Membership};
use crate::base::model::ids::{MemberId, Term};
use crate::base::model::term_history::TermHistory;
use crate::consensus::wal::{self, Disk, FileDisk, Identity, Recovery, SnapshotKind, WalError};
use crate::engine::StoreConfig;
use crate::error::Error;
use crate::lineage::stop_file;
use crate::state::replica::Recovered;
use crate::state::replica::snapshot_content::{SnapshotContent, SnapshotMeta};
use crate::state::tree::{EditLimits, EditLog, Tree};
use crate::state::watch::HistoryLimits;

/// A member's data directory that has been locked and read in preparation for a cluster recovery. Nothing is
/// changed until [`recover`](Self::recover) is called.
pub(crate) struct RecoverableDirectory {
    disk: Arc<dyn Disk>,
    recovery: Recovery,
    identity: Identity,
    membership: Membership,
    hard_state: HardState,
    last: EntryId,
    tree: Tree,
    edits: EditLog,
    meta: SnapshotMeta,
}

impl RecoverableDirectory {
    /// Reads the directory at `path`.
    pub(crate) fn read(path: &Path) -> Result<Self, Error> {
        Self::read_from(Arc::new(FileDisk::open(path, false)?))
    }

    /// Reads the directory on `disk`.
    pub(crate) fn read_from(disk: Arc<dyn Disk>) -> Result<Self, Error> {
        let recovery = Recovery::scan(Arc::clone(&disk))?;
        let Some(identity) = recovery.identity() else {
            return Err(WalError::NoLog { path: disk.path("") }.into());
        };
        // Load the history of past edits without a size limit, because the member may be configured with
        // higher limits than the default. It applies its own limits when it next opens the directory.
        let config = StoreConfig {
            history: HistoryLimits::NONE,
            edits: EditLimits::UNLIMITED,
            ..StoreConfig::default()
        };
        let Recovered { tree, edits, raft_state, .. } = recover(&disk, &recovery, &config)?;
        let membership = raft_state.membership();
        let last = raft_state.last();

        // A cluster of one cannot lose its quorum, so it needs no recovery. The exception is a member whose
        // directory is marked as permanently stopped, because it can only run again after a recovery.
        let is_alone = membership.is_alone(identity.member) && stop_file::read(&*disk)?.is_none();
        // An empty log cannot be recovered either, because the membership is stored in its first entry.
        if last == EntryId::default() || is_alone {
            let is_alone = is_alone && last != EntryId::default();
            return Err(Error::NothingToRecover { path: disk.path(""), is_alone });
        }

        let meta = SnapshotMeta { index: tree.index(), time: raft_state.time() };
        let hard_state = raft_state.hard_state;
        Ok(Self { disk, recovery, identity, membership, hard_state, last, tree, edits, meta })
    }

    pub(crate) fn summary(&self) -> BackupSummary {
        BackupSummary { identity: self.identity, meta: self.meta, files: self.tree.file_count() }
    }

    /// Newest membership in the log.
    pub(crate) fn membership(&self) -> &Membership {
        &self.membership
    }

    /// Term of the last entry. The member's current term says nothing about its log.
    pub(crate) fn last_term(&self) -> Term {
        self.last.term
    }

    /// Number of entries that are not known to be committed.
    pub(crate) fn unconfirmed(&self) -> u64 {
        let agreed = self.recovery.committed().max(self.recovery.snapshot_mark().unwrap_or_default().index);
        self.last.index.get().saturating_sub(agreed.get())
    }

    /// Returns true if this member is known to lack entries that the lost members may have had. That happens
    /// if it lost its own disk earlier, and had not yet received all entries again.
    pub(crate) fn may_lack_more(&self) -> bool {
        self.hard_state.min_log_position.last > self.last
    }

    /// Turns the directory into a new cluster of one, with a new id. The tree's index jumps ahead.
    pub(crate) fn recover(self, new: NewTimeline) -> Result<BackupSummary, Error> {
        let Self {
            disk,
            recovery,
            identity: Identity { member, .. },
            membership,
            hard_state,
            last,
            mut tree,
            edits,
            meta,
        } = self;
        recovery.remove_unfinished()?;

        let identity = Identity { cluster: new.cluster, member };
        let term = last.term.max(hard_state.term);
        // The recovered data is written as a new snapshot. Snapshot files are named after their last log
        // index, so claim one index beyond the end of the log, which no existing snapshot can have.
        let last = EntryId { term, index: last.index.next() };
        let membership = alone(member, &membership);
        let mut applied_proposals = AppliedProposals::default();
        applied_proposals.set_membership(&membership);

        let now = new.now;
        let meta = SnapshotMeta { index: restored_index(meta.index, meta.time, now), ..meta };
        tree.raise_revision(restored_revision(tree.revision(), meta.time, now));
        let files = tree.file_count();
        let content = SnapshotContent {
            meta,
            root: tree.root().clone(),
            files,
            history: Vec::new(),
            revisions: Vec::new(),
            edits: Some(edits),
            lineage: tree.lineage().descendant(identity.cluster, now),
            has_facts: tree.has_facts(),
            grace: tree.grace_image(),
            terms: TermHistory::default(),
            applied_proposals,
        };

        let header = content.header(SnapshotKind::Snapshot, identity, last, membership);
        wal::write_snapshot(&disk, &header, |writer| content.write(writer, &AtomicBool::new(false)))?;
        let hard_state =
            HardState { term, vote: None, min_log_position: LogPosition::default(), ..hard_state };
        recovery.replace_log(new.wal, identity, hard_state, last)?.close()?;

        // The stop file keeps a permanently stopped member from starting. Remove it only after the log is
        // replaced. Otherwise an interrupted recovery would let a stopped member start again with its old
        // identity.
        stop_file::clear(&*disk)?;
        for old in wal::snapshots(&disk)?.into_iter().filter(|index| *index != last.index) {
            wal::remove_snapshot(&disk, old)?;
        }
        Ok(BackupSummary { identity, meta, files })
    }
}

/// Returns a membership that contains only `member`, with the name and addresses that it has in `membership`.
fn alone(member: MemberId, membership: &Membership) -> Membership {
    let addresses = membership.contacts.get(&member).cloned().unwrap_or_default();
    Membership::initial([(member, addresses)])
}
