//! Nodes: the files and directories of which the tree of keys consists. A *file* stores a value, and a
//! *directory* contains other nodes.
//!
//! Start reading at [`Node`]. `children/` implements the sorted map inside a directory, `metadata.rs` stores
//! deadlines and v3 metadata, `meaning.rs` says what a node is used for, and `list.rs` orders numbered children.
//!
//! ```text
//!   Node ──► NodeData { key, created, modified, metadata, content }
//!                                                            ├─ File(value)
//!                                                            └─ Directory(children) ──► Node, Node, …
//! ```
//! The tree is copy-on-write. A write copies the changed node and the directories above it, unless no other
//! handle shares them. So a clone of the root is a consistent view of the whole tree.
//!
//! Invariants: the key of a child is the key of its directory, a slash and the child's name. Children are
//! sorted by name, bytewise. Only directories have children. The root is a directory that never expires.

mod children;
pub(crate) mod contender;
pub(crate) mod list;
pub(crate) mod meaning;
mod metadata;
pub(crate) mod ticket;
pub(crate) mod unrecorded;

use std::fmt;
use std::hint::black_box;
use std::sync::{Arc, Weak};
use std::time::Duration;

use serde::ser::{Serialize, SerializeStruct, Serializer};

pub(crate) use children::{Children, Iter as ChildIter, Named};
use meaning::Facts;
pub(crate) use metadata::NodeMetadata;

use crate::base::model::ids::{Index, Timestamp};
use crate::base::model::key::{self, Key};
use crate::base::model::v3_metadata::{LeaseId, V3Metadata};
use crate::base::os::calls::start_loading_shared;

/// A file or directory, as it was when it was read. Later writes do not change it, and cloning it is cheap,
/// because the value is shared.
///
/// The node of a directory includes everything below it, so it is a consistent view of this part of the tree.
///
/// ```
/// let store = spinney::Store::in_memory();
/// store.set("/message1", "Book1")?;
/// let node = store.get("/message1")?;
/// assert_eq!(node.key(), "/message1");
/// assert_eq!(node.text(), Some("Book1"));
/// assert!(!node.is_dir());
/// # Ok::<(), spinney::Error>(())
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct Node(Arc<NodeData>);

/// A reference to a [`Node`] that does not keep its key and content in memory. The default refers to no node.
#[derive(Default)]
pub(crate) struct WeakNode(Weak<NodeData>);

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct NodeData {
    pub(crate) key: Key,
    pub(crate) created: Index,
    pub(crate) modified: Index,
    pub(crate) metadata: NodeMetadata,
    pub(crate) content: Content,
}

// Keep nodes small: together with the reference counts of its `Arc`, a node must fit in an allocation of 96
// bytes.
const _: () = assert!(size_of::<NodeData>() <= 72);

#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Content {
    File(Box<[u8]>),
    Directory(Children<Node>),
}

/// The approximate memory overhead of a node in bytes, excluding its key and value. It covers the node's
/// allocations, and its entries in the parent directory and the path index.
pub(crate) const NODE_BYTES: usize = 192;

impl Node {
    pub(crate) fn new(data: NodeData) -> Self {
        Self(Arc::new(data))
    }

    pub(crate) fn file(
        key: Key,
        created: Index,
        modified: Index,
        deadline: Option<Timestamp>,
        value: Box<[u8]>,
    ) -> Self {
        Self::file_with(key, created, modified, value, NodeMetadata::new(deadline, None, Facts::UNRECORDED))
    }

    #[inline]
    pub(crate) fn file_with(
        key: Key,
        created: Index,
        modified: Index,
        value: Box<[u8]>,
        metadata: NodeMetadata,
    ) -> Self {
        Self::new(NodeData { key, created, modified, metadata, content: Content::File(value) })
    }

    /// Creates a directory without children.
    pub(crate) fn directory(key: Key, created: Index, modified: Index, deadline: Option<Timestamp>) -> Self {
        let content = Content::Directory(Children::default());
        let metadata = NodeMetadata::new(deadline, None, Facts::UNRECORDED);
        Self::new(NodeData { key, created, modified, metadata, content })
    }

    /// Returns the node with these `facts`. A new node has [`Facts::UNRECORDED`].
    #[inline]
    pub(crate) fn with_facts(mut self, facts: Facts) -> Self {
        if self.facts() != facts {
            self.make_mut().metadata.set_facts(facts);
        }
        self
    }

    #[inline]
    pub(crate) fn facts(&self) -> Facts {
        self.0.metadata.facts()
    }

    /// Returns the node with its v3 metadata set to `v3`.
    pub(crate) fn with_v3_metadata(mut self, v3: V3Metadata) -> Self {
        self.make_mut().metadata.set_v3(v3);
        self
    }

    /// Returns the v3 metadata that is stored in the node, if any. Unlike [`Node::v3_metadata`], this supplies no
    /// default.
    #[inline]
    pub(crate) fn stored_v3_metadata(&self) -> Option<V3Metadata> {
        self.0.metadata.v3()
    }

    /// Returns the revisions, version and lease that the v3 API reports for this file. For a file that was
    /// written before v3 was enabled, this is [`V3Metadata::INITIAL`].
    pub(crate) fn v3_metadata(&self) -> V3Metadata {
        self.stored_v3_metadata().unwrap_or(V3Metadata::INITIAL)
    }

    /// Lease of the v3 API that the file is attached to.
    pub(crate) fn lease(&self) -> Option<LeaseId> {
        self.stored_v3_metadata().map(|v3| v3.lease).filter(|&lease| lease != 0)
    }

    /// Marks this directory as implicit: a v3 put created it as the parent of a key, so it can be removed
    /// with its last key.
    pub(crate) fn into_implicit_dir(self) -> Self {
        self.with_v3_metadata(V3Metadata::MISSING)
    }

    /// Whether this is a directory that a v3 put or a lease created implicitly, as the parent of a key.
    pub(crate) fn is_implicit_dir(&self) -> bool {
        self.stored_v3_metadata() == Some(V3Metadata::MISSING)
    }

    /// Returns mutable access to the node's data. If the node is shared, it is copied first. The copy is
    /// shallow, so the children stay shared.
    pub(crate) fn make_mut(&mut self) -> &mut NodeData {
        Arc::make_mut(&mut self.0)
    }

    /// Loads the node's reference count, key, metadata and value into the CPU cache, so that dropping the
    /// node soon afterwards is faster.
    #[inline]
    pub(crate) fn prefetch(&self) {
        black_box((
            Arc::strong_count(&self.0),
            self.key().as_bytes().first().copied(),
            self.lease(),
            self.value().first().copied(),
        ));
    }

    /// Like [`Node::prefetch`], but does not wait, and leaves out the value.
    #[inline]
    pub(crate) fn start_loading(&self) {
        start_loading_shared(&self.0);
    }

    /// Whether both handles point to the same allocation. If they do, the nodes and everything below them are
    /// equal.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    pub(crate) fn downgrade(&self) -> WeakNode {
        WeakNode(Arc::downgrade(&self.0))
    }

    /// Whether this file and `other` come from the same write. The value tells them apart if a restore has reused the index.
    pub(crate) fn is_same_version(&self, other: &Self) -> bool {
        self.modified() == other.modified() && self.value() == other.value()
    }

    /// Returns a directory without its children, which is the form that events contain. A file is returned
    /// unchanged.
    pub(crate) fn without_children(&self) -> Self {
        match &self.0.content {
            Content::Directory(children) if !children.is_empty() => Self::new(NodeData {
                key: self.0.key.clone(),
                metadata: self.0.metadata.clone(),
                content: Content::Directory(Children::default()),
                ..*self.0
            }),
            _ => self.clone(),
        }
    }

    /// Approximate memory of this node in bytes, without its children.
    pub(crate) fn bytes(&self) -> usize {
        NODE_BYTES + self.key().len() + self.value().len()
    }

    pub(crate) fn content(&self) -> &Content {
        &self.0.content
    }

    /// Returns the children of a directory, including hidden ones. `None` for a file.
    pub(crate) fn entries(&self) -> Option<&Children<Node>> {
        match &self.0.content {
            Content::File(_) => None,
            Content::Directory(children) => Some(children),
        }
    }

    /// Returns the child with this name, hidden or not.
    pub(crate) fn child(&self, name: &str) -> Option<&Self> {
        self.entries()?.get(name)
    }

    /// Returns the node at `below`, a slash-separated path relative to this directory.
    pub(crate) fn descendant(&self, below: &str) -> Option<&Self> {
        key::parts(below).try_fold(self, |node, part| node.child(part))
    }

    /// Returns the memory of the pages between this directory and the nodes at the relative `paths`. Writes of these
    /// nodes copy that much if an earlier version of the directory is still in use.
    pub(crate) fn page_bytes_to<'a>(&self, paths: impl Iterator<Item = &'a str>) -> usize {
        let mut pages = foldhash::HashMap::default();
        for path in paths {
            key::parts(path).try_fold(self, |dir, name| {
                pages.extend(dir.entries()?.pages_to(name));
                dir.child(name)
            });
        }
        pages.values().sum()
    }

    /// Key of the node.
    #[must_use]
    #[inline]
    pub fn key(&self) -> &Key {
        &self.0.key
    }

    /// Last part of the key. Empty for the root.
    #[must_use]
    #[inline]
    pub fn name(&self) -> &str {
        self.0.key.name()
    }

    /// Returns the value of a file as bytes. It is empty for a directory.
    #[must_use]
    #[inline]
    pub fn value(&self) -> &[u8] {
        match &self.0.content {
            Content::File(value) => value,
            Content::Directory(_) => &[],
        }
    }

    /// Value of a file as text. `None` for a directory, and for a value that is not UTF-8.
    #[must_use]
    pub fn text(&self) -> Option<&str> {
        match &self.0.content {
            Content::File(value) => std::str::from_utf8(value).ok(),
            Content::Directory(_) => None,
        }
    }

    /// Parses the value as `T`, for example a number or an address. Returns `None` if the value is not UTF-8
    /// or cannot be parsed.
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// store.set("/port", 8080)?;
    /// assert_eq!(store.get("/port")?.parse::<u16>(), Some(8080));
    /// # Ok::<(), spinney::Error>(())
    /// ```
    #[must_use]
    pub fn parse<T: std::str::FromStr>(&self) -> Option<T> {
        self.text()?.parse().ok()
    }

    /// Whether this is a directory.
    #[must_use]
    pub fn is_dir(&self) -> bool {
        matches!(self.0.content, Content::Directory(_))
    }

    /// Whether the name starts with `_`. Listings omit hidden nodes.
    #[must_use]
    pub fn is_hidden(&self) -> bool {
        self.name().starts_with('_')
    }

    /// Index of the change that created this node.
    ///
    /// [`Store::set`](crate::Store::set) replaces a file by a new node. An update or a compare-and-swap keeps
    /// the node and its `created` index.
    #[must_use]
    pub fn created(&self) -> Index {
        self.0.created
    }

    /// Index of the node's last change. Changes below a directory do not count.
    #[must_use]
    pub fn modified(&self) -> Index {
        self.0.modified
    }

    /// Returns the time at which the node expires, or `None` if it has no TTL. The time is on the store's
    /// clock: see [`Store::now`](crate::Store::now).
    #[must_use]
    pub fn deadline(&self) -> Option<Timestamp> {
        self.0.metadata.deadline()
    }

    /// Remaining time to live at the time `now`: zero if the deadline has passed, `None` if the node has no
    /// TTL.
    ///
    /// For `now`, use [`Store::now`](crate::Store::now), or the `time` of a [`Change`](crate::Change).
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// let store = spinney::Store::in_memory();
    /// let change = store.put("/lock").value("me").ttl(Duration::from_secs(30)).send()?;
    /// assert_eq!(change.node.ttl_at(change.time), Some(Duration::from_secs(30)));
    /// assert!(store.get("/lock")?.ttl_at(store.now()) <= Some(Duration::from_secs(30)));
    /// # Ok::<(), spinney::Error>(())
    /// ```
    #[must_use]
    pub fn ttl_at(&self, now: Timestamp) -> Option<Duration> {
        self.deadline().map(|deadline| deadline.since(now))
    }

    /// Iterates over the children of a directory, sorted by name and without hidden ones. A file has none.
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// store.set("/app/b", "2")?;
    /// store.set("/app/a", "1")?;
    /// store.set("/app/_secret", "3")?;
    /// let directory = store.get("/app")?;
    /// let names: Vec<&str> = directory.children().map(|node| node.name()).collect();
    /// assert_eq!(names, ["a", "b"]);
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn children(&self) -> impl Iterator<Item = &Self> {
        self.entries().into_iter().flat_map(Children::iter).filter(|node| !node.is_hidden())
    }

    /// Iterates over everything below a directory, each directory before its content. Hidden nodes and
    /// everything below them are omitted.
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// store.set("/app/db/host", "h")?;
    /// store.set("/app/port", "1")?;
    /// let app = store.get("/app")?;
    /// let keys: Vec<_> = app.descendants().map(|node| node.key().to_string()).collect();
    /// assert_eq!(keys, ["/app/db", "/app/db/host", "/app/port"]);
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn descendants(&self) -> impl Iterator<Item = &Self> {
        Descendants { current: self.all_children(), above: Vec::new(), include_hidden: false }
    }

    /// Iterates over everything below a directory like [`Node::descendants`], but includes hidden nodes.
    pub fn descendants_with_hidden(&self) -> impl Iterator<Item = &Self> {
        Descendants { current: self.all_children(), above: Vec::new(), include_hidden: true }
    }

    fn all_children(&self) -> ChildIter<'_, Self> {
        self.entries().map_or_else(ChildIter::empty, Children::iter)
    }
}

impl WeakNode {
    /// Returns the node, unless it was dropped.
    pub(crate) fn upgrade(&self) -> Option<Node> {
        self.0.upgrade().map(Node)
    }

    pub(crate) fn is_alive(&self) -> bool {
        self.0.strong_count() > 0
    }
}

/// A pre-order iterator over the nodes below a directory. It keeps its own stack instead of recursing, so
/// that a deep tree cannot overflow the thread's stack.
struct Descendants<'a> {
    current: ChildIter<'a, Node>,
    /// The rest of each directory above the current one. A flat directory needs no allocation.
    above: Vec<ChildIter<'a, Node>>,
    include_hidden: bool,
}

impl<'a> Iterator for Descendants<'a> {
    type Item = &'a Node;

    fn next(&mut self) -> Option<&'a Node> {
        loop {
            let Some(node) = self.current.next() else {
                self.current = self.above.pop()?;
                continue;
            };
            if self.include_hidden || !node.is_hidden() {
                if let Some(children) = node.entries() {
                    self.above.push(std::mem::replace(&mut self.current, children.iter()));
                }
                return Some(node);
            }
        }
    }
}

impl Named for Node {
    #[inline]
    fn name(&self) -> &str {
        Self::name(self)
    }

    #[inline]
    fn is_same(&self, other: &Self) -> bool {
        Self::is_same(self, other)
    }

    #[inline]
    fn prefetch_header(&self) {
        black_box((Arc::strong_count(&self.0), self.key().len()));
    }
}

/// Serializes a node as a struct with the fields `key`, `created`, `modified`, `deadline` if there is one,
/// and either `value` or `children`. Hidden children are omitted. A value that is not UTF-8 is written as
/// bytes.
///
/// ```
/// let store = spinney::Store::in_memory();
/// store.set("/app/port", 8080)?;
/// let json = serde_json::to_value(store.get("/app")?).unwrap();
/// assert_eq!(json["children"][0]["value"], "8080");
/// # Ok::<(), spinney::Error>(())
/// ```
impl Serialize for Node {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        NodeAtDepth { node: self, depth: 0 }.serialize(serializer)
    }
}

/// Serializing a node fails if directories are nested deeper than this, so that the recursion cannot overflow
/// the stack.
const SERIALIZED_DEPTH_MAX: usize = 100;

/// A node that is being serialized, with its depth below the node at which serialization started.
struct NodeAtDepth<'a> {
    node: &'a Node,
    depth: usize,
}

impl Serialize for NodeAtDepth<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { node, depth } = *self;
        if depth > SERIALIZED_DEPTH_MAX {
            let limit = format_args!("more than {SERIALIZED_DEPTH_MAX} directories are nested");
            return Err(serde::ser::Error::custom(limit));
        }
        let deadline = node.deadline();
        let mut fields = serializer.serialize_struct("Node", 4 + usize::from(deadline.is_some()))?;
        fields.serialize_field("key", node.key())?;
        match node.content() {
            Content::Directory(_) => fields.serialize_field("children", &ChildList(self))?,
            Content::File(value) => match node.text() {
                Some(text) => fields.serialize_field("value", text)?,
                None => fields.serialize_field("value", value)?,
            },
        }
        fields.serialize_field("created", &node.created())?;
        fields.serialize_field("modified", &node.modified())?;
        if let Some(deadline) = deadline {
            fields.serialize_field("deadline", &deadline)?;
        }
        fields.end()
    }
}

/// Serializes the children of a directory as a sequence, omitting hidden ones.
struct ChildList<'a>(&'a NodeAtDepth<'a>);

impl Serialize for ChildList<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let NodeAtDepth { node, depth } = *self.0;
        serializer.collect_seq(node.children().map(|node| NodeAtDepth { node, depth: depth + 1 }))
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("Node");
        debug.field("key", self.key());
        match self.content() {
            Content::File(_) => match self.text() {
                Some(text) => debug.field("text", &text),
                None => debug.field("value", &self.value()),
            },
            Content::Directory(children) => debug.field("children", &children.len()),
        };
        debug.field("created", &self.created().get()).field("modified", &self.modified().get());
        if let Some(deadline) = self.deadline() {
            debug.field("deadline", &deadline.get());
        }
        if let Some(v3) = self.stored_v3_metadata() {
            debug.field("stamp", &v3);
        }
        if self.facts() != Facts::DATA && self.facts().is_recorded() {
            debug.field("facts", &self.facts());
        }
        debug.finish()
    }
}
