//! Counters of `/v2/stats`: of the requests to the store, and of the messages between members.

mod cluster;
mod store;

pub(super) use cluster::ClusterStats;
pub(super) use store::{RequestKind, Stats};
