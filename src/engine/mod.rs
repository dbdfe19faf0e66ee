//! Engines: the threads and the clock around a store's state.
//!
//! ```text
//!   Store ──► Engine: checks a write, then dispatches it ──┬─► standalone/ ─┬─► Replica
//!               │         (admission, guards)              └─► cluster/ ────┘
//!               └─► Shared: config, tree, watchers
//! ```
//! The [`Replica`](crate::state::replica::Replica) decides what a write does, and when a snapshot is taken. An engine steps
//! it, executes its outputs, and sends each caller a [`result`]. There are two such engines, because a store without a
//! cluster needs no tick and no socket, and writes on the caller's thread. Each folder describes its threads and locks.
//! [`offline`] works on directories and backups that no engine has open.
//!
//! A full queue or tree is refused before a write is queued ([`admission`]), a full disk or log by the replica
//! (`replica/admission.rs`).
//!
//! Two threads belong to no kind of engine, and start when they are first needed: `spinney-callback` runs the callbacks
//! of [`Pending::on_done`], and `spinney-guard` the queued writes to guarded directories ([`guards`]).

mod admission;
mod clock;
#[cfg(feature = "cluster")]
mod cluster;
mod config;
mod dispatch;
mod guards;
mod ids;
#[cfg(any(feature = "connect", feature = "http"))]
pub(crate) mod mirror;
mod offline;
mod result;
mod shared;
mod standalone;
mod stats;
mod sync_primitives;

pub(crate) use clock::{Clock, Moment};
#[cfg(feature = "testing")]
pub(crate) use clock::{ClockControl, ClockFaults};
#[cfg(feature = "cli")]
pub(crate) use cluster::catch_up::OTHER_CLUSTER_PREFIX;
#[cfg(feature = "cluster")]
pub(crate) use cluster::join::protocol as join_protocol;
#[cfg(feature = "cli")]
pub(crate) use cluster::join::request::has_refusal;
#[cfg(feature = "cluster")]
pub(crate) use cluster::{ClusterConfig, ClusterEngine, ClusterStatus, PeerStatus};
#[cfg(feature = "cluster")]
pub use cluster::{Flow, Follower, Latency, Traffic};
pub use config::Durability;
pub(crate) use config::StoreConfig;
pub(crate) use dispatch::Engine;
pub(crate) use guards::{GuardedDirectory, OWN_DIRECTORY, Refusal, VERSION_WITH_UNCHANGED};
#[cfg(feature = "connect")]
pub(crate) use mirror::client::{Address, Credentials, MirrorConfig, MirrorEngine};
pub(crate) use offline::backup::{BackupFacts, read_backup, restore, verify_backup, verify_directory};
pub use offline::new_history::{NewHistory, backup_of};
pub(crate) use offline::recover::RecoverableDirectory;
pub use offline::restored_index::RESTORE_INDEX_JUMP;
pub(crate) use result::pending::sealed::FromWriteResult;
pub use result::pending::{Outcome, Pending};
pub(crate) use result::sleep::sleep;
pub(crate) use shared::Deadline;
pub(crate) use standalone::StandaloneEngine;
pub(crate) use stats::{LogStats, SyncTimes};

/// Approximate memory of a queued write besides its payload. More than the size of its entry in the log, so a
/// batch that is chosen by this weight fits into a record.
const QUEUED_WRITE_BYTES: usize = 300;
