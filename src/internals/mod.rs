//! Internal modules, for the tests, benches and fuzz targets of this crate. They are not part of the API and
//! can change with any version.

use std::sync::Arc;

use crate::base::model::event::Change;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::state::tree::Role;
use crate::store::Store;

/// Map of members.
pub use crate::base::collections::SmallMap;
/// Seeded random numbers.
pub use crate::base::model::random::Random;
/// Kinds of the problems that a store reports.
pub use crate::base::problem::ProblemKind;
/// Encoding of stored and sent data.
pub mod codec {
    pub use crate::base::model::codec::*;
}
/// Entries of the Raft log.
pub mod entry {
    pub use crate::base::model::entry::*;
}
/// Tree of keys.
pub mod tree {
    pub use crate::state::tree::*;
    pub use crate::state::wheel;
}
/// Write-ahead log, snapshots and disks.
pub mod wal {
    pub use crate::consensus::wal::*;
}
/// Write through etcd's v3 API without a server.
pub use crate::store::v3::{PendingV3, submit_v3};
/// Open and recover stores on any disk.
pub use crate::store::{open_on, recover_cluster_on};
/// Duplicate detection for proposals.
pub mod dedup {
    pub use crate::base::model::dedup::*;
}
/// Checks of which cluster and timeline a member's data comes from, and whether the member may take part.
pub mod lineage {
    pub use crate::base::model::lineage::*;
    pub use crate::base::model::term_history::*;
    pub use crate::engine::{NewTimeline, backup_of};
    pub use crate::lineage::*;
}
/// Identifies one run of a member, from its start until it stops.
pub use crate::base::model::ids::BootId;
/// Sans-I/O core of a cluster member.
pub mod replica {
    pub use crate::state::replica::*;
    pub use crate::state::watch::HistoryLimits;
}
/// Choice of the members that vote.
pub mod voters {
    pub use crate::consensus::voters::*;
}
/// Network protocol between members.
#[cfg(feature = "cluster")]
pub mod net {
    pub use crate::consensus::net::*;
}
/// Protocol between mirrors and members.
#[cfg(any(feature = "connect", feature = "http"))]
pub mod mirror {
    #[cfg(feature = "connect")]
    pub use crate::engine::mirror::client::{
        Address, Attempt, Cache, CacheHeader, CachedSettings, ConnectError, Greeting, Session,
    };
    pub use crate::engine::mirror::protocol::*;
}
/// A whole member, with the clocks, the network and the threads of a simulation.
#[cfg(feature = "cluster")]
pub mod member {
    pub use crate::engine::Start;
    pub use crate::engine::host::*;
    #[cfg(feature = "testing")]
    pub use crate::engine::{SimulatedEnvironment, SteppedMember, simulate};
    #[cfg(feature = "testing")]
    pub use crate::store::stepped::*;
}
/// Messages for joining a cluster.
#[cfg(feature = "cluster")]
pub mod joining {
    pub use crate::engine::join_protocol::*;
}
/// Sans-I/O bookkeeping of leases.
pub mod ledger {
    pub use crate::locks::ledger::*;
}
/// Sans-I/O planner of a periodic job.
pub mod planner {
    pub use crate::locks::job::planner::*;
}
#[cfg(feature = "cli")]
pub mod parsers;
/// Raft implementation.
pub mod raft {
    pub use crate::consensus::raft::*;
}

/// Returns what the tools take `node` for, without regard to the directories above it.
#[must_use]
pub fn role_of(node: &Node) -> Role {
    if node.is_kept_alive() { Role::KeptAlive } else { node.facts().role().unwrap_or(Role::Data) }
}

/// Whether `node` records what it is, which the nodes of 0.11 do not.
#[must_use]
pub fn has_facts(node: &Node) -> bool {
    node.facts().is_recorded()
}

/// Returns the index just before the watch history begins, and the history's changes at and below `key`.
#[must_use]
pub fn recorded_changes(store: &Store, key: &Key) -> (Index, Vec<Arc<Change>>) {
    store.recorded_changes(key, true)
}

/// Whether a process keeps the file `node` alive.
#[must_use]
pub fn is_kept_alive(node: &Node) -> bool {
    node.is_kept_alive()
}
