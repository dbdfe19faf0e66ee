//! What an undo, a revert and a copy must observe when they write the tickets of a queue.

use std::borrow::Cow;
use std::collections::BTreeSet;

use crate::base::model::key::{self, Key};
use crate::base::node::Node;
use crate::base::node::meaning::{CLAIMS_NAME, Facts, RETRIED_NAME, Role, TICKETS_NAME};
use crate::base::node::ticket::{Status, Ticket};
use crate::state::tree::{Operation, OperationRef, PutCommand, Value};

/// Returns the value for a copy of `file`, which belongs to a queue. The copy of a ticket has no claim, and its token is no
/// lower than that of the ticket which it has `replaced`.
pub(crate) fn copied_value<'a>(file: &'a Node, replaced: Option<&Node>) -> Cow<'a, [u8]> {
    if queue_of_ticket(file.key()).is_none() || file.text().and_then(Ticket::recognise).is_none() {
        return Cow::Borrowed(file.value());
    }
    let ticket = Ticket::of(file);
    let token = replaced.map_or(ticket.token, |replaced| Ticket::of(replaced).token.max(ticket.token));
    Cow::Owned(Ticket { token, ..ticket.copied() }.to_string().into_bytes())
}

/// Prepares `operations` that were planned on `root` for the workers that run meanwhile.
///
/// Tickets go first and come last, so that each ticket has its task even between the parts of a large write. If a task
/// returns to its group, the queue's mark is rewritten, which fails the planned claims of the tasks behind it.
pub(super) fn arrange(root: &Node, operations: Vec<Operation>) -> Vec<Operation> {
    let (mut first, mut middle, mut last) = (Vec::new(), Vec::new(), Vec::new());
    let mut marks = BTreeSet::new();
    for operation in operations {
        let key = OperationRef::of(&operation).key();
        let is_in_queue = root.queue_of_entry(key, TICKETS_NAME).is_some();
        match &operation {
            Operation::Delete(_) if is_in_queue && !root.descendant(key).is_some_and(Node::is_dir) => {
                first.push(operation);
            }
            Operation::Put(put)
                if !put.dir
                    && queue_of_ticket(key).is_some()
                    && (is_in_queue || put.facts.role() == Some(Role::InQueue)) =>
            {
                if is_in_queue && returns_to_group(put, root) {
                    marks.extend(queue_of_ticket(key).and_then(mark_of));
                }
                last.push(operation);
            }
            _ => middle.push(operation),
        }
    }

    // A queue that returns as a whole may bring its mark along.
    for operation in &middle {
        if let Operation::Put(put) = operation {
            marks.remove(&put.key);
        }
    }
    let rewrite = |key| {
        Operation::Put(PutCommand {
            facts: Facts::of(Role::InQueue),
            ..PutCommand::set(key, Value::default())
        })
    };
    first.into_iter().chain(middle).chain(last).chain(marks.into_iter().map(rewrite)).collect()
}

/// Whether `key` would be the [mark](RETRIED_NAME) of `queue`. Only its index counts, so no earlier state of it is restored.
pub(super) fn is_mark_of(key: &Key, queue: &str) -> bool {
    key.name() == RETRIED_NAME && mark_of(queue).as_ref() == Some(key)
}

fn mark_of(queue: &str) -> Option<Key> {
    Key::parse(queue).ok()?.join(CLAIMS_NAME).ok()?.join(RETRIED_NAME).ok()
}

fn returns_to_group(put: &PutCommand, root: &Node) -> bool {
    let is_in_group =
        |ticket: Ticket<'_>| ticket.group.is_some() && !matches!(ticket.status, Status::Failed(_));
    str::from_utf8(&put.value.0).map(Ticket::parse).is_ok_and(is_in_group)
        && !root.descendant(&put.key).map(Ticket::of).is_some_and(is_in_group)
}

/// Returns the directory of which `path` would be a ticket if that directory were a queue.
fn queue_of_ticket(path: &str) -> Option<&str> {
    key::parent(key::parent(path).filter(|part| key::name(part) == TICKETS_NAME)?)
}
