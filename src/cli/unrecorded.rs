//! Reads the meaning of keys that come without [facts](crate::base::node::meaning): in the responses of etcd and of a
//! server of 0.11, and in the files that 0.11 has exported. Only their shape can tell what they are.
//!
//! No other module of the CLI guesses.

use super::client::{KeysResponse, NodeRole, ResponseNode};
use super::transfer::document::{Children, Document, name};
use super::transfer::queues;
use crate::base::node::meaning::{CLAIMS_NAME, TASKS_NAME, TICKETS_NAME, WORKERS_NAME};
use crate::base::node::ticket::Ticket;
use crate::base::node::unrecorded::{is_contender, is_renewed, is_task_id, is_ticket};

/// Gives a role to each node in `response`, unless the server has done so.
pub(super) fn infer_roles(response: &mut KeysResponse) {
    // Only Spinney can list hidden keys. In etcd, no key counts as kept alive, so that a migration can write them all.
    if response.node.role.is_none() {
        infer_role(&mut response.node, response.has_hidden);
    }
}

fn infer_role(node: &mut ResponseNode, is_spinney: bool) {
    let is_kept_alive = !node.dir
        && (is_spinney && is_renewed(node.expiration.is_some(), node.created_index, node.modified_index)
            || is_contender(name(&node.key), node.value.as_bytes()));
    node.role = Some(if node.leased || is_kept_alive {
        NodeRole::KeptAlive
    } else if is_stored_queue(node) {
        NodeRole::Queue
    } else {
        NodeRole::Data
    });
    node.nodes.iter_mut().for_each(|child| infer_role(child, is_spinney));
}

/// Whether the first ticket in `dir` names a task, or the queue is drained. In a listing that is not recursive, all
/// directories look drained.
fn is_stored_queue(dir: &ResponseNode) -> bool {
    let part = |wanted| dir.nodes.iter().find(|part| part.dir && name(&part.key) == wanted);
    let (Some(tickets), Some(tasks)) = (part(TICKETS_NAME), part(TASKS_NAME)) else { return false };
    let mut task_names = tasks.nodes.iter().map(|task| name(&task.key));
    match tickets.nodes.first() {
        Some(ticket) => is_ticket(name(&ticket.key)) && Ticket::recognise(&ticket.value).is_some(),
        None => task_names.all(|name| name.starts_with('_') || is_task_id(name)),
    }
}

/// Whether a key in a file has stood for a holder or a waiter of a lock.
pub(super) fn is_key_of_lock(key: &str, value: &[u8]) -> bool {
    is_contender(name(key), value)
}

/// Marks the queues in a file as `export` does.
pub(super) fn mark_queues(document: &mut Document) {
    let Document::Directory(children) = document else { return };
    if !queues::is_marked(children) && is_exported_queue(children) {
        let tickets = queues::tickets_in_file(children);
        queues::mark(children, tickets);
    }
    children.values_mut().for_each(mark_queues);
}

fn is_exported_queue(children: &Children) -> bool {
    let (Some(Document::Directory(tickets)), Some(Document::Directory(tasks))) =
        (children.get(TICKETS_NAME), children.get(TASKS_NAME))
    else {
        return false;
    };
    match tickets.first_key_value() {
        Some((name, Document::Value(text))) => {
            is_ticket(name) && str::from_utf8(text).ok().and_then(Ticket::recognise).is_some()
        }
        Some(_) => false,
        // Two empty lists can be settings, too. A drained queue has had workers.
        None => {
            tasks.keys().all(|name| name.starts_with('_'))
                && [CLAIMS_NAME, WORKERS_NAME]
                    .iter()
                    .any(|name| matches!(children.get(*name), Some(Document::Directory(_))))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_response_without_facts_is_read_by_its_shape() {
        let role = |facts: &str, hidden: bool| {
            let node =
                format!(r#"{{"key":"/a","expiration":"soon",{facts}"modifiedIndex":5,"createdIndex":4}}"#);
            let mut response =
                serde_json::from_str(&format!(r#"{{"node":{node},"hidden":{hidden}}}"#)).unwrap();
            infer_roles(&mut response);
            response.node.role
        };
        assert_eq!(role(r#""role":"data","#, true), Some(NodeRole::Data));
        assert_eq!(role("", true), Some(NodeRole::KeptAlive), "0.11");
        assert_eq!(role("", false), Some(NodeRole::Data), "etcd");
    }
}
