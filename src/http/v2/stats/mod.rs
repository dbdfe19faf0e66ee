//! Counters of `/v2/stats`: of the requests to the store, and of the messages between members.

mod cluster;
mod store;

pub(crate) use cluster::ClusterStats;
pub(crate) use store::{RequestKind, Stats};
