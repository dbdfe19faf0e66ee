//! The commands of 0.11, which state neither facts nor a purpose.
//!
//! They come from its logs, members and mirrors, and only their shape can tell what they are for. While a member of 0.11
//! is left, all commands are also sent in this form. `base/node/unrecorded.rs` reads the nodes that they write.

use super::{
    AttributedTransaction, Check, Command, CreateInOrder, Delete, Expect, Facts, Operation, OperationRef,
    Purpose, PutCommand, PutMode, Transaction, Value,
};
use crate::base::model::ids::Index;
use crate::base::model::key::{self, Key};
use crate::base::node::meaning::{CLAIMS_NAME, TICKETS_NAME, WORKERS_NAME};
use crate::base::node::ticket::Ticket;

/// The value, otherwise unused, of a refresh that renews a registration.
const REGISTRATION_MARKER: [u8; 1] = [0xff];

/// The name of an empty directory that makes sure that its parent exists, and so can be deleted.
const PLACEHOLDER: &str = "_";

/// Whether `put` is from 0.11, and renews a registration.
pub(super) fn renews_registration(put: &PutCommand) -> bool {
    put.refresh && !put.facts.is_recorded() && *put.value.0 == REGISTRATION_MARKER
}

/// Returns the purpose that a `transaction` of 0.11 appears to have.
pub(super) fn purpose(transaction: &Transaction, has_note: bool) -> Purpose {
    let count = |wanted: fn(OperationRef<'_>) -> bool| transaction.iter().filter(|one| wanted(*one)).count();
    let pushes =
        count(|one| matches!(one, OperationRef::CreateInOrder(_)) && one.key().name() == TICKETS_NAME);
    let finishes = count(|one| one.is_delete() && is_in(one.key(), TICKETS_NAME));
    let checks_index = |key: &Key| {
        transaction.checks.iter().any(|check| check.key == *key && matches!(check.expect, Expect::Index(_)))
    };

    match &transaction.operations[..] {
        _ if pushes > finishes => Purpose::Push,
        [Operation::Delete(Delete { key, dir: true, recursive: false, .. })]
            if checks_index(key) && !has_note =>
        {
            Purpose::Cleanup
        }
        [Operation::CreateInOrder(worker)] if is_worker(worker) => Purpose::Claim,
        // This version's claims and their ends. No log of 0.11 has a ticket of form 2 or 3, so its replay stays the same.
        [Operation::CreateInOrder(worker), Operation::Put(ticket), ..]
            if is_worker(worker) && writes_newer_ticket(ticket, transaction) =>
        {
            Purpose::Claim
        }
        [Operation::Put(ticket)] if writes_newer_ticket(ticket, transaction) => Purpose::Claim,
        [Operation::Put(ticket), Operation::Delete(record)]
            if writes_newer_ticket(ticket, transaction) && is_in(&record.key, CLAIMS_NAME) =>
        {
            Purpose::Claim
        }
        [Operation::Put(record)] if is_in(&record.key, CLAIMS_NAME) && checks_index(&record.key) => {
            Purpose::Claim
        }
        _ => Purpose::Edit,
    }
}

fn is_worker(create: &CreateInOrder) -> bool {
    create.directory.name() == WORKERS_NAME && create.ttl_ms.is_some()
}

/// Whether `put` writes a ticket of form 2 or 3, or `transaction` requires that it replaces one.
fn writes_newer_ticket(put: &PutCommand, transaction: &Transaction) -> bool {
    let is_newer = |value: &Value| str::from_utf8(&value.0).is_ok_and(Ticket::has_fields);
    let expects_newer =
        |check: &Check| check.key == put.key && matches!(&check.expect, Expect::Value(old) if is_newer(old));
    is_in(&put.key, TICKETS_NAME) && (is_newer(&put.value) || transaction.checks.iter().any(expects_newer))
}

fn is_in(key: &Key, dir_name: &str) -> bool {
    key::parent(key).map(key::name) == Some(dir_name)
}

impl Command {
    /// Returns this command in the form that 0.11 understands. `is_dir` tells whether the local tree has a directory at a
    /// key, or returns `None` if it has no node there.
    ///
    /// Version 0.11 cannot replace whatever is at a key. So such a put fails, and changes nothing, if it finds a
    /// file where the local tree had a directory or nothing, or the reverse.
    #[must_use]
    pub fn without_statements(self, is_dir: impl Fn(&Key) -> Option<bool>) -> Self {
        match self {
            Self::Put(put) if put.mode != PutMode::Replace => {
                Self::Put(PutCommand { facts: Facts::UNRECORDED, omits_value: false, ..put })
            }
            Self::CreateInOrder(mut create) => {
                create.facts = Facts::UNRECORDED;
                Self::CreateInOrder(create)
            }
            Self::Put(_) | Self::Transaction(_) | Self::AdvanceIndex(_) | Self::Attributed(_) => {
                let mut attributed = AttributedTransaction::from(self);
                remove_statements(&mut attributed.transaction, is_dir);
                attributed.into()
            }
            Self::Delete(_)
            | Self::Expire
            | Self::V3(_)
            | Self::BeginLineage(_)
            | Self::EnableGrace
            | Self::EnablePruning => self,
        }
    }
}

fn remove_statements(transaction: &mut Transaction, is_dir: impl Fn(&Key) -> Option<bool>) {
    let purpose = std::mem::replace(&mut transaction.purpose, Purpose::Unstated);
    for check in transaction.checks.iter_mut().filter(|check| matches!(check.expect, Expect::Content(_))) {
        // This condition never holds, so the writer tries again.
        check.expect = Expect::Index(Index::new(u64::MAX));
    }
    for mut operation in std::mem::take(&mut transaction.operations) {
        match &mut operation {
            Operation::Put(put) => {
                put.facts = Facts::UNRECORDED;
                put.omits_value = false;
                if put.refresh && purpose == Purpose::Registration {
                    put.value = Value::new(REGISTRATION_MARKER);
                }
                if put.mode == PutMode::Replace {
                    put.mode = PutMode::Set;
                    if is_dir(&put.key).unwrap_or(put.dir) {
                        transaction.operations.extend(removal_of_directory(&put.key));
                    }
                }
            }
            Operation::CreateInOrder(create) => create.facts = Facts::UNRECORDED,
            Operation::Delete(_) => {}
        }
        transaction.operations.push(operation);
    }
}

/// Returns the operations that remove the directory at `key`, and also succeed if there is no node.
fn removal_of_directory(key: &Key) -> impl Iterator<Item = Operation> {
    let placeholder = key.join(PLACEHOLDER).ok().map(|key| {
        Operation::Put(PutCommand {
            dir: true,
            facts: Facts::UNRECORDED,
            ..PutCommand::set(key, Value::default())
        })
    });
    let delete = Delete { key: key.clone(), dir: false, recursive: true, condition: None };
    placeholder.into_iter().chain([Operation::Delete(delete)])
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::store::Store;

    const TICKET: &str = "/mail/order/00000000000000000002";
    const WAITING: &str = "2/a%2Fb/g/5//0/0/0/waiting";
    const CLAIMED: &str = "2/a%2Fb/g/5//1/0/0/claimed/7";

    fn for_0_11(transaction: crate::Transaction<'_>) -> Command {
        transaction.into_command().unwrap().without_statements(|_| None)
    }

    #[test]
    fn a_queue_and_its_claims_are_recognised_while_a_member_of_0_11_is_left() {
        let store = Store::in_memory();
        let push =
            store.txn().set("/mail/tasks/a%2Fb", 1).put("/mail/order", |put| put.value(WAITING).in_order());
        let push = for_0_11(push);
        assert_eq!(push.purpose(), Purpose::Push);
        assert!(store.engine().write(push).is_ok());
        assert!(store.get("/mail").unwrap().is_queue());

        let worker = || {
            store
                .txn()
                .put("/mail/workers", |put| put.value("shared 7\n").ttl(Duration::from_secs(9)).in_order())
        };
        let record = "/mail/claims/00000000000000000002";
        for (transaction, purpose) in [
            (worker().set(TICKET, CLAIMED), Purpose::Claim),
            (worker().set(TICKET, CLAIMED).delete(record), Purpose::Claim),
            (store.txn().set(TICKET, WAITING), Purpose::Claim),
            (store.txn().set(TICKET, WAITING).delete(record), Purpose::Claim),
            (worker().set(TICKET, "a book"), Purpose::Edit),
            (store.txn().set(TICKET, "2/3"), Purpose::Edit),
            (store.txn().set("/mail/port", WAITING), Purpose::Edit),
        ] {
            assert_eq!(for_0_11(transaction).purpose(), purpose);
        }
    }
}
