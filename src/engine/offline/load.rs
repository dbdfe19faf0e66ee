//! Reads the snapshot and the log of a data directory into a tree, without contacting any peer.

use std::path::PathBuf;
use std::sync::Arc;

use crate::base::model::entry::Membership;
use crate::base::model::ids::LogIndex;
use crate::consensus::raft::InitialState;
use crate::consensus::wal::{self, Disk, Recovery, SnapshotHeader, WalConfig, WalError};
use crate::engine::config::{Durability, StoreConfig};
use crate::engine::ids::{FIRST_MEMBER, random};
use crate::error::Error;
use crate::state::replica::{self, Recovered};

/// Loads the snapshot that the log refers to, and applies all log entries after it.
///
/// In a cluster of one member, every entry in the log is committed. In a larger one, the last entries may not be.
/// They are applied anyway, because the log does not record the newest commit index, so they may have been
/// acknowledged.
pub(in crate::engine) fn recover(
    disk: &Arc<dyn Disk>,
    recovery: &Recovery,
    config: &StoreConfig,
) -> Result<Recovered, Error> {
    let mark = recovery.snapshot_mark();
    for index in wal::snapshots(disk)? {
        if mark.is_none_or(|mark| mark.index != index) {
            check_unmarked_snapshot(disk, index, recovery)?;
        }
    }

    let member = recovery.identity().map_or(FIRST_MEMBER, |identity| identity.member);
    let start = InitialState::new_cluster(Membership::alone(member));
    Ok(replica::recover(disk, recovery, &replica_config(config), start, LogIndex::new(u64::MAX))?)
}

/// Uses a snapshot that the log does not refer to in order to detect a truncated log.
///
/// Such a snapshot is never loaded, because it may belong to another log or be left over from an interrupted
/// transfer. But a member fsyncs its log before it writes a snapshot. So if this member wrote the snapshot
/// and the log ends before it, the log has lost entries.
fn check_unmarked_snapshot(disk: &Arc<dyn Disk>, index: LogIndex, recovery: &Recovery) -> Result<(), Error> {
    let snapshot = wal::open_snapshot(disk, index)?;
    let SnapshotHeader { identity, last, .. } = snapshot.header();
    if recovery.identity() == Some(*identity) && *last > recovery.last() {
        return Err(corruption_error(
            wal::snapshot_path(disk, index),
            "the log ends before the snapshot's last entry",
        ));
    }
    Ok(())
}

pub(in crate::engine) fn corruption_error(path: PathBuf, what: &'static str) -> Error {
    Error::Log(WalError::corrupt(path, 0_u64, what))
}

pub(in crate::engine) fn wal_config(config: &StoreConfig) -> WalConfig {
    WalConfig { segment_bytes: config.segment_bytes, salt_seed: random() }
}

/// Config of a replica without peers.
pub(in crate::engine) fn replica_config(config: &StoreConfig) -> replica::ReplicaConfig {
    replica::ReplicaConfig {
        wal: wal_config(config),
        history: config.history,
        edits: config.edits,
        name: config.name.clone(),
        log_bytes: config.log_bytes,
        log_grows: config.log_grows,
        snapshots_early: config.snapshots_early,
        log_entries: u64::MAX,
        is_standalone: true,
        defers_syncs: config.durability == Durability::Process,
        ..replica::ReplicaConfig::default()
    }
}
