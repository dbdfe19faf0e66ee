//! [`Change`], which a write returns, and [`Event`], which a watcher receives.

use std::fmt;
use std::num::NonZeroU32;
use std::sync::Arc;

use serde::ser::SerializeStruct;
use serde::{Deserialize, Serialize, Serializer};

use super::ids::{Index, Timestamp};
use super::key::Key;
use super::v3_metadata::Revision;
use crate::base::node::Node;
use crate::base::node::meaning::Role;

/// How many changes, nodes or watchers are prefetched into the CPU cache as a group, before they are handled
/// one by one. This lets their cache misses overlap.
pub(crate) const PREFETCH_BATCH_SIZE: usize = 32;

/// The kind of a change. `Display` prints the name that etcd uses for it.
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
    /// The TTL of a node expired. The node was deleted with everything below it.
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

/// One change to a file or directory. Changes are numbered consecutively: see [`Change::index`].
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
#[derive(Clone, Eq)]
#[non_exhaustive]
pub struct Change {
    /// Type of the change.
    pub action: Action,
    /// Node after the change. After a removal, it contains only the key and the indexes. A directory is shown
    /// without its children.
    pub node: Node,
    /// Node before the change, if it existed. A directory is shown without its children.
    pub prev_node: Option<Node>,
    /// When the change was made, according to the store's clock.
    pub time: Timestamp,
    /// Whether the change only renewed a TTL. Watchers do not get such changes.
    pub refresh: bool,
    /// The change's place in its command, from 1. Only the member that has run the command knows it.
    pub(crate) place: Option<NonZeroU32>,
}

impl PartialEq for Change {
    fn eq(&self, other: &Self) -> bool {
        let Self { action, node, prev_node, time, refresh, place: _ } = self;
        (*action, node, prev_node, *time, *refresh)
            == (other.action, &other.node, &other.prev_node, other.time, other.refresh)
    }
}

impl Change {
    pub(crate) fn new(action: Action, node: Node, prev_node: Option<Node>, time: Timestamp) -> Self {
        Self { action, node, prev_node, time, refresh: false, place: None }
    }

    /// Whether mirrors receive this change. They receive no renewals, except the one from which a key counts as kept alive.
    #[inline]
    pub(crate) fn reaches_mirrors(&self) -> bool {
        let is_kept_alive = |node: &Node| node.facts().role() == Some(Role::KeptAlive);
        !self.refresh || is_kept_alive(&self.node) && !self.prev_node.as_ref().is_some_and(is_kept_alive)
    }

    /// Whether this change is known to come from a later command than the change `earlier`.
    #[cfg(feature = "http")]
    pub(crate) fn is_of_later_command(&self, earlier: &Self) -> bool {
        self.index_before_command().is_some_and(|before| earlier.index() <= before)
    }

    /// Returns the store's index before the command of this change, if that is known.
    #[cfg(feature = "http")]
    pub(crate) fn index_before_command(&self) -> Option<Index> {
        Some(Index::new(self.index().get().checked_sub(self.place?.get().into())?))
    }

    /// If this is the last reference to the change, prefetches its nodes into the CPU cache, so that dropping
    /// it is faster.
    #[inline]
    pub(crate) fn prefetch(self: &Arc<Self>) {
        if Arc::strong_count(self) == 1 {
            self.node.prefetch();
            if let Some(prev_node) = &self.prev_node {
                prev_node.prefetch();
            }
        }
    }

    /// Returns the approximate memory of `node` and `prev_node` in bytes. This is also an upper bound for the
    /// size of the change when it is sent to a mirror.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.node.bytes() + self.prev_node.as_ref().map_or(0, Node::bytes)
    }

    /// Returns the size of the keys and values of both nodes in bytes, even if their memory is shared with
    /// other nodes. The history of changes counts this against its size limit.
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

/// A [`Change`], together with the internal details that watches and the history need.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Effect {
    /// The change as the writer and the watchers see it.
    pub change: Arc<Change>,
    /// If the change deleted a directory, that directory with all its content. It is needed to notify the
    /// watchers of keys inside it, and to undo the change. The history may later discard it, which leaves
    /// `None`.
    pub removed: Option<Node>,
    /// If the change puts or deletes keys of etcd's v3 API, the v3 revision at which that happened. 0 for all
    /// other changes, such as renewing a TTL or moving a file.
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
    /// The store's index at which `node` was read. Later changes follow as events.
    pub index: Index,
    /// Node at the key with everything below it. `None` if it does not exist.
    pub node: Option<Node>,
}
