//! [`StackNodes`]: the layers of a [`Stack`] as nodes, from which the deserializer borrows.

use super::overlay::Overlay;
use super::stack::Stack;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::settings::convert::source::{KeyLayers, Layer, Layers};
use crate::settings::live::directory;

/// Owns what [`Layers`] borrows.
pub(super) struct StackNodes {
    content: Node,
    stored: Node,
    variables: Option<Node>,
    default_variables: Option<Node>,
    key_layers: KeyLayers,
}

impl StackNodes {
    /// Returns the nodes for settings whose only layer is the store.
    pub(super) fn of_store(stored: &Node) -> Self {
        Self {
            content: stored.clone(),
            stored: stored.clone(),
            variables: None,
            default_variables: None,
            key_layers: KeyLayers::new(stored.key()),
        }
    }

    pub(super) fn new(stack: &Stack, dir: &Key) -> Self {
        let node = |layer| {
            stack.get(layer).filter(|values| values.at("").is_some()).map(|values| values.node(dir).clone())
        };
        let mut nodes = Self::of_store(&node(Layer::Store).unwrap_or_else(|| directory::empty(dir)));
        nodes.variables = node(Layer::Environment);
        nodes.default_variables = node(Layer::EnvironmentDefault);

        for values in stack.iter().filter(|values| values.layer().is_serialized()) {
            nodes.key_layers.add(values.layer(), values.shared_content());
        }
        if !nodes.key_layers.is_empty() {
            let mut overlay = Overlay::EMPTY;
            for values in stack.iter().filter(|values| !values.layer().is_variables()) {
                // The store's nodes are not shared, because they have hidden children and any depth.
                let node = values.layer().is_serialized().then(|| values.node(dir));
                overlay = overlay.with(values.layer(), values.content(), node);
            }
            nodes.content = overlay.to_node(dir);
        }
        nodes
    }

    pub(super) fn layers(&self) -> Layers<'_> {
        Layers {
            stored: Some(&self.stored),
            variables: self.variables.as_ref(),
            default_variables: self.default_variables.as_ref(),
            key_layers: (!self.key_layers.is_empty()).then_some(&self.key_layers),
            ..Layers::single(&self.content)
        }
    }
}
