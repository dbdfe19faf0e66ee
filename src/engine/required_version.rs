//! Records that a log contains [`PutMode::KeepDeadline`], which members before 0.10 cannot decode.
//!
//! From then on, the cluster refuses such members. So a member that restarts while a peer is down can still write
//! that mode, although it does not know the peer's version.
//!
//! The record is an ordinary key, so snapshots keep their format. Its value is the id of the cluster. A restore
//! begins a new log with a new id, which earlier versions may join again.

use crate::base::model::ids::ClusterId;
use crate::base::model::key::Key;
use crate::state::tree::{Command, PutCommand, PutMode, Tree, VERSION_WITH_KEPT_DEADLINES, Value};

const KEPT_DEADLINES_KEY: &str = "/_spinney/kept-deadlines";

/// Returns the oldest version of the protocol whose members can apply the log of `cluster`, which has led to `tree`.
pub(super) fn required_version(tree: &Tree, cluster: ClusterId) -> u16 {
    let record = tree.root().descendant(KEPT_DEADLINES_KEY);
    if record.is_some_and(|record| record.value() == cluster.to_string().as_bytes()) {
        return VERSION_WITH_KEPT_DEADLINES;
    }
    tree.required_version()
}

/// Returns the command after which [`required_version`] is [`VERSION_WITH_KEPT_DEADLINES`].
pub(super) fn kept_deadlines_record(cluster: ClusterId) -> Command {
    Command::Put(PutCommand {
        key: Key::from_canonical(KEPT_DEADLINES_KEY),
        mode: PutMode::Set,
        value: Value::new(cluster.to_string().into_bytes()),
        ttl_ms: None,
        dir: false,
        refresh: false,
    })
}
