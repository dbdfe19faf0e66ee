//! Decides which [`Facts`] a written node records, from what its writer states and from the node that it replaces.
//!
//! Changing a rule here requires a new kind of command, because members would otherwise disagree, and old logs would replay
//! differently.

use super::{Facts, PutCommand, Role};
use crate::base::node::Node;

/// Returns the facts of a new node. `previous` is the file that it replaces.
///
/// An operator who sets a password or repairs a task does not state what the key is, so the new file inherits that. It is
/// not kept alive, because the holder's renewals refer to the old file.
#[inline]
pub(super) fn of_new_node(stated: Facts, previous: Option<&Node>) -> Facts {
    let Some(inherited) = previous.map(Node::facts).filter(|facts| facts.is_recorded()) else {
        return stated;
    };
    let role = match (stated.role(), inherited.role()) {
        (None | Some(Role::Data), Some(Role::InQueue)) => Role::InQueue,
        (role, _) => role.unwrap_or(Role::Data),
    };
    Facts::of(role).secret_if(stated.is_secret() || inherited.is_secret())
}

/// Returns the facts of the file `existing` after `put` has refreshed it, or has written it under a condition.
///
/// If the file has a TTL already, a refresh or a write of the same value renews it. That is how etcd's v2 clients keep a key
/// alive. The fact then stays while the holder changes the value.
pub(super) fn of_update(put: &PutCommand, existing: &Node) -> Facts {
    let facts = of_new_node(put.facts, Some(existing));
    let is_kept_alive = || {
        existing.deadline().is_some()
            && put.ttl_ms.is_some()
            && (put.refresh || existing.is_kept_alive() || *put.value.0 == *existing.value())
    };
    if facts.role() == Some(Role::Data) && is_kept_alive() {
        Facts::of(Role::KeptAlive).secret_if(facts.is_secret())
    } else {
        facts
    }
}
