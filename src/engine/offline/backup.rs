//! Backups: writes one to any `Write`, verifies one, and restores a data directory from one.

use std::io::{Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use super::load::recover;
use super::timeline::{NewTimeline, restored_index, restored_revision};
use crate::base::model::codec;
use crate::base::model::dedup::AppliedProposals;
use crate::base::model::entry::{EntryId, Membership};
use crate::base::model::ids::{LogIndex, Timestamp};
use crate::base::model::lineage::Lineage;
use crate::base::model::term_history::TermHistory;
use crate::consensus::wal::{
    self, Disk, FileDisk, Identity, Recovery, SnapshotHeader, SnapshotKind, SnapshotReader, SnapshotWriter,
    Wal, WalError,
};
use crate::engine::StoreConfig;
use crate::engine::ids::FIRST_MEMBER;
use crate::error::Error;
use crate::lineage::stop_file;
use crate::state::replica::Recovered;
use crate::state::replica::snapshot_content::{
    self, LoadLimits, LoadedSnapshot, SnapshotContent, SnapshotMeta,
};
use crate::state::tree::{EditLimits, Tree};
use crate::state::watch::HistoryLimits;

/// Summary of a backup or of a data directory.
pub(crate) struct BackupSummary {
    pub(crate) identity: Identity,
    pub(crate) meta: SnapshotMeta,
    pub(crate) files: usize,
}

/// Writes `content` as a backup that is dated `now`. A restore computes the remaining time of each lease from
/// that date, even if the newest log entry is much older.
pub(in crate::engine) fn write(
    mut header: SnapshotHeader,
    mut content: SnapshotContent,
    now: Timestamp,
    writer: impl Write,
) -> Result<BackupSummary, Error> {
    content.meta.time = content.meta.time.max(now);
    header.meta = codec::encode(&content.meta);
    let written = SnapshotWriter::new(writer, &header).and_then(|mut backup| {
        content.write(&mut backup, &AtomicBool::new(false))?;
        backup.finish()?.flush()
    });
    written.map_err(|source| Error::Backup {
        what: "cannot write the backup".to_owned(),
        source: Some(source),
    })?;
    Ok(BackupSummary { identity: header.identity, meta: content.meta, files: content.files })
}

/// Reads a whole backup and checks it, without keeping it in memory.
pub(crate) fn verify_backup(reader: impl Read) -> Result<(BackupSummary, Lineage), Error> {
    let (header, meta, (files, lineage)) = snapshot_content::check(SnapshotReader::new(reader, "backup")?)?;
    Ok((BackupSummary { identity: header.identity, meta, files }, lineage))
}

/// Loads the tree of a backup, with the time and the deadlines that it had then.
pub(crate) fn read_backup(reader: impl Read) -> Result<Tree, Error> {
    let (_, _, loaded) =
        snapshot_content::open(SnapshotReader::new(reader, "backup")?, LoadLimits::TREE_ONLY)?;
    Ok(loaded.tree)
}

/// Creates a data directory at `path` from a backup. The path must be missing or an empty directory. The
/// cluster gets a new id, and the tree's index jumps ahead so that clients never see an index twice.
///
/// The log is created last. A directory without a log does not count as a data directory, so an interrupted
/// restore can be retried.
pub(crate) fn restore(reader: impl Read, path: &Path) -> Result<BackupSummary, Error> {
    restore_as(NewTimeline::generate(), reader, || Ok(Arc::new(FileDisk::open(path, true)?)))
}

/// Does the work of [`restore`]. The disk is opened only after the backup was read, so that a corrupt backup
/// creates no directory.
pub(super) fn restore_as(
    new: NewTimeline,
    reader: impl Read,
    open_disk: impl FnOnce() -> Result<Arc<dyn Disk>, WalError>,
) -> Result<BackupSummary, Error> {
    // Keep all edits, because the limits of the restored store are not known yet.
    let limits = LoadLimits { history: HistoryLimits::NONE, edits: EditLimits::UNLIMITED };
    let (LoadedSnapshot { mut tree, edits, .. }, backed_up) = snapshot_content::open_with_shifted_deadlines(
        SnapshotReader::new(reader, "backup")?,
        new.now,
        limits,
    )?;

    // The restored data is stored as a Raft snapshot, which must name the last log entry that it covers. Make
    // up an entry at index 1 for that. The new log begins after it.
    let last = EntryId { term: 1.into(), index: LogIndex::new(1) };
    let disk = open_disk()?;
    // Refuse to overwrite a store. A snapshot at `last.index` does not count, because an interrupted restore
    // may have left it.
    let is_empty = wal::snapshots(&disk)?.iter().all(|&index| index == last.index);
    if !is_empty || Recovery::scan(Arc::clone(&disk))?.identity().is_some() {
        let what = format!("{} holds a store already", disk.path("").display());
        return Err(Error::Backup { what, source: None });
    }
    stop_file::clear(&*disk)?;

    let identity = Identity { cluster: new.cluster, member: FIRST_MEMBER };
    let time = tree.time();
    let meta = SnapshotMeta { index: restored_index(tree.index(), backed_up, time), time };
    tree.raise_revision(restored_revision(tree.revision(), backed_up, time));
    let files = tree.file_count();
    let content = snapshot_content::SnapshotContent {
        meta,
        root: tree.root().clone(),
        files,
        history: Vec::new(),
        revisions: Vec::new(),
        edits: Some(edits),
        lineage: tree.lineage().descendant(identity.cluster, time),
        has_facts: tree.has_facts(),
        // The first renewal enables grace periods again.
        grace: None,
        terms: TermHistory::default(),
        applied_proposals: AppliedProposals::default(),
    };

    let header = content.header(SnapshotKind::Snapshot, identity, last, Membership::alone(FIRST_MEMBER));
    wal::write_snapshot(&disk, &header, |writer| content.write(writer, &AtomicBool::new(false)))?;
    Wal::create(disk, new.wal, identity, Some(last))?.close()?;
    Ok(BackupSummary { identity, meta, files })
}

/// Reads the whole data directory at `path` and checks it. Changes nothing.
pub(crate) fn verify_directory(path: &Path) -> Result<BackupSummary, Error> {
    let disk: Arc<dyn Disk> = Arc::new(FileDisk::open_read_only(path)?);
    let recovery = Recovery::scan(Arc::clone(&disk))?;
    let Some(identity) = recovery.identity() else {
        return Err(Error::Log(WalError::NoLog { path: path.to_owned() }));
    };
    let config =
        StoreConfig { history: HistoryLimits::NONE, edits: EditLimits::NONE, ..StoreConfig::default() };
    let Recovered { tree, .. } = recover(&disk, &recovery, &config)?;
    let meta = SnapshotMeta { index: tree.index(), time: tree.time() };
    Ok(BackupSummary { identity, meta, files: tree.file_count() })
}
