//! An image is a complete copy of the mirrored keys and their recent history. It is sent in parts of about 64
//! KiB:
//!
//! ```text
//!   History … History │ Nodes … Nodes │ End         changes and nodes are encoded as in a snapshot
//! ```

use std::collections::VecDeque;
use std::sync::Arc;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{FRAME_BYTES_MAX, Position, Prefixes};
use crate::base::model::codec::{self, Slice};
use crate::base::model::event::Change;
use crate::base::model::ids::{Index, Timestamp};
use crate::base::node::Node;
use crate::state::tree::{
    ChangeImage, Loader, NodeImage, NodeImages, SharedFiles, TreeDecodeError, encode_change,
};
use crate::state::watch::HistoryLimits;

/// The history of an image is sent in parts. Once a part has reached this size, further changes go into the
/// next part.
const PART_BYTES: usize = 64 << 10;

/// The tag byte that starts each chunk of encoded nodes. Snapshots use the same tag.
pub(super) const NODES: u8 = 2;

/// A complete copy of the mirrored keys at one position, together with their recent changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Image {
    /// The root of a tree that contains only the mirrored nodes.
    pub root: Node,
    /// All changes to the mirrored keys from the index `history_from` up to the moment of this copy, oldest
    /// first.
    pub history: Vec<Arc<Change>>,
    /// `history` is complete from this index on. The value is at most `position.index + 1`.
    pub history_from: Index,
    /// The point in the cluster's timeline that `root` reflects.
    pub position: Position,
    /// When this copy was taken, in log time.
    pub time: Timestamp,
}

/// A part of an [`Image`] that is small enough to be sent in one frame.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the fields are those of `Image`")]
pub enum ImagePart {
    /// The next batch of encoded changes from the image's history.
    History(#[serde(with = "codec::bytes")] Vec<u8>),
    /// The next batch of encoded nodes from the image's tree.
    Nodes(#[serde(with = "codec::bytes")] Vec<u8>),
    /// The last part, which completes the image. The member then sends a [`Changes`](super::Changes) frame to
    /// report its own state.
    End { history_from: Index, position: Position, time: Timestamp },
}

impl Image {
    /// Creates an image of `prefixes` from the tree `root`, which is at `position`.
    ///
    /// `history` must contain all changes from `history_from` up to `position`. It may also contain later
    /// changes, and changes to other keys. The image leaves those out.
    #[must_use]
    pub fn new(
        prefixes: &Prefixes,
        root: &Node,
        mut history: Vec<Arc<Change>>,
        mut history_from: Index,
        position: Position,
        time: Timestamp,
    ) -> Self {
        history.retain(|change| change.index() <= position.index && prefixes.matches(change));

        // A change that does not fit into a frame cannot be sent. The history must have no gaps, so drop all
        // earlier changes as well.
        let is_too_large = |change: &Arc<Change>| change.bytes() > FRAME_BYTES_MAX - 2 * PART_BYTES;
        if let Some(last) = history.iter().rposition(is_too_large) {
            history_from = history[last].index().next();
            history.drain(..=last);
        }

        // Free the unused capacity. Most changes may have been filtered out, and the image stays in memory
        // for a long time if the mirror reads slowly.
        history.shrink_to_fit();
        let history_from = history_from.min(position.index.next());
        Self { root: prefixes.select(root), history, history_from, position, time }
    }

    /// Splits the image into parts that each fit into a frame. The parts are encoded lazily.
    pub fn parts(&self) -> impl Iterator<Item = ImagePart> + Send {
        let mut changes = self.history.iter();
        let history = std::iter::from_fn(move || {
            let mut part = Vec::new();
            while part.len() < PART_BYTES
                && let Some(change) = changes.next()
            {
                encode_change(change, &mut part);
            }
            if part.is_empty() { None } else { Some(ImagePart::History(part)) }
        });
        let end =
            ImagePart::End { history_from: self.history_from, position: self.position, time: self.time };
        history.chain(NodeImages::new(&self.root, NODES).map(ImagePart::Nodes)).chain([end])
    }
}

/// Reassembles an image from the parts in which it was sent.
#[derive(Default)]
pub struct ImageLoader {
    nodes: Loader,
    files: SharedFiles,
    history: VecDeque<Arc<Change>>,
    /// Size of the keys and values in `history`.
    history_bytes: usize,
    /// The index after the newest change that was dropped from `history` to stay within `limits`.
    kept_from: Index,
    limits: Option<HistoryLimits>,
}

impl ImageLoader {
    /// Creates a loader that drops the oldest changes whenever the image's history exceeds `limits`. A loader
    /// from `default()` keeps the whole history.
    #[must_use]
    pub fn within(limits: HistoryLimits) -> Self {
        Self { limits: Some(limits), ..Self::default() }
    }

    /// Creates a loader that only validates the parts. Its image has the right position, but lacks the history,
    /// the values and most nodes.
    #[cfg(feature = "connect")]
    pub(crate) fn checking() -> Self {
        Self { nodes: Loader::counting(), ..Self::within(HistoryLimits::NONE) }
    }

    /// Adds the next part. Returns the finished image if this was the last part, and `None` otherwise. After
    /// the last part, the loader can be reused.
    ///
    /// # Errors
    ///
    /// Fails if the part is invalid, or inconsistent with the earlier parts.
    pub fn add(&mut self, part: ImagePart) -> Result<Option<Image>, TreeDecodeError> {
        match part {
            ImagePart::History(bytes) => self.add_history(&bytes)?,
            ImagePart::Nodes(chunk) => {
                self.nodes.chunk_with(untagged(&chunk)?, |node| self.files.reuse(node))?
            }
            ImagePart::End { history_from, position, time } => {
                return self.finish(history_from, position, time).map(Some);
            }
        }
        Ok(None)
    }

    /// Assembles the image from the parts so far, validates its indexes, and resets the loader.
    fn finish(
        &mut self,
        history_from: Index,
        position: Position,
        time: Timestamp,
    ) -> Result<Image, TreeDecodeError> {
        let empty = Self { limits: self.limits, ..Self::default() };
        let Self { nodes, history, kept_from, .. } = std::mem::replace(self, empty);
        let history = Vec::from(history);
        let history_from = history_from.max(kept_from);

        // No real tree makes this many changes, and accepting such an index could lead to an overflow.
        let is_index_too_large = position.index.get() > u64::MAX / 2;
        if is_index_too_large || history_from > position.index.next() {
            return Err(TreeDecodeError::Indexes);
        }

        // The changes must be in increasing order, and lie between `history_from` and the position.
        let mut next = history_from.max(Index::new(1));
        for change in &history {
            if !(next..=position.index).contains(&change.index()) {
                return Err(TreeDecodeError::Indexes);
            }
            next = change.index().next();
        }

        Ok(Image { root: nodes.into_root(), history, history_from, position, time })
    }

    fn add_history(&mut self, mut bytes: &[u8]) -> Result<(), TreeDecodeError> {
        while !bytes.is_empty() {
            let change = self.files.share_change(ChangeImage::take(&mut bytes)?);
            self.history_bytes += change.content_bytes();
            self.history.push_back(change);
        }

        while let Some(limits) = self.limits
            && (self.history.len() > limits.changes || self.history_bytes > limits.bytes)
            && let Some(oldest) = self.history.pop_front()
        {
            self.history_bytes -= oldest.content_bytes();
            self.kept_from = Index::new(oldest.index().get().saturating_add(1));
        }
        Ok(())
    }
}

/// Returns the encoded nodes that follow the tag of `chunk`.
pub(super) fn untagged(chunk: &[u8]) -> Result<&[u8], TreeDecodeError> {
    match chunk.split_first() {
        Some((&NODES, nodes)) => Ok(nodes),
        _ => Err(TreeDecodeError::Unknown),
    }
}

/// Serializes a list of changes as one byte string, for `#[serde(with)]`. Directories in the changes are
/// encoded without their children.
pub(super) mod changes {
    use super::*;

    pub(in crate::engine::mirror::protocol) fn serialize<S: Serializer>(
        changes: &[Arc<Change>],
        to: S,
    ) -> Result<S::Ok, S::Error> {
        let mut bytes = Vec::new();
        for change in changes {
            encode_change(change, &mut bytes);
        }
        to.serialize_bytes(&bytes)
    }

    pub(in crate::engine::mirror::protocol) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Vec<Arc<Change>>, D::Error> {
        let mut changes = Vec::new();
        let Slice(mut bytes) = Slice::deserialize(from)?;
        while !bytes.is_empty() {
            let image = ChangeImage::take(&mut bytes).map_err(D::Error::custom)?;
            changes.push(image.into_change(NodeImage::into_node));
        }
        Ok(changes)
    }
}

/// Serializes a node and everything below it, for `#[serde(with)]`. The encoding is the node's key, followed
/// by a tree that contains only this subtree.
pub(super) mod subtree {
    use super::*;
    use crate::base::model::key::Key;
    use crate::engine::mirror::protocol::prefixes::isolate;

    pub(in crate::engine::mirror::protocol) fn serialize<S: Serializer>(
        node: &Node,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        let chunks: Vec<_> = NodeImages::new(&isolate([node]), NODES).collect();
        (node.key(), chunks.iter().map(|chunk| Slice(chunk)).collect::<Vec<_>>()).serialize(to)
    }

    pub(in crate::engine::mirror::protocol) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Node, D::Error> {
        let (key, chunks) = <(Key, Vec<Slice<'de>>)>::deserialize(from)?;
        let mut loader = Loader::new();
        for chunk in &chunks {
            untagged(chunk.0).and_then(|nodes| loader.chunk(nodes)).map_err(D::Error::custom)?;
        }
        loader.into_root().descendant(&key).cloned().ok_or_else(|| D::Error::custom("the node is missing"))
    }
}
