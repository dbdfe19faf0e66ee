//! Reads the meaning of the nodes that 0.11 has written, which recorded no [facts](super::meaning).
//!
//! Such nodes come from its logs, snapshots and exports, and from the requests of its members and mirrors. Only their shape
//! can tell what they are. `state/tree/unstated.rs` does the same for the commands of 0.11.

use super::Node;
use super::contender::decode_contender;
use super::meaning::{TASKS_NAME, TICKETS_NAME};
use super::ticket::Ticket;

/// Whether `node` has the shape of a file that a process keeps alive.
pub(super) fn is_kept_alive(node: &Node) -> bool {
    !node.is_dir()
        && (is_renewed(node.deadline().is_some(), node.created().get(), node.modified().get())
            || is_contender(node.name(), node.value()))
}

/// Whether a file has a TTL, and was modified after it was created. A lease renews a key in the transaction that writes it.
pub(crate) fn is_renewed(has_ttl: bool, created: u64, modified: u64) -> bool {
    has_ttl && modified > created
}

/// Whether the name and value of a file are those of a holder or waiter of a lock.
pub(crate) fn is_contender(name: &str, value: &[u8]) -> bool {
    decode_contender(name, value).is_some()
}

/// Whether a mirror's `node` may be kept alive although it does not look so. A mirror receives no renewals, and only they
/// would give the node that shape.
pub(crate) fn may_be_renewed(node: &Node) -> bool {
    !node.facts().is_recorded() && !node.is_dir() && node.deadline().is_some()
}

/// Whether `dir` has the shape of a queue: directories of tasks and of tickets, in which the first ticket names a task, or
/// which are both drained.
pub(super) fn is_queue(dir: &Node) -> bool {
    let part = |name| dir.child(name).filter(|part| part.is_dir() && !part.facts().is_recorded());
    let (Some(tickets), Some(tasks)) = (part(TICKETS_NAME), part(TASKS_NAME)) else { return false };
    match tickets.children().next() {
        Some(ticket) => is_ticket(ticket.name()) && ticket.text().and_then(Ticket::recognise).is_some(),
        None => tasks.children().all(|task| is_task_id(task.name())),
    }
}

/// Whether `name` is that of a key that was created in order.
pub(crate) fn is_ticket(name: &str) -> bool {
    name.len() == 20 && name.bytes().all(|byte| byte.is_ascii_digit())
}

/// Whether `name` has the form of the ids that a queue generates.
pub(crate) fn is_task_id(name: &str) -> bool {
    name.len() == 27 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}
