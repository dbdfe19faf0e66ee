//! Several members in this process, over real sockets: replication, membership changes, bootstrap, recovery,
//! and faults of disks, clocks and links.
//!
//! A test belongs here if it needs more than one member, or the network between members, and no binary of
//! its own.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod bootstrap;
mod edits;
mod faults;
mod growing;
mod health;
mod joining;
mod limits;
mod locks;
mod log_time;
mod members;
mod membership;
mod net;
mod old_directory;
#[cfg(all(target_os = "linux", target_env = "gnu", feature = "testing"))]
mod portability;
mod recover;
mod settings;
mod slow_links;
mod starting;
#[path = "../support/mod.rs"]
mod support;
#[cfg(feature = "tls")]
mod tls;
mod v3;
mod voters;
mod whole_system;
mod wrong_address;

use std::time::Duration;

use spinney::testing::Cluster;
use spinney::{Builder, Error, Store};

use support::cluster::start_cluster;

/// Sets an election timeout that no pause of a busy machine reaches, for tests in which the leader must stay.
fn with_steady_leader(builder: Builder) -> Builder {
    builder.election_timeout(Duration::from_secs(2), Duration::from_secs(3))
}

/// Starts three members, and returns the cluster together with their stores.
fn start_three() -> (Cluster, [Store; 3]) {
    let cluster = start_cluster(3, |builder| builder);
    let stores = [0, 1, 2].map(|member| cluster.store(member));
    (cluster, stores)
}

/// Opens a new member that the cluster must refuse, and returns the reason.
fn refusal(builder: &Builder) -> String {
    match builder.clone().open() {
        Err(Error::NotJoined { why }) => why,
        other => panic!("{other:?}"),
    }
}
