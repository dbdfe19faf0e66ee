//! Embedded, replicated configuration store: a tree of keys in memory, with watches, TTLs and a checksummed
//! log on disk. A store works alone, or as a member of a small cluster. The data model is etcd's version 2.
//!
//! # Quick start
//!
//! [`Store`] is the handle. Open one on a directory ([`Store::open`]) or in memory ([`Store::in_memory`]),
//! and clone it for every thread:
//!
//! ```
//! use std::time::Duration;
//! use spinney::{Event, Store};
//!
//! let store = Store::in_memory();
//! store.set("/services/web", "10.0.0.1:80")?;
//! assert_eq!(store.get("/services/web")?.text(), Some("10.0.0.1:80"));
//!
//! let watch = store.watch("/services").recursive().start()?;
//! store.put("/services/db").value("10.0.0.2:5432").ttl(Duration::from_secs(30)).send()?;
//! let Ok(Event::Change(change)) = watch.recv() else { panic!() };
//! assert_eq!(change.key(), "/services/db");
//! # Ok::<(), spinney::Error>(())
//! ```
//!
//! # Terms
//!
//! - A **node** is a file, which has a value, or a directory, which has children. A [`Node`] is immutable.
//!   The node of a directory includes everything below it, so it is a consistent view of this part of the
//!   tree.
//! - The **index** ([`Index`]) counts changes and never goes back. The `created` and `modified` of a node are
//!   indexes, and a watch can start at one.
//! - A **change** ([`Change`]) is the result of a write: the action, the new node and the previous one. The
//!   caller and the watchers get the same change.
//! - A **view** ([`View`]) shows all keys at one index.
//!
//! # Calls
//!
//! | call | does |
//! | --- | --- |
//! | [`Store::get`], [`Store::list`] | read from memory, without waiting |
//! | [`Store::settings`] | follows a directory as a Rust type: a [`Live`] value |
//! | [`Store::history`], [`Store::get_at`], [`Store::revert`] | list changes, read earlier content, and restore it |
//! | [`Store::guard`] | refuses edits that would leave a bad directory |
//! | [`Store::view`] | shows all keys at one index; [`View::diff`] compares two views |
//! | [`Store::latest`] | returns a view with all acknowledged writes, by a [`Waiter`]: for threads and for tasks |
//! | [`Store::set`], [`Store::delete`], [`Store::mkdir`], [`Store::create_in_order`] | write without options |
//! | [`Store::put`], [`Store::remove`] | write with conditions and TTLs; directories |
//! | [`Store::txn`] | changes several keys together, under conditions |
//! | `submit()` instead of `send()` or `commit()` | returns a [`Pending`] at once: a future that can also block or call a function |
//! | [`Store::watch`] | delivers changes, from now on or from a past index: a [`Watch`] |
//! | [`Store::lock`], [`Store::semaphore`], [`Store::election`] | acquire a [`Lock`]; elect a leader |
//! | [`Store::register`], [`Store::lease`] | keep keys alive as long as the process |
//! | [`Store::backup`], [`Store::restore`], [`Store::verify`] | copy a store, and check copies |
//! | [`Store::builder`] | opens a store with other settings |
//! | [`Store::close`] | stops threads that wait while they hold a handle |
//!
//! # Errors
//!
//! An [`Error`] names the reason and the key or file. Errors of the tree have etcd's [`code`](Error::code).
//! If the outcome of a write is unknown, the error [says so](Error::Unavailable).
//!
//! # Features
//!
//! Only `http` needs an async runtime. The crate opens only the sockets that the program names.
//!
//! | feature | adds |
//! | --- | --- |
//! | `cluster` (default) | clusters: `Builder::listen`, `Store::cluster` |
//! | `http` | the `http` module: etcd's v2 API over a store, on axum and tokio |
//! | `tls` | TLS for that API, and between members |
//! | `settings-file` | a file as a layer of settings: `SettingsBuilder::file` |
//! | `stream` | `Watch`, `Updates` and `Leaders` as streams of `futures_core` |
//! | `testing` | the `testing` module: a cluster in one process, with faults, for the tests of your program |
//! | `tracing` | events for the crate `tracing` when a problem starts and ends, with the target `spinney::health`; problems of settings, with `spinney::settings` |
//! | `cli` | the program `spinney`: a server, and etcdctl's v2 commands |
//! | `client` | that program without the server |
//!
//! # Clusters
//!
//! With `Builder::listen`, the store is a member of a cluster. A write returns when a majority of the members
//! has it on disk. [`Store::get`] reads from this member; [`Store::get_latest`] is a linearizable read.
//! `Store::cluster` returns and changes the members.

#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(feature = "client")]
pub mod cli;
#[cfg(any(feature = "client", feature = "http"))]
mod compat;
mod deprecated;
#[cfg(feature = "client")]
mod dial;
mod engine;
pub mod error;
#[cfg(feature = "http")]
pub mod http;
pub mod locks;
#[cfg(any(feature = "connect", feature = "http"))]
mod mirror;
mod model;
#[cfg(feature = "cluster")]
mod net;
mod node;
mod os;
#[cfg(feature = "cli")]
mod parsers;
#[cfg(any(feature = "cli", feature = "tracing"))]
mod problem;
mod raft;
mod replica;
pub mod settings;
mod store;
#[cfg(feature = "stream")]
mod stream;
#[cfg(test)]
#[path = "../tests/support/sizes.rs"]
mod test_sizes;
#[cfg(feature = "testing")]
pub mod testing;
#[cfg(any(feature = "client", feature = "tls"))]
mod tls;
mod tree;
mod wal;
mod watch;

pub use engine::{Durability, Outcome, Pending};
#[doc(inline)]
pub use error::Error;
pub use model::event::{Action, Change, Event, Resync};
pub use model::ids::{Index, Timestamp};
pub use model::key::{KEY_PARTS_MAX, Key};
pub use node::Node;
pub use store::{
    Builder, CheckBuilder, Delete, Difference, IntoValue, LogStatus, Put, Status, Store, Transaction, View,
    Waiter, WatchBuilder, WeakStore, backup,
};
pub use watch::{Subscription, Watch, WatchIter, WatchStats};

// Paths from before the modules. Programs use them, but the front page does not list them.
#[doc(hidden)]
pub use self::{
    backup::{BackupInfo, ClusterRecovery, LostMember, RESTORE_INDEX_JUMP},
    cluster::{ClusterId, Identity, LogIndex, MemberId, Term},
    error::{KeyError, LeaderError, RecvError, RecvTimeoutError, TryRecvError, WalError},
    locks::{Election, Leader, Leaders, Lease, Lock, LockBuilder, Loss, Registration},
    settings::{Applied, Current, Guard, Live, Origin, Problem, Secret, SettingsBuilder, Updates},
};
#[cfg(feature = "cluster")]
#[doc(hidden)]
pub use self::{
    cluster::{Cluster, MemberInfo, RejectedConnections, Rejection},
    error::{NetError, Refusal},
};
#[cfg(all(feature = "cluster", feature = "tls"))]
#[doc(hidden)]
pub use cluster::PeerTls;
#[cfg(feature = "cluster")]
#[doc(hidden)]
#[allow(deprecated, reason = "programs use them")]
pub use deprecated::TurnedAway;
#[doc(hidden)]
#[allow(deprecated, reason = "programs use them")]
pub use deprecated::{Denied, Survivor};

/// Clusters: several stores that replicate one tree by Raft.
///
/// `Builder::listen` makes a store a member. The first members name each other in `Builder::peers`, and later ones
/// `Builder::join` any member. Each member has all data. Three voters tolerate the failure of one, five that of two.
///
/// | call | in a cluster |
/// | --- | --- |
/// | [`Store::set`] and other writes | work on any member, and return when a majority has them on disk |
/// | [`Store::get`], [`Store::view`], watches | use this member's memory: they work without a majority, and can be behind |
/// | [`Store::get_latest`], [`Store::latest`] | see each write that any member has acknowledged |
/// | `Store::cluster` | returns a `Cluster`, which lists and changes the members |
///
/// ```
/// # #[cfg(feature = "cluster")] {
/// # let data = tempfile::tempdir().unwrap();
/// let store = spinney::Store::builder().dir(data.path()).member("n1").listen("127.0.0.1:0").open()?;
/// let cluster = store.cluster().expect("the store listens");
/// for member in cluster.members() {
///     println!("{} at {:?}, voter: {}", member.name, member.peer_addresses, member.is_voter);
/// }
/// assert!(cluster.is_leader() && store.status().problems.is_empty());
/// # }
/// # Ok::<(), spinney::Error>(())
/// ```
///
/// Without a majority, a write fails after `Builder::request_timeout`, and [`Error::may_have_applied`] tells whether
/// it is safe to repeat. Members on other machines need `Builder::secret` or `Builder::peer_tls`.
///
/// The ids are here without the feature `cluster`, too: a single store is a cluster of one.
pub mod cluster {
    pub use crate::model::ids::{ClusterId, LogIndex, MemberId, Term};
    #[cfg(all(feature = "cluster", feature = "tls"))]
    pub use crate::net::PeerTls;
    #[cfg(feature = "cluster")]
    pub use crate::net::{RejectedConnections, Rejection};
    #[cfg(feature = "cluster")]
    pub use crate::store::{Cluster, MemberInfo};
    pub use crate::wal::Identity;
}

/// Replication statistics of a cluster member, from [`Cluster::traffic`].
#[cfg(feature = "cluster")]
pub mod traffic {
    pub use crate::engine::{Flow, Follower, Latency, Traffic};
}

/// Internal modules, for the tests, benches and fuzz targets of this crate. They are not part of the API and
/// can change with any version.
#[doc(hidden)]
pub mod internals {
    /// Encoding of stored and sent data.
    pub mod codec {
        pub use crate::model::codec::*;
    }
    /// Entries of the Raft log.
    pub mod entry {
        pub use crate::model::entry::*;
    }
    /// Tree of keys.
    pub mod tree {
        pub use crate::tree::*;
    }
    /// Write-ahead log, snapshots and disks.
    pub mod wal {
        pub use crate::wal::*;
    }
    /// Open and recover stores on any disk.
    pub use crate::store::{open_on, recover_cluster_on};
    /// Duplicate detection for proposals.
    pub mod dedup {
        pub use crate::model::dedup::*;
    }
    /// Number of a member's start.
    pub use crate::model::ids::BootId;
    /// Cluster member without threads, clock and sockets.
    pub mod replica {
        pub use crate::replica::*;
        pub use crate::watch::HistoryLimits;
    }
    /// Network protocol between members.
    #[cfg(feature = "cluster")]
    pub mod net {
        pub use crate::net::*;
    }
    /// Protocol between mirrors and members.
    #[cfg(any(feature = "connect", feature = "http"))]
    pub mod mirror {
        pub use crate::mirror::*;
    }
    /// Messages for joining a cluster.
    #[cfg(feature = "cluster")]
    pub mod joining {
        pub use crate::engine::join_protocol::*;
    }
    /// Bookkeeping of leases, without threads, clock and store.
    pub mod ledger {
        pub use crate::locks::ledger::*;
    }
    /// Parsers of files, settings and events.
    #[cfg(feature = "cli")]
    pub mod parsers {
        pub use crate::parsers::*;
    }
    /// Raft implementation.
    pub mod raft {
        pub use crate::raft::*;
    }
}

/// Code examples of the manual, as doctests.
#[cfg(doctest)]
mod manual {
    #[cfg(feature = "http")]
    #[doc = include_str!("../README.md")]
    struct Readme;
    #[cfg(feature = "testing")]
    #[doc = include_str!("../docs/library.md")]
    struct Library;
    #[doc = include_str!("../docs/locks.md")]
    struct Locks;
    #[cfg(feature = "cluster")]
    #[doc = include_str!("../docs/cluster.md")]
    struct Cluster;
    #[cfg(feature = "http")]
    #[doc = include_str!("../docs/http-api.md")]
    struct HttpApi;
    #[doc = include_str!("../docs/settings.md")]
    struct Settings;
}
