//! [`TableIter`]: the entries of a table, in the order of their names.

use std::fmt;
use std::iter::FusedIterator;
use std::ops::RangeBounds;
use std::sync::Arc;

use super::Table;
use super::order::NodesInOrder;
use crate::base::model::ids::Index;
use crate::base::node::Node;
use crate::error::Error;
use crate::store::WeakStore;
use crate::typed::convert::names;
use crate::typed::entries::ReadEntry;

/// The entries of a table at one index, sorted by name, from [`Table::iter`] or [`Table::range`].
///
/// The iterator is double-ended, and decodes only what it yields. So `count` decodes nothing, and includes the entries
/// that are unreadable.
#[must_use = "an iterator reads nothing until it is consumed"]
pub struct TableIter<T> {
    nodes: NodesInOrder,
    read: Arc<ReadEntry<T>>,
    /// An iterator does not keep the store open.
    store: WeakStore,
    has_ttl: bool,
}

impl<T> TableIter<T> {
    /// `dir` is the node at the table's key, as it was at `index`.
    pub(super) fn new<'a>(
        table: &Table<T>,
        dir: Option<Node>,
        index: Index,
        range: &impl RangeBounds<&'a str>,
    ) -> Result<Self, Error> {
        let nodes = NodesInOrder::new(dir, index, range.start_bound().cloned(), range.end_bound().cloned())?;
        Ok(Self {
            nodes,
            read: table.codec.reader(),
            store: table.store.downgrade(),
            has_ttl: table.ttl.is_some(),
        })
    }

    fn decode(&self, node: &Node) -> Result<(String, T), Error> {
        if let Some(store) = node.deadline().and_then(|_| self.store.upgrade_in_background()) {
            super::overdue::check(&store, self.has_ttl, node)?;
        }
        Ok((entry_name(node)?, (self.read)(node)?))
    }
}

impl<T> Iterator for TableIter<T> {
    type Item = Result<(String, T), Error>;

    fn next(&mut self) -> Option<Self::Item> {
        self.nodes.next().map(|node| self.decode(&node))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.nodes.size_hint()
    }

    fn count(self) -> usize {
        self.nodes.count()
    }

    fn last(mut self) -> Option<Self::Item> {
        self.next_back()
    }

    fn nth(&mut self, n: usize) -> Option<Self::Item> {
        self.nodes.nth(n).map(|node| self.decode(&node))
    }
}

impl<T> DoubleEndedIterator for TableIter<T> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.nodes.next_back().map(|node| self.decode(&node))
    }

    fn nth_back(&mut self, n: usize) -> Option<Self::Item> {
        self.nodes.nth_back(n).map(|node| self.decode(&node))
    }
}

impl<T> FusedIterator for TableIter<T> {}

impl<T> fmt::Debug for TableIter<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TableIter").finish_non_exhaustive()
    }
}

/// The inverse of [`Table::key`]. Fails for other encodings, or else `a%20b` and `a b` would have the same name.
fn entry_name(node: &Node) -> Result<String, Error> {
    let name = names::decode(node.name());
    let encoded = names::encode(&name);
    if encoded != node.name() {
        let reason = format!("a table stores this name as `{encoded}`: rename the key");
        return Err(Error::Unreadable { key: node.key().clone(), reason });
    }
    Ok(name.into_owned())
}
