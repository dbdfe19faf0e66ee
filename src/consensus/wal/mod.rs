//! The write-ahead log (WAL), which stores one member's Raft log and snapshots on disk, so that they survive a
//! crash or a power loss.
//!
//! Start reading at [`Wal`] in `log.rs`, which appends and fsyncs. Continue with [`Recovery`] in
//! `recovery.rs`, which reads the log back after a restart. All file access goes through the [`Disk`] trait,
//! so that tests can simulate faults.
//!
//! # Terms
//!
//! - A *record* is the checksummed unit in which the log is written. It normally contains one
//!   [`LogAppend`](crate::base::model::entry::LogAppend): a batch of Raft entries and other changes.
//! - A *segment* is a preallocated file that contains records. Its name is its *sequence number*. New records
//!   go to the *active* segment. When that segment is full, it is *sealed*, and the log continues in a
//!   *spare*: an empty segment that was prepared in advance. A sealed segment is *released* when a snapshot
//!   has made it unnecessary. The segments of a standalone store start small, and grow to their configured
//!   size.
//! - The *hard state* is what Raft must remember besides the entries, such as its term and vote.
//! - A *snapshot mark* is a note in a record that a snapshot covers the log up to a certain entry.
//! - The *opening record* is the first record of a segment. It repeats the state that would otherwise be lost
//!   when earlier segments are removed: the hard state, snapshot mark, commit index and last entry, and the
//!   offset at which the previous segment ends.
//! - The *watermark* is the position up to which the log is known to be durable. Every record stores the
//!   watermark at the time it was written.
//! - An *end marker* is an empty record whose watermark is its own position. It proves that all records before
//!   it were durable.
//! - A *torn write* is an unsynced write that reached the disk only in part. It was never acknowledged, so
//!   recovery discards it. *Corruption* is a change to data that was already durable, and makes recovery
//!   fail.
//!
//! # Overview
//!
//! ```text
//!   Recovery::scan ──► into_wal ──► Wal ── append ──► sync ──►         appended: survives the process
//!        (reads)      (cuts)         │  └─ Syncer, on another thread   fsynced:  survives a power loss
//!                                    └──── SpareJob, on another thread
//!
//!   0…01.wal   0…02.wal   0…03.wal          0…04.wal             0…05.wal
//!   │ sealed │ │ sealed │ │ sealed ┊ rest │ │ active ┊ free    │ │ spare           │
//!   └─ released ─┘ once a snapshot covers them: made into spares, or removed
//!
//!   segment    │ header, twice │ opening record │ record │ record │ … │ free │      see `segment`
//!   record     │ tag │ length │ crc │ watermark │ payload │ zeros │                  see `record`
//!   snapshot   │ header │ chunk │ chunk │ … │ end │                                 see `snapshot`
//! ```
//! All integers are little-endian.
//!
//! # Files of a data directory
//!
//! | file | purpose |
//! | --- | --- |
//! | `0…01.wal`, `0…02.wal`, … | log segments |
//! | `*.snap` | snapshots |
//! | `*.tmp` | files that are still being written or received |
//! | `lock` | locked exclusively by a writer, and shared by readers |
//! | `.hard-state` | the hard state of an unfinished join: see `saved_hard_state` |
//! | `clock-lag` | how far log time lags the wall clock: see `src/state/replica/lag_file.rs` |
//! | `stop-reason` | why the member has stopped permanently: see `src/lineage/stop_file.rs` |
//! | `start-refused` | only read: why 0.5 has refused a restored directory |
//! | `demoted` | empty; keeps the member from requesting promotion after `Cluster::demote` |
//! | `forced-new-cluster` | empty; records that `--force-new-cluster` was already applied or refused |
//!
//! Each file with content carries a format version. A version of Spinney that cannot read a directory refuses
//! it and changes nothing.
//!
//! # Assumptions
//!
//! Data is durable once fsync has returned. A power loss affects only the bytes that were written since the
//! last fsync. Afterwards, each of those bytes may hold its old or its new value, regardless of the order in
//! which they were written.
//!
//! # Invariants
//!
//! - A file gets a segment's name only after its header and full length are durable, and sequence numbers
//!   have no gaps. So a bad header, a wrong length or a missing segment is corruption, never a torn write.
//! - When a log is opened, everything after its end is zeroed, and spares that are not blank are removed.
//!   Otherwise a stale record could reappear after a new one. A segment that is recycled later keeps its old
//!   bytes, but it gets a new salt for its checksums, which makes the old records invalid.
//! - The log ends at the first position without a valid record. If the watermark of a later record shows that
//!   this position was durable, the log is corrupt: recovery reports an error and changes no file. Otherwise
//!   whatever follows the end is a torn write.
//! - Closing a log, or reopening it for writing, leaves an end marker as its last record.
//! - A segment is released only when a snapshot covers all its entries, and the opening record of the next
//!   segment is durable.
//! - All segments belong to the same cluster and member, except for the leftovers of a log that was replaced
//!   (see [`Recovery::replace_log`]).
//!
//! With debug assertions, [`Wal`] checks the sequence numbers, each watermark and end marker, each release, and the
//! owner of each new segment. What a power loss leaves in the files is checked by the tests, on a simulated disk.
//!
//! # Known limit
//!
//! Only a later record can prove that a record was durable. So if the bytes of the very last fsync are
//! corrupted before another record is written, recovery mistakes the corruption for a torn write. The end
//! marker closes this gap when the log is closed, or reopened after a crash.

mod active_segment;
mod disk;
mod error;
mod log;
mod read;
mod record;
mod recovery;
pub(crate) mod saved_hard_state;
mod scan;
mod segment;
mod segment_allocator;
mod segment_content;
mod segment_pool;
mod snapshot;
mod snapshot_receiver;
mod state;
mod sync;

#[cfg(test)]
mod tests;

pub use disk::file::FileDisk;
#[cfg(any(test, feature = "testing"))]
pub use disk::simulated::SimulatedDisk;
pub use disk::{Disk, Region, Sink, Source, SyncRegion};
pub use error::WalError;
pub use log::{Wal, WalConfig, WriteClass};
pub use recovery::{Recovery, ReplayError};
pub use segment::Identity;
pub use segment_pool::SpareJob;
pub use snapshot::{
    SnapshotFormat, SnapshotHeader, SnapshotKind, SnapshotReader, SnapshotWriter, open_snapshot,
    remove_snapshot, snapshot_path, snapshots, write_snapshot,
};
pub use snapshot_receiver::{SnapshotReceiver, install_snapshot, read_snapshot_part};
pub use sync::Syncer;

/// Name of the file in the data directory that records why the member has stopped permanently.
pub(crate) const STOP_FILE: &str = "stop-reason";

/// Name of the file that 0.5 wrote instead, when it refused a restored directory.
pub(crate) const REFUSED_FILE: &str = "start-refused";

/// Name of the file that records that `--force-new-cluster` was already applied to this data directory, or refused.
pub(crate) const FORCED_FILE: &str = "forced-new-cluster";

/// Name of the file that records that the member was demoted.
pub(crate) const DEMOTED_FILE: &str = "demoted";

/// Name of the file that records how far log time is behind the wall clock.
pub(crate) const LAG_FILE: &str = "clock-lag";

/// Suffix that a file's name carries while the file is being written. A rename removes it afterwards.
const UNFINISHED_SUFFIX: &str = ".tmp";

/// Marks the temporary file of a snapshot that is being received from a peer. In the file name, it comes
/// before [`UNFINISHED_SUFFIX`].
const RECEIVED_SUFFIX: &str = ".received";
