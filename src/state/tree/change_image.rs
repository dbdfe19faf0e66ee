//! The serialised form of a [`Change`]. Snapshots use it to store the history of changes, and members use it
//! to send changes to mirrors.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::image::ContentImage;
use crate::base::model::codec::{self, DecodeError};
use crate::base::model::event::{Action, Change};
use crate::base::model::ids::{Index, Timestamp};
use crate::base::model::key::Key;
use crate::base::node::Node;

/// The serialised form of a [`Change`], including the node before and after the change.
#[derive(Serialize, Deserialize)]
struct ChangeImage<'a> {
    action: Action,
    #[serde(borrow)]
    node: NodeImage<'a>,
    prev_node: Option<NodeImage<'a>>,
    time: Timestamp,
    refresh: bool,
}

/// The serialised form of a node that is part of a change. A directory is stored without its children.
#[derive(Serialize, Deserialize)]
pub(crate) struct NodeImage<'a> {
    key: Key,
    created: Index,
    modified: Index,
    deadline: Option<Timestamp>,
    #[serde(borrow)]
    content: ContentImage<'a>,
}

/// Serialises `change` and appends the result to `bytes`.
pub(crate) fn encode_change(change: &Change, bytes: &mut Vec<u8>) {
    let image = ChangeImage {
        action: change.action,
        node: NodeImage::of(&change.node),
        prev_node: change.prev_node.as_ref().map(NodeImage::of),
        time: change.time,
        refresh: change.refresh,
    };
    codec::encode_into(&image, bytes);
}

/// Decodes a sequence of changes that [`encode_change`] has written, and appends them to `changes`.
pub(crate) fn decode_changes(mut bytes: &[u8], changes: &mut Vec<Arc<Change>>) -> Result<(), DecodeError> {
    while !bytes.is_empty() {
        let (image, read) = codec::decode_prefix::<ChangeImage<'_>>(bytes)?;
        let previous = image.prev_node.map(NodeImage::into_node);
        let mut change = Change::new(image.action, image.node.into_node(), previous, image.time);
        change.refresh = image.refresh;
        changes.push(Arc::new(change));
        bytes = &bytes[read..];
    }
    Ok(())
}

impl<'a> NodeImage<'a> {
    pub(crate) fn of(node: &'a Node) -> Self {
        Self {
            key: node.key().clone(),
            created: node.created(),
            modified: node.modified(),
            deadline: node.deadline(),
            content: ContentImage::of(node),
        }
    }

    pub(crate) fn into_node(self) -> Node {
        self.content.into_node(self.key, self.created, self.modified, self.deadline)
    }
}
