//! Serialised changes: the history in snapshots, and what mirrors get.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::image::ContentImage;
use crate::base::model::codec::{self, DecodeError};
use crate::base::model::event::{Action, Change};
use crate::base::model::ids::{Index, Timestamp};
use crate::base::model::key::Key;
use crate::base::node::Node;

/// Encoded change with its nodes.
#[derive(Serialize, Deserialize)]
struct ChangeImage<'a> {
    action: Action,
    #[serde(borrow)]
    node: NodeImage<'a>,
    prev_node: Option<NodeImage<'a>>,
    time: Timestamp,
    refresh: bool,
}

/// Node in a change. A directory has no children here.
#[derive(Serialize, Deserialize)]
pub(crate) struct NodeImage<'a> {
    key: Key,
    created: Index,
    modified: Index,
    deadline: Option<Timestamp>,
    #[serde(borrow)]
    content: ContentImage<'a>,
}

/// Appends `change` to `bytes`.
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

/// Appends all changes in `bytes` to `changes`.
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
