//! The form of a queue in a file.
//!
//! ```text
//!   {"_spinney_queue": "1", "order": {"00000000000000000017": "ID"}, "tasks": {"ID": …}}
//! ```
//! The mark says that the directory is a queue, and never becomes a key. The file has no claims and no workers, because
//! a copied claim holds nothing. The names of the tickets only give their order. An import names the tickets after the
//! indexes of its target, so it need not raise the target's index to keep them ahead of later pushes.

use super::document::{Children, Document};
use crate::base::node::meaning::{CLAIMS_NAME, WORKERS_NAME, is_name_of_queue_part};

pub(super) const MARK_NAME: &str = "_spinney_queue";
pub(super) const MARK_VALUE: &str = "1";

/// Turns the `children` of a queue's directory into their form in a file.
pub(crate) fn mark(children: &mut Children) {
    children.retain(|name, _| !belongs_to_workers(name));
    children.insert(MARK_NAME.to_owned(), Document::text(MARK_VALUE));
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
