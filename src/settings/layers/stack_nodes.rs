//! [`StackNodes`]: the layers of a [`Stack`] as nodes, from which the deserializer borrows.

use super::overlay::Overlay;
use super::settings_type::SettingsType;
use super::stack::Stack;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::typed::convert::content::{self, Content};
use crate::typed::convert::shape::ShapeKind;
use crate::typed::convert::source::{KeyLayers, Layer, Layers};
use crate::typed::convert::value_types::{KeptTypes, ValueTypes};
use crate::typed::directory;

/// Owns what [`Layers`] borrows.
pub(super) struct StackNodes {
    content: Node,
    stored: Node,
    variables: Option<Node>,
    default_variables: Option<Node>,
    key_layers: KeyLayers,
    types: ValueTypes,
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
            types: ValueTypes::new(KeptTypes::All, KeyLayers::new(stored.key()), Vec::new()),
        }
    }

    pub(super) fn new(settings_type: SettingsType, stack: &Stack, dir: &Key) -> Self {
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
                overlay = overlay.with(values.content(), node);
            }
            nodes.content = overlay.to_node(dir);
        }

        let nulls = null_keys(settings_type, stack, dir);
        nodes.types = ValueTypes::new(stack.rules.kept_types.clone(), nodes.key_layers.clone(), nulls);
        nodes
    }

    pub(super) fn layers(&self) -> Layers<'_> {
        Layers {
            stored: Some(&self.stored),
            variables: self.variables.as_ref(),
            default_variables: self.default_variables.as_ref(),
            key_layers: (!self.key_layers.is_empty()).then_some(&self.key_layers),
            types: Some(&self.types),
            ..Layers::single(&self.content)
        }
    }
}

/// Lists the `null`s that no other layer replaces, and that the type may accept.
fn null_keys(settings_type: SettingsType, stack: &Stack, dir: &Key) -> Vec<Key> {
    let mut keys = Vec::new();
    if !stack.iter().any(|values| values.may_have_null) {
        return keys;
    }
    for (path, _) in stack.overlay().parts().filter(|(_, part)| **part == Content::Null) {
        let shape = settings_type.shape(&path);
        if shape.is_optional || matches!(shape.kind, ShapeKind::Opaque | ShapeKind::Secret) {
            keys.extend(content::below(dir, &path));
        }
    }
    keys
}
