//! Changes and filters for the unit tests of this module.

use std::sync::Arc;

use super::filter::Filter;
use super::history::HistoryLimits;
use crate::base::model::event::{Action, Change};
use crate::base::model::ids::{Index, Timestamp};
use crate::base::model::key::Key;
use crate::base::node::Node;

pub(super) fn key(path: &str) -> Key {
    Key::parse(path).expect("tests use valid keys")
}

/// Limits with a maximum number of changes and no limit in bytes.
pub(super) fn limits(changes: usize) -> HistoryLimits {
    HistoryLimits { changes, bytes: usize::MAX, revisions: 0 }
}

/// Filter for changes of `path` itself.
pub(super) fn filter(path: &str) -> Filter {
    Filter { key: key(path), recursive: false, hidden: false }
}

/// Creates a file whose value is its index.
pub(super) fn file(path: &str, index: u64) -> Node {
    let value = index.to_string().into_bytes().into_boxed_slice();
    Node::file(key(path), Index::new(index), Index::new(index), None, value)
}

pub(super) fn directory(path: &str, index: u64) -> Node {
    Node::directory(key(path), Index::new(index), Index::new(index), None)
}

fn change(action: Action, node: Node, prev_node: Option<Node>) -> Arc<Change> {
    Arc::new(Change::new(action, node, prev_node, Timestamp::new(0)))
}

pub(super) fn set(path: &str, index: u64) -> Arc<Change> {
    change(Action::Set, file(path, index), None)
}

/// Change that deletes a file.
pub(super) fn remove(path: &str, index: u64) -> Arc<Change> {
    change(Action::Delete, file(path, index), Some(file(path, 0)))
}

/// Change that deletes a directory.
pub(super) fn remove_directory(path: &str, index: u64) -> Arc<Change> {
    change(Action::Expire, directory(path, index), Some(directory(path, 0)))
}

/// Change that only renews a TTL.
pub(super) fn refresh(path: &str, index: u64) -> Arc<Change> {
    let mut change = Change::new(Action::Update, file(path, index), None, Timestamp::new(0));
    change.refresh = true;
    Arc::new(change)
}
