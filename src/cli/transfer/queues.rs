//! The form of a queue in a file.
//!
//! ```text
//!   {"_spinney_queue": "2", "order": {"00000000000000000017": "TICKET"}, "tasks": {"ID": …}}
//! ```
//! The mark says that the directory is a queue, and never becomes a key. Its value is the highest form among the
//! [tickets](crate::base::node::ticket). The file has no claims and no workers, because a copied claim holds nothing: a claimed
//! ticket is written as a waiting one, with the token of its claim.
//!
//! The names of the tickets only give their order. An import names the tickets after the indexes of its target, so it need not
//! raise the target's index to keep them ahead of later pushes.

use std::collections::BTreeMap;

use super::document::{Children, Document, name};
use super::stored::StoredNode;
use crate::base::model::ids::Index;
use crate::base::node::meaning::{CLAIMS_NAME, TICKETS_NAME, WORKERS_NAME, is_name_of_queue_part};
use crate::base::node::ticket::Ticket;

pub(super) const MARK_NAME: &str = "_spinney_queue";

/// Turns the `children` of a queue's directory into their form in a file. `tickets` has the values for that form.
pub(crate) fn mark(children: &mut Children, mut tickets: Children) {
    children.retain(|name, _| !belongs_to_workers(name));
    if let Some(Document::Directory(order)) = children.get_mut(TICKETS_NAME) {
        tickets.retain(|name, _| order.contains_key(name));
        order.append(&mut tickets);
    }
    let has_form_2 = texts(children, TICKETS_NAME).any(|(_, text)| Ticket::has_fields(text));
    children.insert(MARK_NAME.to_owned(), Document::text(if has_form_2 { "2" } else { "1" }));
}

/// Whether this version can read a queue whose mark has this `value`.
pub(super) fn is_known_mark(value: &[u8]) -> bool {
    matches!(value, b"1" | b"2")
}

/// Returns the tickets of a stored queue as a file has them. `part` returns the queue's directory of a name.
pub(crate) fn stored_tickets<'a>(part: impl Fn(&str) -> Option<&'a StoredNode>) -> Children {
    let texts = |wanted| {
        let files = part(wanted).into_iter().flat_map(StoredNode::children).filter(|file| !file.is_dir());
        files.filter_map(|file| Some((file, str::from_utf8(file.value()).ok()?)))
    };
    let records = BTreeMap::from_iter(texts(CLAIMS_NAME).map(|(file, text)| (name(&file.key), text)));
    let copy = |(file, text): (&StoredNode, &str)| {
        let name = name(&file.key);
        (name.to_owned(), copied(text, Index::new(file.modified), records.get(name).copied()))
    };
    texts(TICKETS_NAME).map(copy).collect()
}

/// Like [`stored_tickets`], for the `children` of a queue in a file that still has its claims.
pub(crate) fn tickets_in_file(children: &Children) -> Children {
    let records = BTreeMap::from_iter(texts(children, CLAIMS_NAME));
    let copy = |(name, text): (&str, &str)| {
        (name.to_owned(), copied(text, Index::default(), records.get(name).copied()))
    };
    texts(children, TICKETS_NAME).map(copy).collect()
}

/// Ends the claim of a ticket that was written at `modified`, and that may have a claim `record` of 0.11.
fn copied(text: &str, modified: Index, record: Option<&str>) -> Document {
    let mut ticket = Ticket::parse(text).written_at(modified);
    if !ticket.is_claimed()
        && let Some(claimed) = record.and_then(|record| ticket.with_claim_of_0_11(record))
    {
        ticket = claimed;
    }
    if ticket.is_claimed() { Document::text(ticket.copied().to_string()) } else { Document::text(text) }
}

/// Iterates over the names and values in the `part` of a queue with these `children`.
fn texts<'a>(children: &'a Children, part: &str) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
    let files = if let Some(Document::Directory(files)) = children.get(part) { Some(files) } else { None };
    files.into_iter().flatten().filter_map(|(name, file)| match file {
        Document::Value(value) => Some((name.as_str(), str::from_utf8(value).ok()?)),
        Document::Directory(_) => None,
    })
}

/// Whether a directory with these `children` is a queue.
pub(crate) fn is_marked(children: &Children) -> bool {
    children.contains_key(MARK_NAME)
}

/// Whether the child `name` of a queue's directory belongs to the queue. The directory can hold other keys, too.
pub(crate) fn is_part(name: &str) -> bool {
    name == MARK_NAME || is_name_of_queue_part(name)
}

/// Whether the part `name` of a queue only says who is working on it.
pub(crate) fn belongs_to_workers(name: &str) -> bool {
    name == CLAIMS_NAME || name == WORKERS_NAME
}
