//! The statistics of `/v2/stats`. [`StoreCounters`] counts the requests to the store, and [`ClusterStats`]
//! describes the replication messages between members. The handlers are in
//! [`status`](crate::http::routes::status).

mod cluster;
mod store;

pub(crate) use cluster::ClusterStats;
pub(crate) use store::{RequestKind, StoreCounters};
