//! Recognition of leased keys, which a running process keeps alive.
//!
//! A revert, an import and a restore leave them alone: a copy of such a key would stand for a holder that is gone, and
//! its deletion would end a lock. The node alone decides, so the result is the same in a view, a backup and a response.

use super::queue;
use crate::node::Node;

/// Whether `node` is a leased key: a contender for a lock, or a file whose TTL was renewed.
pub(crate) fn is_leased(node: &Node) -> bool {
    let has_ttl = node.deadline().is_some();
    !node.is_dir()
        && (is_renewed(has_ttl, node.created().get(), node.modified().get())
            || is_contender(node.name(), node.value()))
}

/// Whether a file with these indexes was renewed. A lease renews each key in the transaction that writes it.
pub(crate) fn is_renewed(has_ttl: bool, created: u64, modified: u64) -> bool {
    has_ttl && modified > created
}

/// Whether a file with this name and value is a contender for a lock, or a copy of one.
pub(crate) fn is_contender(name: &str, value: &[u8]) -> bool {
    queue::decode(name, value).is_some()
}
