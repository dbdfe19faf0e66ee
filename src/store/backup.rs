//! Backups, and the recovery of a cluster that has lost its quorum.
//!
//! [`Store::backup`] writes all keys at one index while the store keeps running. [`Store::restore`] makes a
//! new data directory from those bytes:
//!
//! ```
//! use spinney::Store;
//!
//! # let directory = tempfile::tempdir().unwrap();
//! # let path = directory.path().join("restored");
//! let store = Store::in_memory();
//! store.set("/app/port", 8080)?;
//! let mut bytes = Vec::new();
//! let info = store.backup(&mut bytes)?;
//!
//! assert_eq!(Store::verify_backup(&bytes[..])?, info);
//! Store::restore(&bytes[..], &path)?;
//! assert_eq!(Store::open(&path)?.get("/app/port")?.parse(), Some(8080));
//! # Ok::<(), spinney::Error>(())
//! ```
//!
//! | to | call |
//! | --- | --- |
//! | undo a bad edit | [`Store::revert`], which needs no backup |
//! | look up old values in a backup | [`Store::read_backup`] |
//! | check a backup or a data directory for corruption | [`Store::verify_backup`], [`Store::verify`] |
//! | start again after all data is lost | [`Store::restore`] |
//! | continue with one member after the quorum is lost | [`Store::recover_cluster`] |
//!
//! A restored or recovered store is a new cluster, with a new id. Clients may remember indexes that are newer
//! than the backup, as the position of a watch or the fencing token of a lock. So the index jumps ahead by
//! [`RESTORE_INDEX_JUMP`], to exceed them all. The revision of etcd's v3 API jumps, too, and all earlier
//! revisions count as compacted.

use std::io::{Read, Write};
use std::path::Path;

pub use super::recover::{ClusterRecovery, LostMember};
use super::{Store, View};
use crate::base::model::ids::{ClusterId, Index, Timestamp};
use crate::engine;
pub use crate::engine::RESTORE_INDEX_JUMP;
use crate::error::Error;

/// Summary of what a backup or a data directory contains.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct BackupInfo {
    /// Id of the store's cluster. A restored store gets a new one.
    #[serde(serialize_with = "super::status::as_text")]
    pub cluster: ClusterId,
    /// Index of the newest change.
    pub index: Index,
    /// When the backup was taken, on the clock of [`Store::now`]. For a data directory, the time of its
    /// newest log entry.
    pub time: Timestamp,
    /// Number of files in the tree, that is, keys that hold a value.
    pub files: usize,
}

impl From<engine::BackupSummary> for BackupInfo {
    fn from(facts: engine::BackupSummary) -> Self {
        let engine::BackupSummary { identity, meta, files } = facts;
        Self { cluster: identity.cluster, index: meta.index, time: meta.time, files }
    }
}

/// # Back up and recover
///
/// The module [`backup`](crate::backup) has an example, and says which call suits which situation.
impl Store {
    /// Writes a backup of the whole store at one index to `writer`. It has all acknowledged writes. Reads and writes
    /// continue meanwhile.
    ///
    /// A backup has the format of snapshots, with a version and checksums. It contains all values. If
    /// `writer` is a file, call [`File::sync_all`](std::fs::File::sync_all) afterwards.
    ///
    /// # Errors
    ///
    /// [`Error::Backup`] if `writer` fails, and the errors of [`Store::latest`].
    pub fn backup(&self, writer: impl Write) -> Result<BackupInfo, Error> {
        if self.engine().is_member() {
            self.engine().wait_for_linearizable_read()?;
        }
        self.backup_stale(writer)
    }

    /// Like [`Store::backup`], but needs no quorum, and so can lack acknowledged writes. Use it to save what a member has
    /// while its cluster is down.
    ///
    /// # Errors
    ///
    /// [`Error::Backup`] if `writer` fails, and [`Error::Unavailable`] on a member that has never received data.
    #[doc(alias = "backup_local")]
    pub fn backup_stale(&self, writer: impl Write) -> Result<BackupInfo, Error> {
        self.engine().check_has_data()?;
        Ok(self.engine().backup(writer)?.into())
    }

    /// Reads and checks a whole backup. It needs little memory. See [`backup`](crate::backup).
    ///
    /// # Errors
    ///
    /// [`Error::Log`] or [`Error::Backup`] if the data is not a backup, or if it is incomplete or corrupt.
    pub fn verify_backup(reader: impl Read) -> Result<BackupInfo, Error> {
        Ok(engine::verify_backup(reader)?.0.into())
    }

    /// Returns the keys of a backup without restoring it. The view's [`time`](View::time) is the moment of
    /// the backup, so use it to compute how much of a TTL was left then.
    ///
    /// # Errors
    ///
    /// The errors of [`Store::verify_backup`].
    ///
    /// ```
    /// # use spinney::Store;
    /// let store = Store::in_memory();
    /// store.set("/a", "1")?;
    /// let mut backup = Vec::new();
    /// store.backup(&mut backup)?;
    /// let view = Store::read_backup(&backup[..])?;
    /// assert_eq!(view.get("/a")?.text(), Some("1"));
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn read_backup(reader: impl Read) -> Result<View, Error> {
        let tree = engine::read_backup(reader)?;
        Ok(View::new(tree.root().clone(), tree.index(), tree.time()))
    }

    /// Creates a data directory at `path` from a backup. The directory must be empty or missing. The store
    /// receives a new cluster id, and its index jumps beyond any that clients have seen: see
    /// [`RESTORE_INDEX_JUMP`]. Keys that a process renews, such as those of locks and leases, get the time that
    /// they had left when the backup was taken. Other keys keep their deadline. See [`backup`](crate::backup).
    ///
    /// # Errors
    ///
    /// The errors of [`Store::verify_backup`], before anything is written, and the errors of [`Store::open`].
    pub fn restore(reader: impl Read, path: impl AsRef<Path>) -> Result<BackupInfo, Error> {
        Ok(engine::restore(reader, path.as_ref())?.into())
    }

    /// Reads and checks the whole data directory at `path`. No handle may have it open. Nothing is changed,
    /// and a torn write at the end of the log is not an error.
    ///
    /// # Errors
    ///
    /// The errors of [`Store::open`].
    ///
    /// ```
    /// # use spinney::Store;
    /// # let directory = tempfile::tempdir().unwrap();
    /// # let path = directory.path().join("data");
    /// Store::open(&path)?.set("/a", "1")?;
    /// let info = Store::verify(&path)?;
    /// assert_eq!((info.files, info.index.get()), (1, 4));
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn verify(path: impl AsRef<Path>) -> Result<BackupInfo, Error> {
        Ok(engine::verify_directory(path.as_ref())?.into())
    }

    /// Takes a snapshot, which replaces the log written so far, and waits until it is on disk. Reads and
    /// writes continue meanwhile.
    ///
    /// The store does this itself when the log reaches [`Builder::log_bytes`](super::Builder::log_bytes). For
    /// an in-memory store, it does nothing.
    ///
    /// # Errors
    ///
    /// [`Error::NotSaved`] if the snapshot could not be written. The log is not changed then.
    ///
    /// ```
    /// # let directory = tempfile::tempdir().unwrap();
    /// # let path = directory.path().join("data");
    /// let store = spinney::Store::open(&path)?;
    /// store.set("/a", "1")?;
    /// store.snapshot()?;
    /// let log = store.status().log.expect("the store has a directory");
    /// assert_eq!(log.saved, log.applied);
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn snapshot(&self) -> Result<(), Error> {
        self.engine().take_snapshot()
    }
}
