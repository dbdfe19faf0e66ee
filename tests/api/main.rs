//! Public API of a store without a cluster: reads, writes, conditions, transactions, watches, expiry, and the
//! tree.
//!
//! Tests belong here if they check what a program can rely on, independent of disks and other members.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should not")]

mod errors;
mod expiry;
mod first_version;
mod layers;
mod limits;
mod locks;
mod manual;
#[path = "../support/model/mod.rs"]
mod model;
mod paths;
mod second_version;
mod settings;
mod store;
#[path = "../support/mod.rs"]
mod support;
mod threads;
#[cfg(feature = "tracing")]
mod tracing;
mod tree_model;
mod tree_replay;
mod tree_scripts;
mod v2_conformance;
mod waiting;
