//! Changes and events: the results of writes, and what watchers get.

use std::fmt;
use std::sync::Arc;

use serde::ser::SerializeStruct;
use serde::{Deserialize, Serialize, Serializer};

use super::ids::{Index, Timestamp};
use super::key::Key;
use super::stamp::Revision;
use crate::base::node::Node;

/// Number of changes or nodes that are loaded into the processor's cache at once, before they are dropped or read one
/// by one. The processor then waits for them together.
pub(crate) const PREFETCHED: usize = 32;

/// Type of a change. `Display` gives etcd's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Action {
    /// A file or directory was created, or replaced a file.
    Set,
    /// A file or directory was created; none existed before.
    Create,
    /// The value of a file, or the TTL of a node, was updated.
    Update,
    /// A file or directory was deleted, with everything below it.
    Delete,
    /// The value of a file was replaced, because a condition on it was met.
    CompareAndSwap,
    /// A file was deleted, because a condition on it was met.
    CompareAndDelete,
    /// The TTL of a node ended. It was deleted with everything below it.
    Expire,
}

impl Action {
    /// Whether the change removed the node.
    #[must_use]
    pub const fn is_removal(self) -> bool {
        matches!(self, Self::Delete | Self::CompareAndDelete | Self::Expire)
    }

    /// Returns etcd's name of the action, such as `compareAndSwap`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Set => "set",
            Self::Create => "create",
            Self::Update => "update",
            Self::Delete => "delete",
            Self::CompareAndSwap => "compareAndSwap",
            Self::CompareAndDelete => "compareAndDelete",
            Self::Expire => "expire",
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Change of the tree. Each change has the next index: see [`Change::index`].
///
/// ```
/// use spinney::Action;
///
/// let store = spinney::Store::in_memory();
/// store.set("/a", "1")?;
/// let change = store.set("/a", "2")?;
/// assert_eq!(change.action, Action::Set);
/// assert_eq!(change.node.text(), Some("2"));
/// assert_eq!(change.prev_node.as_ref().and_then(|node| node.text()), Some("1"));
/// # Ok::<(), spinney::Error>(())
/// ```
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change {
    /// Type of the change.
    pub action: Action,
    /// Node after the change. After a removal, it contains only the key and the indexes. A directory is shown
    /// without its children.
    pub node: Node,
    /// Node before the change, if it existed. A directory is shown without its children.
    pub prev_node: Option<Node>,
    /// Log time of the change.
    pub time: Timestamp,
    /// Whether the change only renewed a TTL. Watchers do not get such changes.
    pub refresh: bool,
}

impl Change {
    pub(crate) fn new(action: Action, node: Node, prev_node: Option<Node>, time: Timestamp) -> Self {
        Self { action, node, prev_node, time, refresh: false }
    }

    /// Loads what dropping this handle will touch into the processor's cache.
    #[inline]
    pub(crate) fn prefetch(self: &Arc<Self>) {
        if Arc::strong_count(self) == 1 {
            self.node.prefetch();
            self.prev_node.iter().for_each(Node::prefetch);
        }
    }

    /// Approximate memory of both nodes in bytes. A mirror's frame with this change is smaller.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.node.bytes() + self.prev_node.as_ref().map_or(0, Node::bytes)
    }

    /// Size of the keys and values in bytes, including those that are shared. A history limits their sum.
    #[inline]
    pub(crate) fn content_bytes(&self) -> usize {
        let size = |node: &Node| node.key().len() + node.value().len();
        size(&self.node) + self.prev_node.as_ref().map_or(0, size)
    }

    /// Index of the change.
    #[must_use]
    pub fn index(&self) -> Index {
        self.node.modified()
    }

    /// Key of the changed node.
    #[must_use]
    pub fn key(&self) -> &Key {
        self.node.key()
    }
}

/// Effect of one change on the tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Effect {
    /// Event for the caller and for watchers.
    pub change: Arc<Change>,
    /// A directory that was deleted, with its content: watchers below it need an event, too, and the history
    /// needs it to undo the change. `None` in a history that no longer has it.
    pub removed: Option<Node>,
    /// Revision of the command, if the change puts or deletes keys of the v3 API. 0 for all other changes, such as a
    /// renewal or the move of a file.
    pub revision: Revision,
}

impl Effect {
    /// Creates an effect without a revision.
    #[must_use]
    pub fn new(change: Arc<Change>, removed: Option<Node>) -> Self {
        Self { change, removed, revision: 0 }
    }
}

/// Writes a struct with `action` (etcd's name), `index`, `node`, `prev_node`, `time` and `refresh`.
impl Serialize for Change {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut fields = serializer.serialize_struct("Change", 6)?;
        fields.serialize_field("action", self.action.as_str())?;
        fields.serialize_field("index", &self.index())?;
        fields.serialize_field("node", &self.node)?;
        fields.serialize_field("prev_node", &self.prev_node)?;
        fields.serialize_field("time", &self.time)?;
        fields.serialize_field("refresh", &self.refresh)?;
        fields.end()
    }
}

impl fmt::Debug for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Change")
            .field("action", &self.action)
            .field("node", &self.node)
            .field("prev_node", &self.prev_node)
            .field("time", &self.time.get())
            .finish_non_exhaustive()
    }
}

/// Event of a watch.
///
/// A watcher that keeps a copy of the watched keys applies each change to it, and replaces the copy after a
/// resync:
///
/// ```
/// use std::collections::BTreeMap;
/// use spinney::{Event, Key, Store};
///
/// let store = Store::builder().history(1).open()?;
/// let watch = store.watch("/ports").recursive().start()?;
/// for (key, port) in [("/ports/web", 80), ("/ports/db", 5432), ("/ports/web", 8080)] {
///     store.set(key, port)?;
/// }
/// store.delete("/ports/db")?;
///
/// let mut ports: BTreeMap<Key, Option<u16>> = BTreeMap::new();
/// let mut apply = |event: Event| match event {
///     Event::Change(change) if change.action.is_removal() => {
///         // A directory is removed with everything below it.
///         ports.retain(|key, _| key != change.key() && !key.is_below(change.key()));
///     }
///     Event::Change(change) => {
///         ports.insert(change.key().clone(), change.node.parse());
///     }
///     Event::Resync(resync) => {
///         let files = resync.node.iter().flat_map(|node| node.descendants());
///         ports = files.map(|file| (file.key().clone(), file.parse())).collect();
///     }
///     other => unreachable!("unknown event {other:?}"),
/// };
/// watch.iter().take(4).for_each(&mut apply);
///
/// // Another watch starts late. The history contains only the last change.
/// let late = store.watch("/ports").recursive().since(1).start()?;
/// let event = late.iter().next().expect("the store is open");
/// assert!(matches!(event, Event::Resync(_)));
/// apply(event);
/// assert_eq!(ports.into_iter().map(|(key, port)| (key.to_string(), port)).collect::<Vec<_>>(),
///     [("/ports/web".to_owned(), Some(8080))]);
/// # Ok::<(), spinney::Error>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// A change that matches the watch.
    Change(Arc<Change>),
    /// The watch has missed changes that are no longer in the history. The event contains the current
    /// content, and later events continue from it.
    Resync(Arc<Resync>),
}

impl Event {
    /// Index up to which the watcher is up to date after this event.
    #[must_use]
    pub fn index(&self) -> Index {
        match self {
            Self::Change(change) => change.index(),
            Self::Resync(resync) => resync.index,
        }
    }

    /// The change; `None` for a resync.
    #[must_use]
    pub fn change(&self) -> Option<&Change> {
        match self {
            Self::Change(change) => Some(change),
            Self::Resync(_) => None,
        }
    }
}

/// Current content of a watched key, after changes were missed. See the example of [`Event`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Resync {
    /// Key that is watched.
    pub key: Key,
    /// First index that the watcher has missed.
    pub missed_from: Index,
    /// Oldest index in the history when this event was created.
    pub history_from: Index,
    /// Index of the content. Later changes follow as events.
    pub index: Index,
    /// Node at the key with everything below it. `None` if it does not exist.
    pub node: Option<Node>,
}
