//! Which directories a write can change. Guards and the pipeline choose their writes by these functions.

use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::state::tree::v3::Action;
use crate::state::tree::{Command, OperationRef};

/// Directory of the store's own data, which is no part of the users' tree.
pub(crate) const OWN_DIRECTORY: &str = "/_spinney";

/// Returns true if `command` can change more than TTLs in the directory `dir`.
pub(super) fn may_change_content(command: &Command, dir: &Key) -> bool {
    match command.v3_action() {
        Some(Action::Txn(txn)) => txn.may_change(dir),
        _ => {
            command.operations().any(|operation| !operation.is_renewal() && may_change(operation, dir, None))
        }
    }
}

/// Returns true if `operation` can change the directory `dir`. Renewing a key that already has a TTL in the
/// tree `root` does not count as a change.
pub(super) fn may_change(operation: OperationRef<'_>, dir: &Key, root: Option<&Node>) -> bool {
    let has_ttl = |key: &Key| root.and_then(|root| root.descendant(key)?.deadline()).is_some();
    match operation {
        OperationRef::Put(put) => overlaps(&put.key, dir) && !(operation.is_renewal() && has_ttl(&put.key)),
        OperationRef::Delete(delete) => overlaps(&delete.key, dir),
        OperationRef::CreateInOrder(create) => is_within(&create.directory, dir),
    }
}

/// Returns true if a write to `key` can change `dir`, because `key` is `dir` itself, a descendant or an
/// ancestor.
pub(super) fn overlaps(key: &Key, dir: &Key) -> bool {
    #[cfg(test)]
    tests::COMPARISONS.set(tests::COMPARISONS.get() + 1);
    is_within(key, dir) || dir.is_below(key)
}

/// Returns true if `key` is `dir` or below it. The store's internal keys in `/_spinney` do not count as being
/// below the root.
pub(super) fn is_within(key: &Key, dir: &Key) -> bool {
    (key == dir || key.is_below(dir)) && (!is_own(key) || is_own(dir))
}

/// Returns true if `command` changes keys, and all of them are in [`OWN_DIRECTORY`].
pub(super) fn changes_only_own_keys(command: &Command) -> bool {
    command.operations().next().is_some() && command.operations().all(|operation| is_own(operation.key()))
}

fn is_own(key: &Key) -> bool {
    key.parts().next() == Some(&OWN_DIRECTORY[1..])
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::Arc;

    use super::*;
    use crate::Store;
    use crate::engine::GuardedDirectory;

    thread_local! {
        /// How often this thread has compared a key with a guarded directory.
        pub(super) static COMPARISONS: Cell<usize> = const { Cell::new(0) };
    }

    #[test]
    fn a_write_is_compared_only_with_the_guards_on_its_path() {
        let [few, many] = [10, 1000].map(|count| {
            let store = Store::in_memory();
            for tenant in 0..count {
                let dir = Arc::new(Key::parse(&format!("/tenants/{tenant}")).unwrap());
                let guard = GuardedDirectory { dir, check: Some(Box::new(|_, _| Ok(()))) };
                store.engine().add_guard(&Arc::new(guard)).unwrap();
            }
            store.set("/tenants/unguarded", 1).unwrap();
            store.set("/tenants/1/rate", 1).unwrap();
            COMPARISONS.take()
        });
        assert!(few > 0);
        assert_eq!(many, few);
    }
}
