//! [`Stack`]: the layers of settings, in the order of their priority.
//!
//! Paths are relative to the settings directory, such as `/limits/rate`. The empty path is the whole value.

use std::fmt::Display;
use std::sync::Arc;

use super::environment::Environment;
use super::merge::Origin;
use crate::base::model::key::{self, Key};
use crate::base::node::Node;
use crate::settings::convert::content::{Children, Content};
use crate::settings::convert::names;
use crate::settings::convert::source::{KeyLayers, Layer, Layers, is_variable_for};
use crate::settings::convert::trial::Marker;
use crate::settings::edit::first_values::is_within;
use crate::settings::edit::plan::are_single_items;
use crate::settings::live::directory;

/// A list of layers, from the lowest priority to the highest. Clones share the values until a clone is
/// edited.
#[derive(Clone, Default)]
pub(crate) struct Stack(Vec<LayerValues>);

impl Stack {
    /// Adds a layer, or replaces an earlier version of that layer.
    pub(crate) fn insert(&mut self, values: LayerValues) {
        match self.0.binary_search_by_key(&values.layer, |other| other.layer) {
            Ok(position) => self.0[position] = values,
            Err(position) => self.0.insert(position, values),
        }
    }

    pub(crate) fn iter(&self) -> std::slice::Iter<'_, LayerValues> {
        self.0.iter()
    }

    pub(super) fn iter_mut(&mut self) -> std::slice::IterMut<'_, LayerValues> {
        self.0.iter_mut()
    }

    pub(crate) fn get(&self, layer: Layer) -> Option<&LayerValues> {
        self.iter().find(|values| values.layer == layer)
    }

    /// Returns the layers that `is_kept` selects.
    pub(crate) fn only(&self, is_kept: fn(Layer) -> bool) -> Self {
        Self(self.iter().filter(|values| is_kept(values.layer)).cloned().collect())
    }

    /// Returns the variables of [`Layer::Environment`] or [`Layer::EnvironmentDefault`], if there are any.
    pub(crate) fn environment(&self, layer: Layer) -> Option<&Environment> {
        self.get(layer)?.environment()
    }

    /// Returns the override or variable that replaces the stored value at, above or below `key`.
    pub(crate) fn overriding(&self, dir: &Key, key: &Key) -> Option<Origin> {
        let path = path_of(key, dir);
        if self.overridden_paths().any(|other| is_within(&path, other) || is_within(other, &path)) {
            return Some(Origin::Override);
        }
        let name = self.environment(Layer::Environment)?.variable_for_whole(key)?;
        Some(Origin::Environment(name.to_owned()))
    }

    /// Names the files whose values differ from those in `other`.
    #[cfg(feature = "settings-file")]
    pub(crate) fn files_that_differ(&self, other: &Self) -> Vec<String> {
        let differing = self.iter().zip(other.iter()).filter(|(left, right)| left.content != right.content);
        differing.filter_map(|(values, _)| Some(values.origin()?.to_string())).collect()
    }

    pub(crate) fn overridden_paths(&self) -> impl Iterator<Item = &str> {
        self.iter().filter_map(LayerValues::overridden_path)
    }

    /// Replaces the value at `path` in each layer that has one.
    pub(super) fn replace(&mut self, path: &str, content: &Content) {
        self.iter_mut().for_each(|values| values.replace(path, content.clone()));
    }

    pub(super) fn mark(&mut self, path: &str, marker: Marker) {
        self.replace(path, &marker.content());
    }

    /// Removes these `names` from the directory at `path`, in all layers.
    pub(super) fn remove_children(&mut self, path: &str, names: impl IntoIterator<Item = impl Display>) {
        for name in names {
            self.iter_mut().for_each(|values| values.remove(&format!("{path}/{name}")));
        }
    }

    /// Merges the layers key by key: directories are merged, and values and lists are replaced.
    ///
    /// Variables are left out. Their names do not show how a field is spelt, so they join the result in
    /// [`Source`](crate::settings::convert::source::Source), where serde names the fields.
    pub(crate) fn overlay(&self) -> Content {
        let layers = self.iter().filter(|values| !values.layer.is_variables());
        layers.fold(Content::Missing(0), |lower, upper| overlay(lower, &upper.content, upper.layer))
    }
}

fn overlay(lower: Content, upper: &Content, layer: Layer) -> Content {
    let upper = match upper {
        Content::Directory(upper) => upper,
        Content::Missing(_) | Content::Null => return lower,
        _ => return upper.clone(),
    };
    let lower = match lower {
        Content::List(items) if edits_single_items(layer, upper, &items) => Content::numbered(items),
        lower => lower,
    };
    let mut lower = if let Content::Directory(children) = lower { children } else { Children::new() };

    let mut merged = Children::new();
    for (name, child) in upper {
        // A name such as `50%` is always percent-encoded in a file's content, but may be unencoded in the
        // store.
        let below = lower.remove(name).or_else(|| lower.remove(&*names::encode(&names::decode(name))));
        merged.insert(name.clone(), overlay(below.unwrap_or(Content::Missing(0)), child, layer));
    }
    merged.append(&mut lower);
    Content::Directory(merged)
}

/// Whether the directory `upper` of `layer` replaces single `items` of a lower list, instead of the whole
/// list.
pub(super) fn edits_single_items(layer: Layer, upper: &Children, items: &[Content]) -> bool {
    layer == Layer::Store && are_single_items(upper.keys().map(String::as_str), items.len())
}

/// Returns the path of `key` in the settings directory `dir`.
pub(super) fn path_of(key: &Key, dir: &Key) -> String {
    key::below(key, dir).map(|path| format!("/{path}")).unwrap_or_default()
}

/// The values of one layer.
#[derive(Clone)]
pub(crate) struct LayerValues {
    layer: Layer,
    provider: Provider,
    content: Arc<Content>,
    /// `content` as a node, if the layer was built from a node and has not been edited.
    node: Option<Node>,
}

/// Where the values of a layer come from.
#[derive(Clone)]
enum Provider {
    Defaults,
    #[cfg(feature = "settings-file")]
    File(std::path::PathBuf),
    Variables(Arc<Environment>),
    Store,
    /// The path that is overridden.
    Override(String),
}

impl LayerValues {
    pub(crate) fn defaults(number: usize, content: Content) -> Self {
        Self::new(Layer::Defaults(number), Provider::Defaults, content)
    }

    #[cfg(feature = "settings-file")]
    pub(super) fn file(number: usize, path: &std::path::Path, content: Content) -> Self {
        Self::new(Layer::File(number), Provider::File(path.to_owned()), content)
    }

    pub(crate) fn variables(layer: Layer, environment: Environment) -> Self {
        let node = environment.node.clone();
        Self::of_node(layer, Provider::Variables(Arc::new(environment)), node)
    }

    pub(super) fn store(directory: &Node) -> Self {
        Self::of_node(Layer::Store, Provider::Store, directory.clone())
    }

    pub(super) fn override_value(number: usize, path: String, value: Content) -> Self {
        let mut content = Content::Missing(0);
        if value.existing().is_some() {
            content.put(&path, value);
        }
        Self::new(Layer::Override(number), Provider::Override(path), content)
    }

    fn new(layer: Layer, provider: Provider, content: Content) -> Self {
        Self { layer, provider, content: Arc::new(content), node: None }
    }

    fn of_node(layer: Layer, provider: Provider, node: Node) -> Self {
        let content = if directory::is_missing(&node) { Content::Missing(0) } else { Content::of(&node) };
        Self { node: Some(node), ..Self::new(layer, provider, content) }
    }

    pub(crate) fn layer(&self) -> Layer {
        self.layer
    }

    pub(crate) fn content(&self) -> &Content {
        &self.content
    }

    pub(super) fn to_node(&self, dir: &Key) -> Node {
        self.node.clone().unwrap_or_else(|| self.content.to_node(dir))
    }

    pub(crate) fn environment(&self) -> Option<&Environment> {
        if let Provider::Variables(environment) = &self.provider { Some(environment) } else { None }
    }

    pub(super) fn overridden_path(&self) -> Option<&str> {
        if let Provider::Override(path) = &self.provider { Some(path) } else { None }
    }

    /// Returns the origin of all values of this layer. Returns `None` for the store and the environment,
    /// where each value has its own origin.
    pub(super) fn origin(&self) -> Option<Origin> {
        match &self.provider {
            Provider::Defaults => Some(Origin::Default),
            #[cfg(feature = "settings-file")]
            Provider::File(path) => Some(Origin::File(path.clone())),
            Provider::Override(_) => Some(Origin::Override),
            Provider::Variables(_) | Provider::Store => None,
        }
    }

    /// Names this layer for a message, such as "the file app.toml".
    pub(crate) fn name(&self) -> String {
        match &self.provider {
            Provider::Defaults => "the defaults".to_owned(),
            #[cfg(feature = "settings-file")]
            Provider::File(path) => format!("the file {}", path.display()),
            Provider::Variables(_) => "the environment".to_owned(),
            Provider::Store => "the store".to_owned(),
            Provider::Override(path) => format!("the override of `{}`", path.trim_start_matches('/')),
        }
    }

    /// Like [`LayerValues::name`], but names the variables that set something at or below `key`.
    pub(super) fn name_at(&self, key: &Key) -> String {
        let Some(environment) = self.environment() else { return self.name() };
        match Vec::from_iter(environment.variables_below(key))[..] {
            [] => self.name(),
            [name] => format!("the environment variable {name}"),
            ref names => format!("the environment variables {}", names.join(", ")),
        }
    }

    /// Returns what this layer sets at `path`.
    pub(crate) fn at(&self, path: &str) -> Option<&Content> {
        self.content.at(&self.spelling(path)?)
    }

    /// Returns the names that this layer sets in the directory at `path`.
    pub(super) fn names(&self, path: &str) -> Vec<String> {
        self.at(path).and_then(Content::children).unwrap_or_default().into_keys().collect()
    }

    /// Replaces the value at `path`, if this layer has one.
    pub(super) fn replace(&mut self, path: &str, content: Content) {
        if let Some(place) = self.at_mut(path) {
            *place = content;
        }
    }

    pub(super) fn remove(&mut self, path: &str) {
        self.replace(path, Content::Missing(0));
    }

    /// Removes everything else from the directory that contains `path`.
    pub(super) fn remove_siblings(&mut self, path: &str) {
        let is_variables = self.layer.is_variables();
        let is_same =
            |own: &str, name: &str| if is_variables { is_variable_for(own, name) } else { own == name };
        self.content = Arc::new(without_siblings(&self.content, &Vec::from_iter(key::parts(path)), &is_same));
        self.node = None;
    }

    /// Copies the child `name` of the directory at `path` to `new_name`, if this layer has that child.
    pub(super) fn copy(&mut self, path: &str, name: &str, new_name: &str) {
        if let Some(child) = self.at(&format!("{path}/{name}")).cloned()
            && let Some(Content::Directory(children)) = self.at_mut(path)
        {
            children.insert(new_name.to_owned(), child);
        }
    }

    fn at_mut(&mut self, path: &str) -> Option<&mut Content> {
        let path = self.spelling(path).filter(|path| self.content.contains(path))?;
        self.node = None;
        key::parts(&path).try_fold(Arc::make_mut(&mut self.content), |content, name| match content {
            Content::Directory(children) => children.get_mut(name),
            Content::List(items) => items.get_mut(name.parse::<usize>().ok()?),
            _ => None,
        })
    }

    /// Returns `path` as this layer spells it. Only variables have a spelling of their own.
    fn spelling(&self, path: &str) -> Option<String> {
        if !self.layer.is_variables() {
            return Some(path.to_owned());
        }
        let mut spelt = String::new();
        for name in key::parts(path) {
            let mut names = self.content.at(&spelt)?.as_directory()?.keys();
            spelt = format!("{spelt}/{}", names.find(|variable| is_variable_for(variable, name))?);
        }
        Some(spelt)
    }
}

/// Copies `content`, except for the siblings of the node at `path`.
fn without_siblings(content: &Content, path: &[&str], is_same: &dyn Fn(&str, &str) -> bool) -> Content {
    let (Content::Directory(children), [name, rest @ ..]) = (content, path) else { return content.clone() };
    let mut kept = Children::new();
    for (own, child) in children {
        if is_same(own, name) {
            kept.insert(own.clone(), without_siblings(child, rest, is_same));
        } else if !rest.is_empty() {
            kept.insert(own.clone(), child.clone());
        }
    }
    Content::Directory(kept)
}

/// The layers of a [`Stack`] as nodes, from which the deserializer borrows.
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
        let key_layers = KeyLayers::default();
        Self {
            content: stored.clone(),
            stored: stored.clone(),
            variables: None,
            default_variables: None,
            key_layers,
        }
    }

    pub(super) fn new(stack: &Stack, dir: &Key) -> Self {
        let node = |layer| {
            stack.get(layer).filter(|values| values.at("").is_some()).map(|values| values.to_node(dir))
        };
        let mut nodes = Self::of_store(&node(Layer::Store).unwrap_or_else(|| directory::empty(dir)));
        nodes.variables = node(Layer::Environment);
        nodes.default_variables = node(Layer::EnvironmentDefault);

        for values in stack.iter().filter(|values| values.layer.is_serialized()) {
            nodes.key_layers.add(dir, &values.content, values.layer);
        }
        if !nodes.key_layers.is_empty() {
            nodes.content = stack.overlay().to_node(dir);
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
