//! etcd's `Cluster` and `Maintenance` services, with which operators inspect and administer a cluster.
//!
//! | module | serves |
//! | --- | --- |
//! | [`members`] | `etcdctl member` and `move-leader` |
//! | [`status`] | `etcdctl endpoint status`, `alarm` and `defrag` |
//! | [`snapshot`] | `etcdctl snapshot save` |
//! | [`hash`] | `etcdctl endpoint hashkv` |
//!
//! These modules keep no state. Where a command of `spinney` does the same job, they translate etcd's
//! messages into the calls that serve that command, and require the same permissions.

pub(super) mod hash;
pub(super) mod members;
pub(super) mod snapshot;
pub(super) mod status;

use super::Call;
use super::wire::Status;
use crate::http::ETCD_VERSION;

/// Checks that the caller has the role `root`, or that authentication is disabled. Like a serializable read,
/// this relies on the users that this member knows, so it works without a leader.
async fn require_root(call: &Call) -> Result<(), Status> {
    Ok(call.local_permissions().await?.check_root()?)
}

/// Catches up with the leader, and then does the same as [`require_root`]. Afterwards, this member knows of
/// all changes of keys, users and members that were acknowledged before the call.
async fn catch_up_as_root(call: &Call) -> Result<(), Status> {
    call.store().catch_up_with_leader().await?;
    require_root(call).await
}
