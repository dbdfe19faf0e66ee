//! Serialised tree: the content of snapshots and backups.
//!
//! Nodes are in pre-order: each directory comes before its children, and children are sorted by name. A node
//! contains its depth, not its key. Its key is the key of the last directory one level above, plus its name.
//!
//! ```text
//!   chunk  │ node │ node │ …            a little over 64 KiB; the log frames and checks it
//!   node   │ depth │ name │ created │ modified │ deadline? │ content
//! ```
//! Fields are encoded by `codec`. The root, at depth 0 and without a name, is written only if it has a stamp.

use serde::{Deserialize, Serialize};

use super::Tree;
use super::nodes::Nodes;
use super::v3::REVISION_MAX;
use crate::base::model::codec::{self, DecodeError, Slice};
use crate::base::model::ids::{Index, Timestamp};
use crate::base::model::key::{Key, SHARED_BYTES_MIN};
use crate::base::model::stamp::Stamp;
use crate::base::node::{Children, Content, Node};

/// Minimum size of a chunk, except for the last one. The node that reaches it ends the chunk.
const CHUNK_BYTES: usize = 64 << 10;

/// Serialised node. Its position follows from the nodes before it.
#[derive(Serialize, Deserialize)]
struct NodeImage<'a> {
    depth: u16,
    name: &'a str,
    created: Index,
    modified: Index,
    deadline: Option<Timestamp>,
    #[serde(borrow)]
    content: ContentImage<'a>,
}

/// Serialised content and stamp of a node. Only a store with v3 has the last two variants.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum ContentImage<'a> {
    Directory,
    File(#[serde(borrow)] Slice<'a>),
    StampedDirectory(Stamp),
    StampedFile(Slice<'a>, Stamp),
}

impl<'a> ContentImage<'a> {
    pub(super) fn of(node: &'a Node) -> Self {
        match (node.content(), node.own_stamp()) {
            (Content::Directory(_), None) => Self::Directory,
            (Content::File(value), None) => Self::File(Slice(value)),
            (Content::Directory(_), Some(&stamp)) => Self::StampedDirectory(stamp),
            (Content::File(value), Some(&stamp)) => Self::StampedFile(Slice(value), stamp),
        }
    }

    pub(super) fn into_node(
        self,
        key: Key,
        created: Index,
        modified: Index,
        deadline: Option<Timestamp>,
    ) -> Node {
        match self {
            Self::Directory => Node::directory(key, created, modified, deadline),
            Self::File(value) => Node::file(key, created, modified, deadline, value.0.into()),
            Self::StampedDirectory(stamp) => {
                Node::directory(key, created, modified, deadline).with_stamp(stamp)
            }
            Self::StampedFile(value, stamp) => {
                Node::stamped_file(key, created, modified, deadline, value.0.into(), Some(Box::new(stamp)))
            }
        }
    }
}

/// Reason why bytes are not a serialised tree.
#[derive(Debug)]
pub enum ImageError {
    /// A node cannot be decoded.
    Decode(DecodeError),
    /// The name is invalid, or the node cannot be at this position.
    Misplaced {
        /// Name of the node.
        name: String,
    },
    /// The first byte of a chunk has no known meaning.
    Unknown,
    /// The indexes of the history do not rise up to that of the tree.
    Indexes,
}

impl std::fmt::Display for ImageError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Decode(error) => write!(f, "a node cannot be decoded: {error}"),
            Self::Unknown => f.write_str("a chunk has an unknown kind"),
            Self::Indexes => f.write_str("the indexes of the history are out of order"),
            Self::Misplaced { name } => write!(f, "the node {name:?} has an invalid name or position"),
        }
    }
}

impl std::error::Error for ImageError {}

/// Iterator over the chunks of a serialised tree.
pub struct NodeImages<'a> {
    nodes: Box<dyn Iterator<Item = &'a Node> + Send + 'a>,
    first: u8,
}

impl<'a> NodeImages<'a> {
    /// Serialises the nodes below `root`. Each chunk starts with the byte `first`, which distinguishes it
    /// from other kinds of chunks.
    pub fn new(root: &'a Node, first: u8) -> Self {
        let stamped_root = root.own_stamp().map(|_| root);
        Self { nodes: Box::new(stamped_root.into_iter().chain(root.descendants_with_hidden())), first }
    }
}

impl Iterator for NodeImages<'_> {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        let mut chunk = vec![self.first];
        for node in self.nodes.by_ref() {
            let image = NodeImage {
                depth: u16::try_from(node.key().parts().count()).expect("a key has at most 1,000 parts"),
                name: node.name(),
                created: node.created(),
                modified: node.modified(),
                deadline: node.deadline(),
                content: ContentImage::of(node),
            };
            codec::encode_into(&image, &mut chunk);
            if chunk.len() >= CHUNK_BYTES {
                break;
            }
        }
        (chunk.len() > 1).then_some(chunk)
    }
}

/// Builds a tree from its chunks.
pub struct Loader {
    /// Path of directories from the root to the last one, each complete up to the last node.
    path: Vec<Node>,
    files: usize,
    /// Time of the image, and the new time to which its deadlines are moved.
    moved: Option<(Timestamp, Timestamp)>,
    /// Whether the nodes are only checked and counted. Each directory then keeps only its last child.
    only_counts: bool,
}

impl Default for Loader {
    fn default() -> Self {
        Self::new()
    }
}

impl Loader {
    /// Creates a loader.
    pub fn new() -> Self {
        let root = Node::directory(Key::root(), Index::default(), Index::default(), None);
        Self { path: vec![root], files: 0, moved: None, only_counts: false }
    }

    /// Creates a loader that moves all deadlines by the difference between `from` and `to`, so that the
    /// remaining TTLs stay the same.
    pub fn moving(from: Timestamp, to: Timestamp) -> Self {
        Self { moved: Some((from, to)), ..Self::new() }
    }

    /// Creates a loader that only checks the nodes and counts the files.
    pub fn counting() -> Self {
        Self { only_counts: true, ..Self::new() }
    }

    /// Number of files in the chunks so far.
    pub fn files(&self) -> usize {
        self.files
    }

    /// Adds the nodes of the next chunk.
    ///
    /// # Errors
    ///
    /// [`ImageError`] if the bytes are invalid, or if a node cannot follow the previous ones.
    pub fn chunk(&mut self, mut bytes: &[u8]) -> Result<(), ImageError> {
        while !bytes.is_empty() {
            let (image, read) = codec::decode_prefix::<NodeImage<'_>>(bytes).map_err(ImageError::Decode)?;
            self.node(&image)?;
            bytes = &bytes[read..];
        }
        Ok(())
    }

    fn node(&mut self, image: &NodeImage<'_>) -> Result<(), ImageError> {
        let misplaced = || ImageError::Misplaced { name: image.name.to_owned() };
        let depth = usize::from(image.depth);
        if let (0, "", ContentImage::StampedDirectory(stamp)) = (depth, image.name, image.content)
            && (1..=REVISION_MAX).contains(&stamp.mod_revision)
        {
            self.path[0].make_mut().stamp = Some(Box::new(stamp));
            return Ok(());
        }
        if depth == 0 || depth > self.path.len() {
            return Err(misplaced());
        }
        self.shorten_path_to(depth);
        let directory = self.path.last().expect("the path contains the root");
        let key = directory.key().join(image.name).map_err(|_| misplaced())?;
        // The name must be a single part, and sort after the names before it.
        let last = directory.entries().and_then(|children| children.last());
        if key.name() != image.name || last.is_some_and(|last| last.name() >= image.name) {
            return Err(misplaced());
        }
        let deadline = image.deadline.map(|deadline| match self.moved {
            Some((from, to)) => to.after(deadline.since(from)),
            None => deadline,
        });
        let content = match image.content {
            ContentImage::File(_) | ContentImage::StampedFile(..) if self.only_counts => {
                ContentImage::File(Slice(&[]))
            }
            content => content,
        };
        let node = content.into_node(key, image.created, image.modified, deadline);
        if node.is_dir() {
            self.path.push(node);
        } else {
            self.files += 1;
            self.append(node);
        }
        Ok(())
    }

    /// Adds complete directories to their parents until the path has `depth` directories.
    fn shorten_path_to(&mut self, depth: usize) {
        while self.path.len() > depth {
            let mut complete = self.path.pop().expect("the path has more than one directory");
            // The same key, in the memory of a child's key.
            if complete.key().len() >= SHARED_BYTES_MIN
                && let Some(key) =
                    complete.entries().and_then(Children::last).and_then(|last| last.key().parent())
            {
                complete.make_mut().key = key;
            }
            self.append(complete);
        }
    }

    fn append(&mut self, node: Node) {
        let directory = self.path.last_mut().expect("the path contains the root");
        match &mut directory.make_mut().content {
            Content::Directory(children) => {
                if self.only_counts {
                    *children = Children::default();
                }
                drop(children.append(node));
            }
            Content::File(_) => unreachable!("the path contains only directories"),
        }
    }

    /// Returns the root of the nodes.
    pub fn into_root(mut self) -> Node {
        self.shorten_path_to(1);
        self.path.pop().expect("the path contains the root")
    }

    /// Returns the tree. `index` is the index of its last change, and `time` is the time of its last entry.
    pub fn finish(self, index: Index, time: Timestamp) -> Tree {
        let files = self.files;
        Tree::from_root(self.into_root(), files, index, time)
    }
}

impl Tree {
    /// Creates the tree of the nodes below `root`. It reserves memory for `files` files at once.
    pub(crate) fn from_root(root: Node, files: usize, index: Index, time: Timestamp) -> Self {
        let mut tree = Self::new();
        tree.path_index.reserve(files);
        for node in root.descendants_with_hidden() {
            tree.track(node);
        }
        tree.nodes = Nodes::new(root);
        tree.index = index;
        tree.time = time;
        tree
    }
}
