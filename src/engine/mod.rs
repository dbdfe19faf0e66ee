//! Engines run a store. They supply the threads, the clock and the I/O that the deterministic layers below
//! leave out.
//!
//! ```text
//!   Store ──► Engine: checks a write, then dispatches it ──┬─► standalone/ ─┬─► Replica
//!               │         (admission, guards)              ├─► cluster/ ────┘
//!               └─► Shared: config, tree, watchers         └─► mirror/ ───────► a remote member
//! ```
//! Start with [`dispatch`], whose [`Engine`] passes each call to one of three kinds of engine. Each of their
//! folders describes its own threads and locks.
//! - [`standalone`] runs a store without a cluster. It needs no periodic tick and no socket, and can write on
//!   the caller's thread.
//! - `cluster` runs a member of a cluster.
//! - `mirror` keeps a copy of part of a cluster's tree, and forwards writes to a member.
//!
//! The first two drive a [`Replica`](crate::state::replica::Replica), the state machine that decides what a
//! write does and when a snapshot is taken. The engine feeds it inputs, executes its outputs, and sends each
//! caller a [`result`]. [`offline`] works on directories and backups that no engine has open.
//!
//! The [`pipeline`] lets the read-modify-writes of a contended key share their fsyncs.
//!
//! If the queue or the tree is full, [`admission`] refuses a write before it is queued. If the disk or the
//! log is full, the replica refuses it (`src/state/replica/backpressure.rs`).
//!
//! All kinds of engine can have three more threads, which start when they are first needed. `spinney-callback`
//! runs the callbacks of [`Pending::on_done`], `spinney-guard` runs the queued writes that [`guards`] have to
//! validate, and `spinney-timer` runs the [`timers`].

mod admission;
mod clock;
#[cfg(feature = "cluster")]
mod cluster;
mod config;
mod dispatch;
mod guards;
mod ids;
mod lost_writes;
#[cfg(any(feature = "connect", feature = "http"))]
pub(crate) mod mirror;
mod offline;
mod pipeline;
mod result;
mod retries;
mod shared;
mod standalone;
mod stats;
mod sync_primitives;
mod timers;
mod write_scope;

#[cfg(feature = "testing")]
pub use clock::simulated::{SimulatedEnvironment, simulate};
pub(crate) use clock::{Clock, Moment};
#[cfg(feature = "testing")]
pub(crate) use clock::{ClockControl, ClockFaults};
#[cfg(feature = "testing")]
pub use cluster::SteppedMember;
#[cfg(feature = "cluster")]
pub(crate) use cluster::{
    ClusterConfig, ClusterEngine, ClusterStatus, PeerStatus, RunMember, System, block_on, start_threads,
};
#[cfg(feature = "cluster")]
pub use cluster::{Flow, Follower, Latency, Start, Traffic};
#[cfg(feature = "cluster")]
pub(crate) use cluster::{host, join_protocol};
pub use config::Durability;
pub(crate) use config::StoreConfig;
pub(crate) use dispatch::Engine;
pub(crate) use guards::{GuardedDirectory, KeyRefusal};
#[cfg(feature = "connect")]
pub(crate) use mirror::client::{Address, Credentials, MirrorConfig, MirrorEngine};
pub(crate) use offline::backup::{BackupSummary, read_backup, restore, verify_backup, verify_directory};
pub(crate) use offline::recover::RecoverableDirectory;
pub use offline::timeline::RESTORE_INDEX_JUMP;
pub use offline::timeline::{NewTimeline, backup_of};
pub(crate) use pipeline::{Barge, Commit, HOLD_MAX, Prediction, Turn, wake_all};
pub(crate) use result::oneshot::Oneshot;
pub(crate) use result::pending::sealed::FromWriteResult;
pub use result::pending::{Outcome, Pending};
pub(crate) use retries::Retries;
pub(crate) use shared::{Deadline, SubmitMode};
pub(crate) use standalone::StandaloneEngine;
pub(crate) use stats::{LatencyHistogram, LogStats};
pub(crate) use timers::{TimerHandle, TimerThread};
pub(crate) use write_scope::OWN_DIRECTORY;

/// The approximate memory that a queued write uses in addition to its payload. This is more than the overhead
/// of a log entry, so a batch whose size is estimated with it is sure to fit into a log record.
const QUEUED_WRITE_BYTES: usize = 300;

/// Logs that `disk` had no store yet. If the application expected its data there, the path is probably
/// misspelt.
#[cfg(feature = "tracing")]
fn trace_new_store(disk: &dyn crate::consensus::wal::Disk) {
    let path = disk.path("");
    let path = std::path::absolute(&path).unwrap_or(path);
    tracing::info!(target: "spinney::store", directory = %path.display(), "a new store was created");
}
