//! Rewrites frames for a mirror of 0.11, which cannot decode the facts of a node, and expects no renewals.

use std::sync::Arc;

use super::image::{NODES, untagged};
use super::prefixes::isolate;
use super::{CallOutput, ImagePart, ToMirror};
use crate::base::model::event::Change;
use crate::base::node::Node;
use crate::state::tree::{ChangeImage, Facts, Loader, NodeImage, NodeImages, encode_change};

const OWN_ENCODING: &str = "this member has just encoded the nodes";

impl ToMirror {
    /// Returns this frame as [`PREVIOUS_UPGRADE`](super::PREVIOUS_UPGRADE) defines it.
    #[must_use]
    pub fn without_facts(mut self) -> Self {
        match &mut self {
            Self::Image(ImagePart::History(bytes)) => *bytes = history(bytes),
            Self::Image(ImagePart::Nodes(bytes)) => *bytes = chunk(bytes),
            Self::Changes(frame) => {
                frame.changes.retain(|change| !change.refresh);
                frame.changes.iter_mut().for_each(change);
            }
            Self::Response(response) => match &mut response.result {
                Ok(CallOutput::Changes(changes)) => changes.iter_mut().for_each(change),
                Ok(CallOutput::Node(node)) => *node = subtree(node),
                Ok(CallOutput::Edits(edits)) => {
                    edits.iter_mut().flat_map(|sent| &mut sent.0.changes).for_each(change)
                }
                Ok(CallOutput::Done | CallOutput::Members(_) | CallOutput::Fallback(_)) => {}
                Err(error) => error.node_mut().into_iter().for_each(node),
            },
            Self::Welcome(_) | Self::Image(ImagePart::End { .. }) | Self::Goodbye(_) | Self::Lineage(_) => {}
        }
        self
    }
}

fn node(node: &mut Node) {
    *node = node.clone().with_facts(Facts::UNRECORDED);
}

fn change(change: &mut Arc<Change>) {
    let change = Arc::make_mut(change);
    node(&mut change.node);
    change.prev_node.iter_mut().for_each(node);
}

fn history(mut bytes: &[u8]) -> Vec<u8> {
    let mut rewritten = Vec::with_capacity(bytes.len());
    while !bytes.is_empty() {
        let mut one = ChangeImage::take(&mut bytes).expect(OWN_ENCODING).into_change(NodeImage::into_node);
        if !one.refresh {
            change(&mut one);
            encode_change(&one, &mut rewritten);
        }
    }
    rewritten
}

fn chunk(bytes: &[u8]) -> Vec<u8> {
    untagged(bytes).and_then(|nodes| NodeImages::without_facts(nodes, NODES)).expect(OWN_ENCODING)
}

/// Copies the nodes by way of their image, because a tree can be too deep for recursion.
fn subtree(top: &Node) -> Node {
    let mut loader = Loader::new();
    for bytes in NodeImages::new(&isolate([top]), NODES) {
        let without_facts = |image: NodeImage<'_>| image.into_node().with_facts(Facts::UNRECORDED);
        untagged(&bytes).and_then(|nodes| loader.chunk_with(nodes, without_facts)).expect(OWN_ENCODING);
    }
    loader.into_root().descendant(top.key()).expect(OWN_ENCODING).clone()
}
