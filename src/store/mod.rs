//! [`Store`], the handle through which applications read, write and watch keys.
//!
//! This folder is the public API over the engines. A read takes its result from the tree in memory. A write
//! is checked against the size limits, turned into a command, and passed to the `Engine`, which executes
//! it. There is one engine for a standalone store, one for a *member* of a cluster, and one for a *mirror*: a
//! store that keeps a copy of a member's keys in memory, and forwards its writes to that member.
//!
//! Start with `api.rs`, which defines `Store`, and then follow a write through `put.rs`.
//!
//! | topic | files |
//! | --- | --- |
//! | opening a store | `builder.rs`; `cluster_builder.rs` for a member, `connect.rs` for a mirror |
//! | writing | `put.rs`, `delete.rs`, `transaction.rs`, `value.rs`, `limits.rs` |
//! | reading | `view.rs`, `watch.rs`, `history.rs` |
//! | closures that read, modify and write | `attempt.rs`, `current_run.rs` |
//! | undoing edits | `undo.rs`, `revert.rs`, `parts.rs` |
//! | administration | `status.rs`, `readiness.rs`, `cluster.rs`, `membership_changes.rs`, `backup.rs`, `recover.rs` |
//! | waiting, and the lifetime of a handle | `waiter.rs`, `receiver.rs`, `handle.rs` |
//! | calls for the HTTP server | `http_support.rs`, `v3.rs` |

mod api;
pub(crate) mod attempt;
pub mod backup;
mod builder;
#[cfg(feature = "cluster")]
mod cluster;
#[cfg(feature = "cluster")]
mod cluster_builder;
#[cfg(feature = "connect")]
mod connect;
pub(crate) mod current_run;
mod delete;
mod handle;
mod history;
#[cfg(feature = "http")]
mod http_support;
mod limits;
#[cfg(feature = "cluster")]
mod membership_changes;
pub(crate) mod parts;
mod put;
pub(crate) mod readiness;
pub(crate) mod receiver;
mod recover;
mod revert;
mod status;
#[cfg(feature = "testing")]
pub(crate) mod stepped;
pub(crate) mod tickets;
mod transaction;
mod undo;
pub(crate) mod v3;
mod value;
mod view;
mod waiter;
mod watch;

use std::borrow::Cow;

pub use api::Store;
pub(crate) use backup::BackupInfo;
#[cfg(feature = "testing")]
pub(crate) use builder::start_in_test;
pub use builder::{Builder, open_on};
#[cfg(feature = "cluster")]
pub use cluster::{Cluster, MemberInfo};
#[cfg(feature = "connect")]
pub use connect::{Connector, MirrorStatus};
pub use delete::Delete;
pub(crate) use handle::Service;
pub use handle::WeakStore;
#[cfg(feature = "http")]
pub(crate) use http_support::ReadResult;
pub(crate) use limits::IN_ORDER_NAME_BYTES;
pub use put::Put;
#[cfg(any(feature = "client", feature = "testing"))]
pub(crate) use recover::ClusterRecovery;
#[cfg(feature = "cli")]
pub(crate) use recover::LostMember;
pub use recover::recover_cluster_on;
pub use status::{LogStatus, Status};
pub use transaction::{CheckBuilder, Transaction};
pub use value::IntoValue;
pub use view::{Difference, View};
pub use waiter::Waiter;
pub(crate) use waiter::{Unpark, block_for, block_on};
pub use watch::WatchBuilder;

use crate::base::model::key::{self, Key};
use crate::error::Error;

/// Parses a key. The store's limit on the size of keys is not checked here.
pub(crate) fn parse(text: &str) -> Result<Key, Error> {
    Key::parse(text).map_err(|reason| Error::InvalidKey { text: text.to_owned(), reason })
}

/// Validates a key and normalizes its slashes: for example, `a/b/` becomes `/a/b`.
pub(crate) fn canonical(text: &str) -> Result<Cow<'_, str>, Error> {
    key::canonical(text).map_err(|reason| Error::InvalidKey { text: text.to_owned(), reason })
}
