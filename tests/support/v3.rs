//! Writes of etcd's v3 API, without a server.

use spinney::internals::submit_v3;
use spinney::internals::tree::Value;
use spinney::internals::tree::v3::{
    self, Action, CommandOutput, Compare, KeyRange, LeaseId, Op, Put, Relation, Revision, Target, Txn,
    V3Metadata,
};
use spinney::{Builder, Error, Store};

/// TTL of a lease that no test outlives, in seconds.
pub(crate) const LONG_TTL_SECONDS: u64 = 3_600;

/// Opens a store, and enables v3.
pub(crate) fn open(builder: Builder) -> Store {
    let store = builder.open().unwrap();
    store.enable_v3().unwrap();
    store
}

pub(crate) fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Op {
    put_with_lease(key, value, 0)
}

pub(crate) fn put_with_lease(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, lease: LeaseId) -> Op {
    Op::Put(Put { key: key.as_ref().into(), value: Some(Value::new(value.as_ref())), lease: Some(lease) })
}

pub(crate) fn delete(key: &str) -> Op {
    Op::Delete(KeyRange::single(key))
}

pub(crate) fn has_value(key: &str, value: impl AsRef<[u8]>) -> Compare {
    let target = Target::Value(Value::new(value.as_ref()));
    Compare { range: KeyRange::single(key), relation: Relation::Equal, target }
}

/// Returns a transaction without comparisons.
pub(crate) fn txn_of(ops: impl IntoIterator<Item = Op>) -> Action {
    Action::Txn(Txn { success: ops.into_iter().collect(), ..Txn::default() })
}

pub(crate) fn grant(id: LeaseId) -> Action {
    Action::Grant { id, ttl_s: LONG_TTL_SECONDS }
}

pub(crate) fn revoke(id: LeaseId) -> Action {
    Action::Revoke { id, writable: None }
}

/// Runs an action that must be valid for the tree. Errors of the store, such as a timeout, are returned.
pub(crate) fn try_run(store: &Store, action: Action) -> Result<CommandOutput, Error> {
    submit_v3(store, action, None).wait().map(Result::unwrap)
}

#[track_caller]
pub(crate) fn run(store: &Store, action: Action) -> CommandOutput {
    try_run(store, action).unwrap()
}

/// Runs one operation, and returns the revision after it.
#[track_caller]
pub(crate) fn write(store: &Store, op: Op) -> Revision {
    run(store, txn_of([op])).revision
}

pub(crate) fn revision(store: &Store) -> Revision {
    v3::revision(store.view().root())
}

/// Returns the value and the v3 metadata of a key.
pub(crate) fn get(store: &Store, key: &str) -> Option<(String, V3Metadata)> {
    v3::get(store.view().root(), key.as_bytes())
        .map(|file| (file.text().unwrap().to_owned(), v3::metadata(file)))
}

/// Returns value and lease of a key.
pub(crate) fn value_and_lease(store: &Store, key: &str) -> Option<(String, LeaseId)> {
    get(store, key).map(|(value, metadata)| (value, metadata.lease))
}
