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

/// Consistent, read-only state of all keys at one index, from [`Store::view`](super::Store::view). Later
/// writes do not change a view, and cloning it is cheap.
///
/// A watch that starts at `view.index().next()` receives exactly the changes that the view does not contain.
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
    /// Whether the view comes from a member that has never received data.
    lacks_data: bool,
    is_predicted: bool,
    /// If the view comes from a mirror, the parts of the tree that the mirror copies. Reading any other key
    /// is an error.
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
    /// The node exists in both views, but differs: a file in its value, index or deadline, a directory in its
    /// deadline, or because a file became a directory or the reverse.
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
            lacks_data: false,
            is_predicted: false,
            #[cfg(feature = "connect")]
            prefixes: None,
        }
    }

    /// Replaces the content by a prediction, which only the closure of a read-modify-write may see.
    pub(crate) fn predicted(self, root: Node, index: Index) -> Self {
        Self { root, index, is_predicted: true, ..self }
    }

    pub(crate) fn is_predicted(&self) -> bool {
        self.is_predicted
    }

    pub(super) fn lacking_data(self, lacks_data: bool) -> Self {
        Self { lacks_data, ..self }
    }

    #[cfg(feature = "connect")]
    pub(super) fn with_prefixes(self, prefixes: Option<Arc<Prefixes>>) -> Self {
        Self { prefixes, ..self }
    }

    /// Index of the newest change in the view.
    #[must_use]
    pub fn index(&self) -> Index {
        self.index
    }

    /// Timestamp of the newest log entry in the view, on the clock of [`Store::now`](super::Store::now).
    #[must_use]
    pub fn time(&self) -> Timestamp {
        self.time
    }

    /// Returns the root directory with everything below it. On a mirror, the tree contains only the mirrored
    /// prefixes and the directories that lead to them.
    #[must_use]
    pub fn root(&self) -> &Node {
        &self.root
    }

    /// Returns the node at `key`.
    ///
    /// # Errors
    ///
    /// The errors of [`Store::get`](super::Store::get).
    pub fn get(&self, key: impl AsRef<str>) -> Result<Node, Error> {
        let path = canonical(key.as_ref())?;
        if self.lacks_data {
            return Err(Error::Unavailable { may_have_applied: false, cause: Error::NoLeader.into() });
        }
        #[cfg(feature = "connect")]
        if let Some(prefixes) = &self.prefixes {
            prefixes.check(&path)?;
        }
        Ok(crate::state::tree::find(&self.root, &path, self.index)?.clone())
    }

    /// Returns the children of the directory at `key`, sorted by name. Hidden children, whose names start
    /// with `_`, are left out.
    ///
    /// # Errors
    ///
    /// The errors of [`Store::list`](super::Store::list).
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
        compare_children(Some(&self.root), Some(&later.root), &mut differences);
        differences
    }
}

/// Compares two versions of a node and of everything below it, and appends the results to `differences`.
/// `None` stands for a node that does not exist.
fn compare(before: Option<&Node>, after: Option<&Node>, differences: &mut Vec<Difference>) {
    match (before, after) {
        // Both views share this subtree, so nothing below it can differ.
        (Some(before), Some(after)) if before.is_same(after) => return,
        (Some(before), Some(after)) => {
            let before = before.without_children();
            let after = after.without_children();
            if before != after {
                differences.push(Difference::Changed { before, after });
            }
        }
        (Some(before), None) => differences.push(Difference::Removed(before.without_children())),
        (None, Some(after)) => differences.push(Difference::Added(after.without_children())),
        (None, None) => {}
    }
    compare_children(before, after, differences);
}

/// Compares the children of two versions of a node. The depth of the recursion is bounded, because a key
/// consists of at most `KEY_PARTS_MAX` parts.
fn compare_children(before: Option<&Node>, after: Option<&Node>, differences: &mut Vec<Difference>) {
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
