//! Recognises the writes that only begin or end claims. Guards let them pass, and a full store admits them.
//!
//! Any client can state a [`Purpose`], so the purpose alone proves nothing. Each operation must also be one that a worker
//! sends, in a directory that the tree knows as a queue. Such a write cannot add, change or remove a task.

use super::{Expect, OperationRef, Purpose, PutCommand, PutMode, Transaction, unstated};
use crate::base::model::ids::Index;
use crate::base::node::Node;
use crate::base::node::contender::contender_id;
use crate::base::node::meaning::{CLAIMS_NAME, TICKETS_NAME, WORKERS_NAME};
use crate::base::node::ticket::{Status, Ticket};
use crate::base::node::unrecorded::is_ticket;

/// The most that claims can add to a ticket or a claim record. It covers the numbers, and the longest reason of a failure.
const STATE_BYTES_MAX: usize = 1_200;

impl Transaction {
    /// Whether this transaction would only begin or end claims in the queues below `root`.
    pub(crate) fn changes_only_claims(&self, root: &Node) -> bool {
        let purpose =
            if self.purpose == Purpose::Unstated { unstated::purpose(self, false) } else { self.purpose };
        matches!(purpose, Purpose::Claim | Purpose::Entries | Purpose::Cleanup)
            && self.iter().all(|operation| self.is_of_claim(operation, root))
    }

    fn is_of_claim(&self, operation: OperationRef<'_>, root: &Node) -> bool {
        let key = operation.key();
        let is_in = |part| is_ticket(key.name()) && root.queue_of_entry(key, part).is_some();
        let is_dir_of_workers = || {
            key.name() == WORKERS_NAME
                && key.parent().is_some_and(|dir| root.descendant(&dir).is_some_and(Node::is_queue))
        };

        match operation {
            OperationRef::CreateInOrder(worker) => {
                is_dir_of_workers()
                    && !worker.dir
                    && worker.ttl_ms.is_some()
                    && contender_id(&worker.value.0).is_some()
            }
            OperationRef::Put(PutCommand {
                mode: PutMode::Set,
                ttl_ms: None,
                dir: false,
                refresh: false,
                value,
                ..
            }) => {
                let text = str::from_utf8(&value.0).unwrap_or_default();
                if is_in(TICKETS_NAME) {
                    let is_small =
                        |new: &Ticket<'_>| text.len() <= new.as_pushed().to_string().len() + STATE_BYTES_MAX;
                    Ticket::recognise(text)
                        .filter(is_small)
                        .is_some_and(|new| self.keeps_task(key, new, root))
                } else {
                    is_in(CLAIMS_NAME)
                        && text.len() <= STATE_BYTES_MAX
                        && Ticket::parse("").with_claim_of_0_11(text).is_some()
                }
            }
            OperationRef::Put(_) => false,
            OperationRef::Delete(delete) if is_dir_of_workers() => !delete.recursive,
            OperationRef::Delete(_) if is_in(WORKERS_NAME) => {
                root.descendant(key).is_none_or(Node::is_kept_alive)
            }
            OperationRef::Delete(_) => is_in(CLAIMS_NAME) && !root.descendant(key).is_some_and(Node::is_dir),
        }
    }

    /// Whether writing `new` at `key` can only change the state of an existing task. If the task is gone, the worker must
    /// learn that from its failed condition, and not from a refusal.
    fn keeps_task(&self, key: &str, new: Ticket<'_>, root: &Node) -> bool {
        let requires_ticket =
            self.checks.iter().filter(|check| check.key == key).any(|check| match check.expect {
                Expect::Present | Expect::Value(_) | Expect::Content(_) => true,
                Expect::Index(index) => index != Index::default(),
                Expect::Unchanged { nodes, .. } => nodes > 0,
                Expect::Absent => false,
            });
        // No worker changes a failed task.
        let is_same_task =
            |old: Ticket<'_>| old.as_pushed() == new.as_pushed() && !matches!(old.status, Status::Failed(_));
        requires_ticket && root.descendant(key).map(Ticket::of).is_none_or(is_same_task)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::model::key::Key;
    use crate::state::tree::{Check, Command, Operation, Value};
    use crate::{Error, Store};

    #[test]
    fn no_other_write_passes_a_guard_by_stating_the_purpose_of_a_claim() {
        let store = Store::in_memory();
        store.queue("/mail").unwrap().task(&1).id("a").push().wait().unwrap();
        store.set("/plain/order/00000000000000000001", "2/a//5//0/0/0/waiting").unwrap();
        let file = store.list("/mail/order").unwrap().remove(0);
        let _guard = store.guard("/", |_| Err("frozen".to_owned())).wait().unwrap();

        let set = |key: &str, value: &str| {
            Operation::Put(PutCommand::set(Key::parse(key).unwrap(), Value::new(value.as_bytes())))
        };
        let write = |operations: Vec<Operation>, purpose, is_conditional: bool| {
            let check =
                Check { key: OperationRef::of(&operations[0]).key().clone(), expect: Expect::Present };
            let checks = Vec::from_iter(is_conditional.then_some(check));
            store.engine().write(Command::Transaction(Transaction { checks, operations, purpose }))
        };
        let ticket = Ticket::of(&file);
        let claim = || set(file.key(), &ticket.claimed(7, None).to_string());
        let worker = |dir: &str, value: &str| {
            let ttl = std::time::Duration::from_secs(600);
            store
                .txn()
                .put(dir, |put| put.value(value).ttl(ttl).in_order())
                .into_operations()
                .unwrap()
                .remove(0)
        };

        for (operations, purpose, is_conditional) in [
            (vec![claim()], Purpose::Edit, true),
            (vec![claim()], Purpose::Claim, false),
            (vec![set(file.key(), "anything")], Purpose::Claim, true),
            (vec![set(file.key(), &ticket.failed(&"x".repeat(2_000)).to_string())], Purpose::Claim, true),
            (vec![set(file.key(), &Ticket { id: "b", ..ticket }.to_string())], Purpose::Claim, true),
            (vec![set("/plain/order/00000000000000000001", "2/a//5//1/0/0/waiting")], Purpose::Claim, true),
            (vec![claim(), set("/mail/tasks/a", "2")], Purpose::Claim, true),
            (vec![claim(), set("/mail/claims/port", "1 1 1")], Purpose::Claim, true),
            (vec![claim(), set("/mail/port", "80")], Purpose::Claim, true),
            (vec![claim(), worker("/mail/tasks", "shared 7\n")], Purpose::Claim, true),
            (vec![claim(), worker("/mail/workers", "anything")], Purpose::Claim, true),
        ] {
            let result = write(operations.clone(), purpose, is_conditional);
            assert!(matches!(result, Err(Error::Refused { .. })), "{operations:?}");
        }
        assert!(write(vec![claim(), worker("/mail/workers", "shared 7\n")], Purpose::Claim, true).is_ok());
    }
}
