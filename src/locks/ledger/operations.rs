//! Operations that leases write. All versions of the protocol between members know them.

use std::time::Duration;

use super::Target;
use crate::base::model::ids::ttl_millis;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::state::tree::{
    Check, Condition, CreateInOrder, Delete, Expect, Operation, Put, PutMode, Transaction, Value,
};
use crate::store::IN_ORDER_NAME_BYTES;

/// Upper bound of the encoded size of an operation, a check or an empty transaction, without key and value.
pub(super) const OVERHEAD_BYTES: usize = 40;

/// Upper bound of the encoded size of one operation on `key`, without a value.
pub(super) fn bytes(key: &Key) -> usize {
    key.len() + OVERHEAD_BYTES
}

/// Upper bound of the encoded size of [`put`], with a check and a later renewal of its key.
pub(super) fn put_bytes(target: &Target, value: &[u8]) -> usize {
    3 * (bytes(target.key()) + IN_ORDER_NAME_BYTES) + value.len()
}

/// Writes a new file. The first operation makes the change that watchers see.
pub(super) fn put(target: &Target, value: &[u8], ttl: Duration) -> Vec<Operation> {
    let (value, ttl_ms) = (Value::new(value), Some(ttl_millis(ttl)));
    match target.clone() {
        Target::InOrder(directory) => {
            vec![Operation::CreateInOrder(CreateInOrder { directory, value, ttl_ms, dir: false })]
        }
        Target::Key(key) => {
            // The renewal marks the key as leased: see `is_leased`.
            let renewal = refresh(&key, PutMode::Update, ttl);
            vec![
                Operation::Put(Put { key, mode: PutMode::Set, value, ttl_ms, dir: false, refresh: false }),
                renewal,
            ]
        }
    }
}

/// Renews the file `node`, unless it has changed.
pub(super) fn renew(node: &Node, ttl: Duration) -> Operation {
    refresh(node.key(), PutMode::Swap(Condition { value: None, index: Some(node.modified()) }), ttl)
}

fn refresh(key: &Key, mode: PutMode, ttl: Duration) -> Operation {
    let (key, value) = (key.clone(), Value::default());
    Operation::Put(Put { key, mode, value, ttl_ms: Some(ttl_millis(ttl)), dir: false, refresh: true })
}

/// Requires that `node` has not changed.
pub(super) fn unchanged(node: &Node) -> Check {
    Check { key: node.key().clone(), expect: Expect::Index(node.modified()) }
}

/// Deletes a file or an empty directory, unless it has changed.
pub(super) fn delete(node: &Node) -> Transaction {
    let delete = Delete { key: node.key().clone(), dir: node.is_dir(), recursive: false, condition: None };
    Transaction { checks: vec![unchanged(node)], operations: vec![Operation::Delete(delete)] }
}

/// Deletes a file whose index is not known, if it has this value.
pub(super) fn delete_by_value(key: &Key, value: &[u8]) -> Transaction {
    let condition = Some(Condition { value: Some(Value::new(value)), index: None });
    let delete = Delete { key: key.clone(), dir: false, recursive: false, condition };
    Transaction { checks: Vec::new(), operations: vec![Operation::Delete(delete)] }
}
