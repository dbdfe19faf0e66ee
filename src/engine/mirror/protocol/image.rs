//! Images: the whole content of a mirror, in parts of about 64 KiB.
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
use crate::state::tree::{ImageError, Loader, NodeImages, decode_changes, encode_change};
use crate::state::watch::HistoryLimits;

/// Size at which a part with changes is complete.
const PART_BYTES: usize = 64 << 10;

/// First byte of a chunk of nodes, as in a snapshot.
const NODES: u8 = 2;

/// Nodes and history of the prefixes at one position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Image {
    /// Root with the mirrored nodes.
    pub root: Node,
    /// All changes of the prefixes from `history_from` to the position, oldest first.
    pub history: Vec<Arc<Change>>,
    /// Index from which on no change is missing. It is at most the one after the position.
    pub history_from: Index,
    /// Position of the nodes.
    pub position: Position,
    /// Log time at which the image was taken.
    pub time: Timestamp,
}

/// Part of an image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the fields are those of `Image`")]
pub enum ImagePart {
    /// The next changes of the history.
    History(#[serde(with = "codec::bytes")] Vec<u8>),
    /// The next nodes.
    Nodes(#[serde(with = "codec::bytes")] Vec<u8>),
    /// The last part. A [`Changes`](super::Changes) follows, with the state of the member.
    End { history_from: Index, position: Position, time: Timestamp },
}

impl Image {
    /// Takes the image of `prefixes` from a `root` at `position`. `history` has all changes from `history_from`
    /// to the position. Those of other keys and later ones are left out.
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
        let is_too_large = |change: &Arc<Change>| change.bytes() > FRAME_BYTES_MAX - 2 * PART_BYTES;
        if let Some(last) = history.iter().rposition(is_too_large) {
            history_from = history[last].index().next();
            history.drain(..=last);
        }
        // A slow mirror keeps its image for long, and may get few of the changes.
        history.shrink_to_fit();
        let history_from = history_from.min(position.index.next());
        Self { root: prefixes.select(root), history, history_from, position, time }
    }

    /// Iterates over the parts. Each is encoded when it is asked for, and fits into a frame.
    pub fn parts(&self) -> impl Iterator<Item = ImagePart> + Send {
        let mut changes = self.history.iter();
        let history = std::iter::from_fn(move || {
            let mut part = Vec::new();
            while part.len() < PART_BYTES
                && let Some(change) = changes.next()
            {
                encode_change(change, &mut part);
            }
            (!part.is_empty()).then_some(ImagePart::History(part))
        });
        let end =
            ImagePart::End { history_from: self.history_from, position: self.position, time: self.time };
        history.chain(NodeImages::new(&self.root, NODES).map(ImagePart::Nodes)).chain([end])
    }
}

/// Builds an image from its parts.
#[derive(Default)]
pub struct ImageLoader {
    nodes: Loader,
    history: VecDeque<Arc<Change>>,
    /// Size of the keys and values in `history`.
    history_bytes: usize,
    /// Index after the last change that was dropped.
    kept_from: Index,
    limits: Option<HistoryLimits>,
}

impl ImageLoader {
    /// Creates a loader that drops the oldest changes of the history beyond `limits`. The default keeps all.
    #[must_use]
    pub fn within(limits: HistoryLimits) -> Self {
        Self { limits: Some(limits), ..Self::default() }
    }

    /// Adds the next part. After the last one, returns the image, and is ready for another.
    ///
    /// # Errors
    ///
    /// If the part is invalid, or does not fit the earlier ones.
    pub fn add(&mut self, part: ImagePart) -> Result<Option<Image>, ImageError> {
        match part {
            ImagePart::History(bytes) => self.add_history(&bytes)?,
            ImagePart::Nodes(chunk) => load_chunk(&mut self.nodes, &chunk)?,
            ImagePart::End { history_from, position, time } => {
                let next = Self { limits: self.limits, ..Self::default() };
                let Self { nodes, history, kept_from, .. } = std::mem::replace(self, next);
                let (history, history_from) = (Vec::from(history), history_from.max(kept_from));
                // No tree can have counted that far, and the index would soon overflow.
                if position.index.get() > u64::MAX / 2 || history_from > position.index.next() {
                    return Err(ImageError::Indexes);
                }
                let mut next = history_from.max(Index::new(1));
                for change in &history {
                    if !(next..=position.index).contains(&change.index()) {
                        return Err(ImageError::Indexes);
                    }
                    next = change.index().next();
                }
                return Ok(Some(Image { root: nodes.into_root(), history, history_from, position, time }));
            }
        }
        Ok(None)
    }

    fn add_history(&mut self, bytes: &[u8]) -> Result<(), ImageError> {
        let mut changes = Vec::new();
        decode_changes(bytes, &mut changes).map_err(ImageError::Decode)?;
        self.history_bytes += changes.iter().map(|change| change.content_bytes()).sum::<usize>();
        self.history.extend(changes);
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

fn load_chunk(loader: &mut Loader, chunk: &[u8]) -> Result<(), ImageError> {
    match chunk.split_first() {
        Some((&NODES, nodes)) => loader.chunk(nodes),
        _ => Err(ImageError::Unknown),
    }
}

/// Serde module for changes, as one byte string. Directories have no children there.
pub(super) mod changes {
    use super::*;

    pub(in crate::engine::mirror::protocol) fn serialize<S: Serializer>(
        changes: &[Arc<Change>],
        to: S,
    ) -> Result<S::Ok, S::Error> {
        let mut bytes = Vec::new();
        changes.iter().for_each(|change| encode_change(change, &mut bytes));
        to.serialize_bytes(&bytes)
    }

    pub(in crate::engine::mirror::protocol) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Vec<Arc<Change>>, D::Error> {
        let mut changes = Vec::new();
        decode_changes(Slice::deserialize(from)?.0, &mut changes).map_err(D::Error::custom)?;
        Ok(changes)
    }
}

/// Serde module for a node with everything below it: its key, and the chunks of a tree with nothing else.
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
        chunks.iter().try_for_each(|chunk| load_chunk(&mut loader, chunk.0)).map_err(D::Error::custom)?;
        loader.into_root().descendant(&key).cloned().ok_or_else(|| D::Error::custom("the node is missing"))
    }
}
