//! [`View`]: all keys at one index.

#[cfg(feature = "connect")]
use std::sync::Arc;

use super::canonical;
use crate::base::model::ids::{Index, Timestamp};
use crate::base::model::key::Key;
use crate::base::node::Node;
#[cfg(feature = "connect")]
use crate::engine::mirror::protocol::Prefixes;
use crate::error::Error;

/// All keys at one index, from [`Store::view`](super::Store::view). Later writes do not change a view, and
/// cloning it is cheap.
///
/// A watch that starts at the index after the view's gets exactly the changes that follow.
///
/// ```
/// let store = spinney::Store::in_memory();
/// store.set("/app/port", 8080)?;
/// let view = store.view();
/// store.delete("/app/port")?;
/// assert_eq!(view.list("/app")?[0].text(), Some("8080"));
///
/// let watch = store.watch("/app").recursive().since(view.index().next()).start()?;
/// assert_eq!(watch.try_recv().unwrap().change().unwrap().key(), "/app/port");
/// # Ok::<(), spinney::Error>(())
/// ```
#[derive(Clone)]
pub struct View {
    root: Node,
    index: Index,
    time: Timestamp,
    /// Prefixes, in the view of a mirror.
    #[cfg(feature = "connect")]
    prefixes: Option<Arc<Prefixes>>,
}

/// Difference between two views at one key, from [`View::diff`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Difference {
    /// The node exists only in the later view.
    Added(Node),
    /// The node exists only in the earlier view.
    Removed(Node),
    /// The node has changed: the value, index or deadline of a file, the deadline of a directory, or its
    /// type.
    Changed {
        /// Node in the earlier view.
        before: Node,
        /// Node in the later view.
        after: Node,
    },
}

impl Difference {
    /// Key of the node.
    #[must_use]
    pub fn key(&self) -> &Key {
        match self {
            Self::Added(node) | Self::Removed(node) | Self::Changed { after: node, .. } => node.key(),
        }
    }
}

impl View {
    pub(super) fn new(root: Node, index: Index, time: Timestamp) -> Self {
        Self {
            root,
            index,
            time,
            #[cfg(feature = "connect")]
            prefixes: None,
        }
    }

    #[cfg(feature = "connect")]
    pub(super) fn within(self, prefixes: Option<Arc<Prefixes>>) -> Self {
        Self { prefixes, ..self }
    }

    /// Index of the newest change in the view.
    #[must_use]
    pub fn index(&self) -> Index {
        self.index
    }

    /// Log time of the newest entry in the view.
    #[must_use]
    pub fn time(&self) -> Timestamp {
        self.time
    }

    /// Root directory with everything below it. On a mirror, the directories above the prefixes have only the mirrored
    /// children.
    #[must_use]
    pub fn root(&self) -> &Node {
        &self.root
    }

    /// Returns the node at `key`.
    ///
    /// # Errors
    ///
    /// Those of [`Store::get`](super::Store::get).
    pub fn get(&self, key: impl AsRef<str>) -> Result<Node, Error> {
        let path = canonical(key.as_ref())?;
        #[cfg(feature = "connect")]
        self.prefixes.iter().try_for_each(|prefixes| prefixes.check(&path))?;
        Ok(crate::state::tree::find(&self.root, &path, self.index)?.clone())
    }

    /// Returns the children of the directory at `key`, sorted by name and without hidden ones.
    ///
    /// # Errors
    ///
    /// Those of [`Store::list`](super::Store::list).
    pub fn list(&self, key: impl AsRef<str>) -> Result<Vec<Node>, Error> {
        let node = self.get(key)?;
        if !node.is_dir() {
            return Err(Error::NotADirectory { key: node.key().clone(), index: self.index });
        }
        Ok(node.children().cloned().collect())
    }

    /// Returns the differences between this view and a `later` one, each directory before its content. Hidden
    /// nodes are included. The cost depends on the number of differences, not on the size of the views.
    ///
    /// ```
    /// use spinney::Difference;
    ///
    /// let store = spinney::Store::in_memory();
    /// store.set("/app/a", "1")?;
    /// store.set("/app/b", "1")?;
    /// let before = store.view();
    /// store.set("/app/b", "2")?;
    /// store.set("/app/c", "3")?;
    /// let keys: Vec<_> = before.diff(&store.view()).iter().map(|d| d.key().to_string()).collect();
    /// assert_eq!(keys, ["/app/b", "/app/c"]);
    /// # Ok::<(), spinney::Error>(())
    /// ```
    #[must_use]
    pub fn diff(&self, later: &Self) -> Vec<Difference> {
        let mut differences = Vec::new();
        below(Some(&self.root), Some(&later.root), &mut differences);
        differences
    }
}

/// Adds the difference between two nodes with the same key, and the differences below them.
fn compare(before: Option<&Node>, after: Option<&Node>, differences: &mut Vec<Difference>) {
    let difference = match (before, after) {
        (Some(before), Some(after)) if before.is_same(after) => return,
        (Some(before), Some(after)) => (!looks_same(before, after)).then(|| Difference::Changed {
            before: before.without_children(),
            after: after.without_children(),
        }),
        (Some(before), None) => Some(Difference::Removed(before.without_children())),
        (None, Some(after)) => Some(Difference::Added(after.without_children())),
        (None, None) => None,
    };
    differences.extend(difference);
    below(before, after, differences);
}

/// Whether the nodes are equal except for their children.
fn looks_same(before: &Node, after: &Node) -> bool {
    before.without_children() == after.without_children()
}

/// Compares the children. The recursion is limited by `KEY_PARTS_MAX`.
fn below(before: Option<&Node>, after: Option<&Node>, differences: &mut Vec<Difference>) {
    match (before.and_then(Node::entries), after.and_then(Node::entries)) {
        (Some(before), Some(after)) => {
            for (before, after) in before.differences(after) {
                compare(before, after, differences);
            }
        }
        (Some(before), None) => before.iter().for_each(|node| compare(Some(node), None, differences)),
        (None, Some(after)) => after.iter().for_each(|node| compare(None, Some(node), differences)),
        (None, None) => {}
    }
}

impl std::fmt::Debug for View {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("View").field("index", &self.index.get()).finish_non_exhaustive()
    }
}
