//! etcd's v2 API. Statuses, headers and bodies imitate etcd 3.4, so that existing clients work unchanged.
//!
//! - [`keys`] serves `/v2/keys`: reads, writes and watches. Start reading there.
//! - [`members`] serves `/v2/members`, which lists and changes the members of the cluster.
//! - [`stats`] provides the counters for `/v2/stats`.
//! - [`encode`] and [`error`] write nodes, changes and errors in etcd's JSON format. Spinney's own
//!   [`routes`](super::routes) use them too.
//!
//! The users and roles of `/v2/auth` are in [`auth`](super::auth), because all APIs share them.

pub(super) mod encode;
pub(super) mod error;
pub(super) mod keys;
pub(super) mod members;
pub(super) mod stats;
