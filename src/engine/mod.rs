//! Engines: each owns a store's [`Replica`](crate::replica::Replica), with its threads and its clock.
//!
//! A store calls its [`Engine`], which is a [`StandaloneEngine`] or, with the feature `cluster`, a
//! `ClusterEngine`. Both step a replica and execute its outputs. The replica makes the decisions: what a write
//! does, which writes are refused, and when a snapshot is taken. This page describes the standalone engine.
//! The other has its own: `cluster/mod.rs`.
//!
//! ```text
//!   Store::put    ──► no concurrent write: this thread takes the writer lock ─┐
//!   Store::submit ──► queue ──► worker thread takes the writer lock ──────────┴─► one batch:
//!
//!   replica: propose, append ─► sync on this thread ─► replica: committed, applied, published ─► result
//! ```
//! | thread | runs |
//! | --- | --- |
//! | a caller's | its own write, if there is no concurrent one ([`write_queue`]) |
//! | `spinney` | batches of queued writes, and expiry when a key is due ([`standalone`]) |
//! | `spinney-log` | two threads for new segments and snapshots ([`log_maintenance`]) |
//! | `spinney-sync` | delayed syncs, with [`Durability::Process`] |
//! | `spinney-callback` | callbacks of [`Pending::on_done`], from the first one on ([`callbacks`]) |
//! | `spinney-guard` | queued writes to guarded directories, from the first guard on ([`guards`]) |
//! | `spinney-watch` | slow watchers, while there are any |
//!
//! Lock order: the writer lock, the queue lock, the tree lock. The hub's lock is taken under the writer lock,
//! but never together with the tree lock. No callback runs under any of them.
//!
//! Callers that wait for the same batch are woken together: see [`latch`].
//!
//! A full queue or tree is refused before a write is queued ([`admission`]), a full disk or log by the replica
//! (`replica/admission.rs`).
//!
//! Invariants:
//! - Writes enter the log in the order of the queue.
//! - Each write gets one result. If it succeeded, the write is durable, applied and published by then.
//! - After the log has failed, no write succeeds. Reads go on.

mod admission;
mod clock;
#[cfg(feature = "cluster")]
mod cluster;
mod config;
mod dispatch;
mod guards;
mod ids;
mod offline;
mod result;
mod shared;
mod standalone;
mod stats;
mod sync_primitives;

#[cfg(feature = "testing")]
pub(crate) use clock::ClockFaults;
pub(crate) use clock::{Clock, Moment};
#[cfg(feature = "cluster")]
pub(crate) use cluster::join_protocol;
#[cfg(feature = "cli")]
pub(crate) use cluster::join_request::has_refusal;
#[cfg(feature = "cluster")]
pub(crate) use cluster::{ClusterConfig, ClusterEngine, ClusterStatus, PeerStatus};
#[cfg(feature = "cluster")]
pub use cluster::{Flow, Follower, Latency, Traffic};
pub use config::Durability;
pub(crate) use config::StoreConfig;
pub(crate) use dispatch::Engine;
pub(crate) use guards::{GuardedDirectory, OWN_DIRECTORY, Refusal, VERSION_WITH_UNCHANGED};
pub(crate) use offline::backup::{BackupFacts, read_backup, restore, verify_backup, verify_directory};
pub(crate) use offline::recover::RecoverableDirectory;
pub use offline::restored_index::RESTORE_INDEX_JUMP;
pub(crate) use result::pending::sealed::FromWriteResult;
pub use result::pending::{Outcome, Pending};
pub(crate) use shared::Deadline;
pub(crate) use standalone::StandaloneEngine;
pub(crate) use stats::{LogStats, SyncTimes};

/// Approximate memory of a queued write besides its payload. More than the size of its entry in the log, so a
/// batch that is chosen by this weight fits into a record.
const QUEUED_WRITE_BYTES: usize = 300;
