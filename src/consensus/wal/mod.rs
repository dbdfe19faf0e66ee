//! Write-ahead log of one member: checksummed records in preallocated segment files, and snapshots beside
//! them.
//! ```text
//!   Recovery::scan ──► into_wal ──► Wal ── append ──► sync ──►         appended: survives the process
//!        (reads)      (cuts)         │  └─ Syncer, on another thread   synced:   survives a loss of power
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
//! All integers are little-endian. The payload of a record is one [`LogAppend`](crate::base::model::entry::LogAppend),
//! which one sync makes durable. Every segment starts with an *opening record*. It repeats the state that
//! would be lost with the earlier segments: hard state, snapshot mark, last entry, and the end of the
//! previous segment.
//!
//! # Assumptions
//!
//! Data is durable when `sync` has returned. A write that a loss of power tears affects only bytes that were
//! written since the last sync. Any of these bytes may be old or new, in any order.
//!
//! # Invariants
//!
//! - A file gets a segment's name only after its header and full length are durable, and sequence numbers
//!   have no gaps. So a bad header, a wrong length or a missing segment is damage, never a torn write.
//! - When a log is opened, everything after its end is zeroed, in the active segment and in the spares. So no
//!   old record reappears behind a new one. A segment that is recycled later keeps its old bytes, but a new
//!   salt makes them invalid.
//! - The log ends at the first position without a valid record. If a later record says that this position was
//!   durable, the log is damaged; otherwise the end is a torn write. Damage is reported, and no file is
//!   changed.
//! - A log that was closed, or opened for writing, ends with an *end marker*: an empty record that declares
//!   everything before it durable.
//! - A segment is released only when a snapshot covers all its entries and the next opening record is
//!   durable.
//! - All segments have the same identity, except for the remains of a log that was replaced: see
//!   `replace_log`.
//!
//! Known limit: bytes that the very last sync made durable look like a torn write if they are corrupted
//! before another record is written. The end marker closes this gap when the log is closed, or opened after a
//! crash.

mod access;
mod active_segment;
mod disk;
mod error;
mod log;
mod opening;
mod read;
mod record;
mod recovery;
mod replace_log;
mod scan;
mod segment;
mod segment_content;
mod segment_pool;
mod snapshot;
mod snapshot_receiver;
mod space;
mod state;
mod sync;

#[cfg(test)]
mod tests;

pub use disk::file::FileDisk;
pub use disk::simulated::SimulatedDisk;
pub use disk::{Disk, Region, Sink, Source, SyncRegion};
pub use error::WalError;
pub use log::{Wal, WalConfig};
pub use recovery::{Recovery, ReplayError};
pub use segment::Identity;
pub use segment_pool::SpareJob;
pub use snapshot::{
    SnapshotFormat, SnapshotHeader, SnapshotKind, SnapshotReader, SnapshotWriter, open_snapshot,
    remove_snapshot, remove_snapshots_before, snapshot_path, snapshots, write_snapshot,
};
pub use snapshot_receiver::{SnapshotReceiver, install_snapshot, read_snapshot_part};
pub use space::Reserve;
pub use sync::Syncer;

/// Name of the file that records why the member has stopped for good.
pub(crate) const STOP_FILE: &str = "stop-reason";

/// Name of the file that records that `--force-new-cluster` has done its work.
pub(crate) const FORCED_FILE: &str = "forced-new-cluster";

/// Suffix of a file's name until the file is complete.
const UNFINISHED_SUFFIX: &str = ".tmp";

/// Second suffix, before [`UNFINISHED_SUFFIX`], of a snapshot that a peer sends.
const RECEIVED_SUFFIX: &str = ".received";
