//! Builds the operations that write, renew and delete the keys of a lease.

use std::time::Duration;

use super::Target;
use crate::base::model::ids::ttl_millis;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::state::tree::{
    Check, Condition, CreateInOrder, Delete, Expect, Facts, Operation, Purpose, PutCommand, PutMode, Role,
    Transaction, Value,
};
use crate::store::IN_ORDER_NAME_BYTES;

const KEPT_ALIVE: Facts = Facts::of(Role::KeptAlive);

/// Upper bound of the encoded size of an operation, a check or an empty transaction, without key and value.
pub(super) const OVERHEAD_BYTES: usize = 40;

/// Upper bound of the encoded size of one operation on `key`, without a value.
pub(super) fn bytes(key: &Key) -> usize {
    key.len() + OVERHEAD_BYTES
}

/// Returns an upper bound of the bytes that a [`put`] adds to a transaction. It allows for three items: the
/// write itself, a check of the key, and a renewal of the key.
pub(super) fn put_bytes(target: &Target, value: &[u8]) -> usize {
    3 * (bytes(target.key()) + IN_ORDER_NAME_BYTES) + value.len()
}

/// Returns the operations that write a new file with `ttl`. The first one makes the change that watchers see.
pub(super) fn put(target: &Target, value: &[u8], ttl: Duration) -> Vec<Operation> {
    let value = Value::new(value);
    let ttl_ms = Some(ttl_millis(ttl));
    match target.clone() {
        Target::InOrder(directory) => {
            vec![Operation::CreateInOrder(CreateInOrder {
                directory,
                value,
                ttl_ms,
                dir: false,
                facts: KEPT_ALIVE,
            })]
        }
        Target::Key(key) => {
            // The renewal starts the protection of a registration, and marks the directories that go with the key.
            let renewal = refresh(&key, PutMode::Update, ttl);
            vec![
                Operation::Put(PutCommand {
                    key,
                    mode: PutMode::Set,
                    value,
                    ttl_ms,
                    dir: false,
                    refresh: false,
                    omits_value: false,
                    facts: KEPT_ALIVE,
                }),
                renewal,
            ]
        }
    }
}

/// Returns an operation that resets the TTL of the file `node`. It fails if the file was modified since.
pub(super) fn renew(node: &Node, ttl: Duration) -> Operation {
    refresh(node.key(), PutMode::Swap(Condition { value: None, index: Some(node.modified()) }), ttl)
}

fn refresh(key: &Key, mode: PutMode, ttl: Duration) -> Operation {
    let key = key.clone();
    let value = Value::default();
    Operation::Put(PutCommand {
        key,
        mode,
        value,
        ttl_ms: Some(ttl_millis(ttl)),
        dir: false,
        refresh: true,
        omits_value: false,
        facts: KEPT_ALIVE,
    })
}

/// Returns a check that fails if the stored key was modified after `node` was read.
pub(super) fn unchanged(node: &Node) -> Check {
    Check { key: node.key().clone(), expect: Expect::Index(node.modified()) }
}

/// Returns a transaction that deletes a file or empty directory, unless it was modified after `node` was
/// read.
pub(super) fn delete(node: &Node) -> Transaction {
    let delete = Delete { key: node.key().clone(), dir: node.is_dir(), recursive: false, condition: None };
    Transaction {
        checks: vec![unchanged(node)],
        operations: vec![Operation::Delete(delete)],
        purpose: Purpose::Cleanup,
    }
}

/// Returns a transaction that deletes the file at `key` only if it contains `value`. Use it when the file's
/// current modification index is not known.
pub(super) fn delete_by_value(key: &Key, value: &[u8]) -> Transaction {
    let condition = Some(Condition { value: Some(Value::new(value)), index: None });
    let delete = Delete { key: key.clone(), dir: false, recursive: false, condition };
    Transaction { checks: Vec::new(), operations: vec![Operation::Delete(delete)], purpose: Purpose::Cleanup }
}
