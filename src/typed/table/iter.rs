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
    reader: EntryReader<T>,
}

/// What it takes to read a table's entries, without keeping the store open.
pub(super) struct EntryReader<T> {
    pub(super) read: Arc<ReadEntry<T>>,
    pub(super) store: WeakStore,
    has_ttl: bool,
}

impl<T> EntryReader<T> {
    pub(super) fn of(table: &Table<T>) -> Self {
        Self { read: table.codec.reader(), store: table.store.downgrade(), has_ttl: table.ttl.is_some() }
    }
}

impl<T> Clone for EntryReader<T> {
    fn clone(&self) -> Self {
        Self { read: Arc::clone(&self.read), store: self.store.clone(), has_ttl: self.has_ttl }
    }
}

impl<T> TableIter<T> {
    /// `dir` is the node at the table's key, as it was at `index`.
    pub(super) fn new<'a>(
        reader: EntryReader<T>,
        dir: Option<Node>,
        index: Index,
        range: &impl RangeBounds<&'a str>,
    ) -> Result<Self, Error> {
        let nodes = NodesInOrder::new(dir, index, range.start_bound().cloned(), range.end_bound().cloned())?;
        Ok(Self { nodes, reader })
    }

    fn decode(&self, node: &Node) -> Result<(String, T), Error> {
        if let Some(store) = node.deadline().and_then(|_| self.reader.store.upgrade_in_background()) {
            super::overdue::check(&store, self.reader.has_ttl, node)?;
        }
        Ok((entry_name(node)?, (self.reader.read)(node)?))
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
