//! [`Source`]: what the layers of settings contain at one key, as the deserializer sees it.
//!
//! The layers arrive merged, except for the environment variables. Matching a variable needs the names of the
//! type's fields, which serde reveals only while it deserializes.

use std::sync::Arc;

use super::content::Content;
use super::names;
use super::shape::ShapeKind;
use super::trial::Trial;
use super::value_types::ValueTypes;
use crate::base::model::key::{self, Key};
use crate::base::node::list::sort_items;
use crate::base::node::{Children, Node};
use crate::typed::directory;

/// The sources that settings are read from, each as a tree of nodes.
#[derive(Clone, Copy)]
pub(crate) struct Layers<'de> {
    /// All layers except the environment variables, merged.
    pub(crate) content: &'de Node,
    /// The store's values alone, which show whether a merged value came from the store.
    /// It is `None` if the store lacks the key, or if a single node is deserialized without other sources.
    pub(crate) stored: Option<&'de Node>,
    /// The environment variables that override the store.
    pub(crate) variables: Option<&'de Node>,
    /// The environment variables that serve as defaults. They override the settings file, but not the store.
    pub(crate) default_variables: Option<&'de Node>,
    pub(crate) key_layers: Option<&'de KeyLayers>,
    /// Set if the value is read only to learn about its type.
    pub(crate) trial: Option<&'de Trial>,
    /// The types that values have in their layer. `None` outside settings.
    pub(crate) types: Option<&'de ValueTypes>,
}

impl<'de> Layers<'de> {
    /// Returns `content` as the only source.
    pub(crate) fn single(content: &'de Node) -> Self {
        Self {
            content,
            stored: None,
            variables: None,
            default_variables: None,
            key_layers: None,
            trial: None,
            types: None,
        }
    }
}

/// A source of settings. A layer with a higher priority sorts last. Layers of the same kind are numbered in
/// the order in which they were added to the builder.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Layer {
    Defaults(usize),
    #[cfg_attr(not(feature = "settings-file"), allow(dead_code))]
    File(usize),
    EnvironmentDefault,
    Store,
    Environment,
    Override(usize),
}

impl Layer {
    pub(crate) fn is_file(self) -> bool {
        matches!(self, Self::File(_))
    }

    pub(crate) fn is_variables(self) -> bool {
        matches!(self, Self::EnvironmentDefault | Self::Environment)
    }

    /// Whether this layer was serialized from one Rust value, instead of being set key by key.
    pub(crate) fn is_serialized(self) -> bool {
        matches!(self, Self::Defaults(_) | Self::File(_) | Self::Override(_))
    }
}

/// Finds the highest [serialized](Layer::is_serialized) layer that sets something at or below a key.
#[derive(Clone)]
pub(crate) struct KeyLayers {
    dir: Key,
    /// The layers that set anything, highest first.
    layers: Vec<(Layer, Arc<Content>)>,
}

impl KeyLayers {
    pub(crate) fn new(dir: &Key) -> Self {
        Self { dir: dir.clone(), layers: Vec::new() }
    }

    /// Adds the `content` of the next higher `layer`.
    pub(crate) fn add(&mut self, layer: Layer, content: Arc<Content>) {
        if content.existing().is_some() {
            self.layers.insert(0, (layer, content));
        }
    }

    pub(crate) fn get(&self, key: &Key) -> Option<Layer> {
        self.layers
            .iter()
            .find(|(_, content)| self.find(content, key, false).is_some())
            .map(|(layer, _)| *layer)
    }

    /// Returns what the highest of these layers has at the key of `source`, even if the store or a variable
    /// replaces it.
    pub(super) fn content(&self, source: Source<'_>) -> Option<&Content> {
        self.layers.iter().find_map(|(_, content)| self.find(content, source.node.key(), source.is_variable))
    }

    fn is_overridden(&self, key: &Key) -> bool {
        self.layers
            .iter()
            .any(|(layer, content)| *layer > Layer::Store && self.find(content, key, false).is_some())
    }

    fn find<'a>(&self, mut content: &'a Content, key: &Key, is_variable: bool) -> Option<&'a Content> {
        for name in key::parts(key::below(key, &self.dir).unwrap_or_default()) {
            content = match content.child(&names::normalize(name)) {
                None if is_variable => content
                    .as_directory()?
                    .iter()
                    .find(|(own, _)| is_variable_for(name, own))?
                    .1
                    .existing()?,
                child => child?,
            };
        }
        Some(content)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.layers.is_empty()
    }
}

/// The merged view of one key across all layers. A value comes from the highest layer that sets it, whereas
/// directories are merged.
#[derive(Clone, Copy)]
pub(crate) struct Source<'de> {
    pub(crate) node: &'de Node,
    /// True if the value or directory at this key comes only from environment variables, and not from the
    /// store or the settings file.
    pub(crate) is_variable: bool,
    /// The node at this key in the store, ignoring the environment and the settings file.
    pub(crate) stored: Option<&'de Node>,
    /// The environment variables at or below this key that override the store.
    variables: Option<&'de Node>,
    /// The environment variables at or below this key that serve as defaults. It is `None` if a higher layer
    /// hides them.
    defaults: Option<&'de Node>,
    key_layers: Option<&'de KeyLayers>,
}

impl<'de> Source<'de> {
    /// Combines what the layers contain at one key. Where two layers both contain a directory, the
    /// directories are merged. Otherwise, the higher layer hides the lower layer.
    pub(crate) fn new(
        Layers { content, stored, variables, default_variables, key_layers, .. }: Layers<'de>,
    ) -> Self {
        let source =
            Self { node: content, is_variable: false, stored, variables: None, defaults: None, key_layers };

        // Only an override ranks above the variables.
        let is_visible = |node: &&Node| node.is_dir() && content.is_dir() || !source.is_above_store();
        source
            .with_defaults(default_variables.filter(is_visible))
            .with_variables(variables.filter(is_visible))
    }

    fn only_variables(node: &'de Node) -> Self {
        Self {
            node,
            is_variable: true,
            stored: None,
            variables: Some(node),
            defaults: None,
            key_layers: None,
        }
    }

    fn only_defaults(node: &'de Node) -> Self {
        Self {
            node,
            is_variable: true,
            stored: None,
            variables: None,
            defaults: Some(node),
            key_layers: None,
        }
    }

    /// Adds the environment variables in `defaults`, which override the settings file but not the store.
    fn with_defaults(self, defaults: Option<&'de Node>) -> Self {
        let Some(defaults) = defaults else { return self };
        let stored = self.stored.filter(|stored| !directory::is_missing(stored));
        if self.node.is_dir() && defaults.is_dir() {
            Self { stored, defaults: Some(defaults), ..self }
        } else if stored.is_some() {
            self
        } else {
            Self::only_defaults(defaults)
        }
    }

    /// Adds the environment variables in `variables`, which override the store and all layers below it.
    fn with_variables(self, variables: Option<&'de Node>) -> Self {
        match variables {
            Some(above) if !(self.node.is_dir() && above.is_dir()) => Self::only_variables(above),
            _ => Self { variables, ..self },
        }
    }

    /// Returns the highest layer that sets anything at or below this key.
    pub(crate) fn layer(self) -> Layer {
        let layer = if self.variables.is_some() {
            Layer::Environment
        } else if self.stored.is_some() {
            Layer::Store
        } else if self.defaults.is_some() {
            Layer::EnvironmentDefault
        } else {
            Layer::Defaults(0)
        };
        self.key_layers.and_then(|all| all.get(self.node.key())).map_or(layer, |other| other.max(layer))
    }

    /// Returns the [layer](Source::layer) of everything below this key, if it is the same file, defaults or override.
    pub(crate) fn sole_layer_below(self) -> Option<Layer> {
        let all = self.key_layers.filter(|_| !self.has_variables() && self.stored.is_none())?;
        let has_children =
            |content: &Content| content.as_directory().is_none_or(|children| !children.is_empty());
        let mut layers = all
            .layers
            .iter()
            .filter(|(_, content)| all.find(content, self.node.key(), false).is_some_and(has_children));
        layers.next().filter(|_| layers.next().is_none()).map(|(layer, _)| *layer)
    }

    /// Whether [`Source::layer`] ranks above the store. This is quicker, because it searches no files.
    pub(crate) fn is_above_store(self) -> bool {
        self.variables.is_some() || self.key_layers.is_some_and(|all| all.is_overridden(self.node.key()))
    }

    /// Returns true if an environment variable, whether override or default, sets anything at or below this
    /// key.
    pub(crate) fn has_variables(self) -> bool {
        self.variables.is_some() || self.defaults.is_some()
    }

    /// Returns this directory's children with their names, merged from all layers. Hidden keys, whose names
    /// start with `_`, are left out.
    ///
    /// `known` lists the target type's fields or variants. It supplies the spelling of names that are set
    /// only by environment variables.
    pub(crate) fn children(self, known: &[&'static str]) -> Vec<(&'de str, Self)> {
        // Detect stored keys that differ from a field only in case or separators, such as `log_level` for
        // the field `log-level`. The type ignores such a key. The environment variable `LOG_LEVEL` matches
        // both spellings, and must be attached to the field. Otherwise, a typo in the store would disable the
        // variable.
        let is_misspelt =
            |name: &str| !known.contains(&name) && known.iter().any(|field| is_variable_for(name, field));

        // First list the children that exist in the store or the settings file, because their names are spelt
        // exactly. The names of environment variables lose the case, and how words are separated.
        let mut children = Vec::with_capacity(self.node.entries().map_or(0, Children::len));
        if !self.is_variable {
            for content in self.node.entries().into_iter().flat_map(Children::iter) {
                let name = content.name();
                if name.starts_with('_') {
                    continue;
                }
                let stored = self.stored.and_then(|stored| stored.child(name));
                let layers = Layers { stored, key_layers: self.key_layers, ..Layers::single(content) };
                let child = if self.has_variables() && !is_misspelt(name) {
                    let variables = find_variable(self.variables, name);
                    Self::new(Layers {
                        variables,
                        default_variables: find_variable(self.defaults, name),
                        ..layers
                    })
                } else {
                    Self { node: content, stored, variables: None, defaults: None, ..self }
                };
                children.push((name, child));
            }
        }

        if !self.has_variables() {
            return children;
        }

        // Add the children that only environment variables set. A name such as `LOG_LEVEL` does not show how
        // the field is spelt, so use the matching field name of the target type, such as `log-level`.
        let is_in_content = |variable: &Node| {
            let mut names = self.node.children().map(Node::name);
            !self.is_variable
                && names.any(|name| is_variable_for(variable.name(), name) && !is_misspelt(name))
        };
        let named = |source: Self| {
            let known = known.iter().find(|name| is_variable_for(source.node.name(), name));
            (known.copied().unwrap_or(source.node.name()), source)
        };
        for default in self.defaults.into_iter().flat_map(Node::children) {
            if !is_in_content(default) {
                let variables = find_variable(self.variables, default.name());
                children.push(named(Self::only_defaults(default).with_variables(variables)));
            }
        }
        for variable in self.variables.into_iter().flat_map(Node::children) {
            if !is_in_content(variable) && find_variable(self.defaults, variable.name()).is_none() {
                children.push(named(Self::only_variables(variable)));
            }
        }
        children
    }

    /// Returns this directory's children with their names, as a Rust type of this `kind` would read them: all
    /// children for a struct or map, only the chosen variant for an enum, and the items in order for a list.
    pub(crate) fn entries(self, kind: ShapeKind) -> Vec<(&'de str, Self)> {
        match kind {
            ShapeKind::Struct(fields) => self.children(fields),
            ShapeKind::Enum(variants) => self.variants(variants),
            ShapeKind::Map => self.children(&[]),
            ShapeKind::List => self.items(),
            // The target type does not say whether it expects a list or a map, so decide by the children's
            // names.
            _ if self.has_list_names() => self.items(),
            _ => self.children(&[]),
        }
    }

    /// An enum is stored as a directory whose only child is named after the variant. Each layer may name a
    /// different variant, so this returns only the children from the highest layer that sets any.
    ///
    /// A layer can thus switch to another variant, or override fields of the variant that a lower layer has
    /// chosen.
    pub(crate) fn variants(self, known: &[&'static str]) -> Vec<(&'de str, Self)> {
        let mut children = self.children(known);
        let highest = children.iter().map(|(_, child)| child.layer()).max();
        children.retain(|(_, child)| Some(child.layer()) == highest);
        children
    }

    /// Returns the children of this directory as list items, in list order.
    ///
    /// Variables that serve as defaults supply either the whole list or none of it. If they were merged item
    /// by item, removing an item from the store would reveal a variable's item in its place.
    pub(crate) fn items(self) -> Vec<(&'de str, Self)> {
        let list = match (self.stored, self.defaults) {
            (None, Some(defaults)) => Self { variables: self.variables, ..Self::only_defaults(defaults) },
            _ => Self { defaults: None, ..self },
        };
        let mut items = list.children(&[]);
        sort_items(&mut items);
        items
    }

    /// Returns true if the children are named like list items (`0`, `1`, ...) in every layer. A single
    /// environment variable with any other name turns the directory into a map.
    pub(crate) fn has_list_names(self) -> bool {
        let has_numbers = |node: &Node| node.children().all(|child| child.name().parse::<usize>().is_ok());
        // Variables that edit items have gaps, and so has the list if they replace the variant of an item.
        let is_list = if self.variables.is_some() { has_numbers } else { has_list_names };
        is_list(self.node) && self.variables.is_none_or(is_list) && self.defaults.is_none_or(is_list)
    }

    /// Returns true if reading this directory as an enum may give different children than reading it as a
    /// map. That happens when a higher layer sets exactly one child: an enum takes only that child as its
    /// variant, whereas a map merges the children of all layers.
    pub(crate) fn may_choose_variant(self) -> bool {
        let has_one_child = |node: &Node| node.children().take(2).count() == 1;
        if self.key_layers.is_some() && self.variants(&[]).len() == 1 && self.children(&[]).len() > 1 {
            return true;
        }
        if let Some(variables) = self.variables {
            return has_one_child(variables);
        }
        if self.stored.is_some_and(has_one_child) {
            return self.defaults.is_some() || !has_one_child(self.node);
        }
        self.defaults.is_some_and(has_one_child)
    }
}

/// Returns the child of `variables`, a directory built from environment variables, that matches `name`
/// according to [`is_variable_for`].
pub(crate) fn find_variable<'a>(variables: Option<&'a Node>, name: &str) -> Option<&'a Node> {
    variables?.children().find(|variable| is_variable_for(variable.name(), name))
}

/// Returns true if the children are named like list items: consecutive numbers from 0 or from 1, or the
/// 20-digit names of sequentially created keys. An empty directory also counts.
fn has_list_names(directory: &Node) -> bool {
    let names = || directory.children().map(Node::name);
    let is_in_order = |name: &str| name.len() == 20 && name.bytes().all(|byte| byte.is_ascii_digit());
    let Some(mut numbers) = names().map(|name| name.parse().ok()).collect::<Option<Vec<usize>>>() else {
        return names().all(is_in_order);
    };
    numbers.sort_unstable();
    let counts_from = |first| numbers.iter().enumerate().all(|(n, number)| *number == n + first);
    counts_from(0) || counts_from(1) || names().all(is_in_order)
}

/// Returns true if `part`, a segment of an environment variable's name, matches the key name `name`. The comparison
/// ignores ASCII case, and how words are separated: `log_level` matches `log-level`, `log.level`, `logLevel` and `LOG_LEVEL`.
pub(crate) fn is_variable_for(part: &str, name: &str) -> bool {
    let (longer, shorter) = if part.len() < name.len() { (name, part) } else { (part, name) };
    let plain = |byte: u8| if matches!(byte, b'-' | b'.') { b'_' } else { byte.to_ascii_lowercase() };

    let mut longer = longer.bytes().map(plain).peekable();
    let mut previous = b'_';
    let has_all = shorter.bytes().all(|byte| {
        if byte.is_ascii_uppercase() && (previous.is_ascii_lowercase() || previous.is_ascii_digit()) {
            longer.next_if_eq(&b'_');
        }
        previous = byte;
        longer.next() == Some(plain(byte))
    });
    has_all && longer.next().is_none()
}
