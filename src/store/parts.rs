//! Turns operations that were planned on a view of the tree into conditional transactions, called *parts*.
//!
//! A revert or a copy can be larger than one transaction, so it is split. Each operation comes with
//! conditions that its own key is still as the plan has found it. Writes to other keys therefore do not
//! conflict with the operation, and neither do renewals: a key with a TTL may be renewed at any time.

use std::collections::BTreeSet;
use std::iter::once;
use std::sync::Arc;

use super::View;
use crate::base::model::codec;
use crate::base::model::event::Change;
use crate::base::model::ids::Index;
use crate::base::model::key::{self, Key};
use crate::base::node::Node;
use crate::base::node::meaning::{CLAIMS_NAME, TICKETS_NAME};
use crate::error::Error;
use crate::state::tree::{
    AttributedTransaction, Attribution, Check, Command, Expect, Operation, PutMode, Transaction, Value,
    is_permanent, newest_and_count,
};

/// An upper bound for the tags and lengths that a command needs besides its conditions, operations and note.
const FRAMING_BYTES: usize = 32;

/// A condition repeats a value only up to this size, so that it fits into a log record beside the largest write.
const COMPARED_BYTES_MAX: usize = 1 << 10;

/// Splits `operations` into commands of at most `bytes_max`, which must be applied in order. An operation
/// that is larger by itself gets a command of its own. No operation may delete what an earlier operation has
/// written.
pub(crate) fn split(view: &View, operations: Vec<Operation>, note: &str, bytes_max: usize) -> Vec<Command> {
    let bytes_max = bytes_max.saturating_sub(note.len() + FRAMING_BYTES);
    let mut parts = Vec::new();
    let mut part = Transaction::default();
    let mut part_bytes = 0;
    let mut deleted = BTreeSet::new();
    let mut last_written: Option<Key> = None;

    for mut operation in operations {
        let checks = match &mut operation {
            // The view no longer describes a key that an earlier operation deletes. Such a key must be missing
            // when it is written, which the write itself can check.
            Operation::Put(put) if with_ancestors(&put.key).any(|path| deleted.contains(path)) => {
                put.mode = PutMode::Create;
                Vec::new()
            }
            Operation::Put(put) => {
                // The put would otherwise bring an expired directory back, without its TTL.
                let above = with_ancestors(&put.key).skip(1).filter_map(|path| view.root().descendant(path));
                let expiring =
                    above.filter(|dir| dir.deadline().is_some()).map(|dir| same_node(view, dir.key()));
                expiring.chain([same_node(view, &put.key)]).collect()
            }
            Operation::Delete(delete) => {
                deleted.insert(delete.key.clone());
                match view.root().descendant(&delete.key) {
                    Some(dir) if dir.is_dir() && delete.recursive => same_content(view, dir, bytes_max),
                    _ => {
                        once(same_node(view, &delete.key)).chain(stays_unclaimed(view, &delete.key)).collect()
                    }
                }
            }
            Operation::CreateInOrder(_) => Vec::new(),
        };

        let bytes = codec::encoded_len(&checks) + codec::encoded_len(&operation);
        if part_bytes > 0 && part_bytes + bytes > bytes_max {
            parts.push(with_note(std::mem::take(&mut part), note));

            // Another client may delete the whole target between two parts. Without this condition, the remaining
            // parts would create a fragment of it and report success, and a rename would then delete its source.
            if let Some(key) = &last_written {
                part.checks.push(Check { key: key.clone(), expect: Expect::Present });
            }
            part_bytes = codec::encoded_len(&part.checks);
        }

        // A key with a TTL is not suitable for that condition, because it may expire in the meantime.
        if let Operation::Put(put) = &operation
            && put.ttl_ms.is_none()
        {
            last_written = Some(put.key.clone());
        }
        part.checks.extend(checks);
        part.operations.push(operation);
        part_bytes += bytes;
    }

    if part_bytes > 0 {
        parts.push(with_note(part, note));
    }
    parts
}

/// Submits parts, and collects their changes, also over several plans of one call.
pub(super) struct PartWriter<S> {
    submit: S,
    changes: Vec<Arc<Change>>,
}

impl<S: Fn(Command) -> F, F: Future<Output = Result<Vec<Arc<Change>>, Error>>> PartWriter<S> {
    pub(super) fn new(submit: S) -> Self {
        Self { submit, changes: Vec::new() }
    }

    /// Applies `parts` in order, until one fails.
    pub(super) async fn write(&mut self, parts: Vec<Command>) -> Result<(), Error> {
        for part in parts {
            let pending = (self.submit)(part);
            self.changes.extend(pending.await?);
        }
        Ok(())
    }

    pub(super) fn has_written(&self) -> bool {
        !self.changes.is_empty()
    }

    /// Returns all changes if the call's `result` is a success. Otherwise, the error tells whether any were made.
    pub(super) fn finish(self, result: Result<(), Error>) -> Result<Vec<Arc<Change>>, Error> {
        match result {
            Ok(()) => Ok(self.changes),
            Err(error) if self.has_written() => Err(interrupted(error)),
            Err(error) => Err(error),
        }
    }
}

/// Wraps the error of a part that has failed after earlier parts were applied. The plain error would tell the
/// caller that nothing was written.
pub(crate) fn interrupted(error: Error) -> Error {
    let cause = match error {
        Error::Unavailable { cause, .. } => cause,
        // The text of a failed comparison can contain a value.
        Error::CompareFailed { .. } => Arc::new(Error::InvalidRequest {
            reason: "another client has changed one of the keys after a part of them was written",
        }),
        error => Arc::new(error),
    };
    Error::Unavailable { may_have_applied: true, cause }
}

/// Converts `transaction` to a command with `note`, which may be empty.
pub(super) fn with_note(transaction: Transaction, note: &str) -> Command {
    let note = if note.is_empty() { None } else { Some(note.to_owned()) };
    AttributedTransaction { transaction, advance_to: None, attribution: Attribution { author: None, note } }
        .into()
}

/// Returns the condition that nothing at or below `key` has changed since `view`, not even by a renewal.
pub(super) fn unchanged(view: &View, key: &Key) -> Check {
    // A write shows as a newer index, but a delete shows only as a smaller number of nodes.
    let (_, nodes) = view.root().descendant(key).map_or_else(Default::default, newest_and_count);
    Check { key: key.clone(), expect: Expect::Unchanged { since: view.index(), nodes } }
}

/// If `key` is the ticket of a task without a claim, returns the condition that no worker of 0.11 claims it. Such a
/// claim does not change the ticket.
fn stays_unclaimed(view: &View, key: &Key) -> Option<Check> {
    let queue = key.parent().filter(|part| part.name() == TICKETS_NAME)?.parent()?;
    let claim = queue.join(CLAIMS_NAME).ok()?.join(key.name()).ok()?;
    let is_unclaimed = view.root().descendant(&queue)?.is_queue() && view.root().descendant(&claim).is_none();
    is_unclaimed.then_some(Check { key: claim, expect: Expect::Absent })
}

/// Returns the condition that the node at `key` is as in `view`. The content of a directory is not compared.
fn same_node(view: &View, key: &Key) -> Check {
    let expect = match view.root().descendant(key) {
        None => Expect::Absent,
        // Renewing a TTL changes the file's index, but not its value.
        Some(file)
            if !file.is_dir() && file.deadline().is_some() && file.value().len() <= COMPARED_BYTES_MAX =>
        {
            Expect::Value(Value::new(file.value()))
        }
        Some(node) => Expect::Index(node.modified()),
    };
    Check { key: key.clone(), expect }
}

/// Returns the conditions that `dir` contains the same keys as in `view`, and that no permanent key has
/// changed.
///
/// To tolerate TTL renewals, the conditions must name each sibling of a key with a TTL. If that takes more
/// than `bytes_max`, the result is a single condition, which a renewal does break.
fn same_content(view: &View, dir: &Node, bytes_max: usize) -> Vec<Check> {
    // Collect the files that may be renewed, and the directories above them.
    let mut renewable = BTreeSet::new();
    for file in dir.descendants_with_hidden().filter(|node| !node.is_dir() && !is_permanent(node)) {
        for path in with_ancestors(file.key()) {
            if !renewable.insert(path) {
                break;
            }
        }
    }
    if renewable.is_empty() {
        return vec![unchanged(view, dir.key())];
    }

    // No change is newer than the greatest index, so the first condition compares only the number of nodes.
    // If the number is the same and all known nodes still exist, then no node has been added either.
    let (_, nodes) = newest_and_count(dir);
    let same_count = Expect::Unchanged { since: Index::new(u64::MAX), nodes };
    let mut checks = vec![Check { key: dir.key().clone(), expect: same_count }];
    let mut bytes = 0;
    let mut pending = vec![dir];
    while let Some(node) = pending.pop() {
        let check = if renewable.contains(node.key().as_str()) {
            pending.extend(node.entries().into_iter().flat_map(|children| children.iter()));
            Check { key: node.key().clone(), expect: Expect::Present }
        } else {
            unchanged(view, node.key())
        };

        bytes += codec::encoded_len(&check);
        if bytes > bytes_max {
            return vec![unchanged(view, dir.key())];
        }
        checks.push(check);
    }
    checks
}

/// Iterates over `path` and the directories above it, upwards.
fn with_ancestors(path: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(path), |path| key::parent(path))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::store::Store;

    const TTL: Duration = Duration::from_secs(900);

    /// Plans the deletion of a directory, lets another client `interfere`, and returns whether it still succeeds.
    fn deletion_survives(interfere: fn(&Store) -> crate::store::Transaction<'_>) -> bool {
        let store = Store::in_memory();
        store.txn().set("/app/port", 1).set("/app/db/url", 1).commit().unwrap();
        store.put("/app/web/1").ttl(TTL).send().unwrap();
        let deletion = store.txn().remove("/app", |delete| delete.recursive());
        let mut parts = split(&store.view(), deletion.into_operations().unwrap(), "", usize::MAX);

        interfere(&store).commit().unwrap();
        store.engine().write(parts.remove(0)).is_ok()
    }

    #[test]
    fn the_planned_removal_of_a_task_fails_if_a_worker_claims_it_first() {
        let store = Store::in_memory();
        let queue = store.queue("/mail").unwrap();
        queue.push(&1).wait().unwrap();
        let operations =
            store.txn().delete(store.list("/mail/order").unwrap()[0].key()).into_operations().unwrap();
        let removal = split(&store.view(), operations, "", usize::MAX).remove(0);

        let _claim = queue.claim().wait().unwrap();
        assert!(matches!(store.engine().write(removal), Err(Error::CompareFailed { .. })));
    }

    #[test]
    fn a_rename_keeps_its_source_if_the_target_is_deleted_between_two_parts() {
        let store = Store::in_memory();
        store.txn().set("/old/a", 1).set("/old/b", 2).commit().unwrap();
        let rename =
            store.txn().set("/new/a", 1).set("/new/b", 2).remove("/old", |delete| delete.recursive());
        let mut parts = split(&store.view(), rename.into_operations().unwrap(), "", 0);
        assert_eq!(parts.len(), 3);

        assert!(store.engine().write(parts.remove(0)).is_ok());
        store.remove("/new").recursive().send().unwrap();
        for part in parts {
            assert!(matches!(store.engine().write(part), Err(Error::CompareFailed { .. })));
        }
        assert!(store.get("/old/a").is_ok());
    }

    #[test]
    fn a_planned_deletion_tolerates_renewals_but_no_other_change_of_its_directory() {
        assert!(deletion_survives(|store| store.txn().set("/other", 1)));
        assert!(deletion_survives(|store| store.txn().put("/app/web/1", |put| put.ttl(TTL).refresh())));
        assert!(deletion_survives(|store| store.txn().put("/app/web/1", |put| put.ttl(TTL).value("now"))));

        assert!(!deletion_survives(|store| store.txn().set("/app/port", 2)));
        assert!(!deletion_survives(|store| store.txn().set("/app/db/url", 2)));
        assert!(!deletion_survives(|store| store.txn().put("/app/web/2", |put| put.ttl(TTL))));
        assert!(!deletion_survives(|store| store.txn().delete("/app/web/1").set("/app/web/2", 1)));
    }
}
