//! [`Source`]: the content at one key, from all layers.

use crate::node::Node;

/// Directories that settings are read from.
#[derive(Clone, Copy)]
pub(super) struct Layers<'de> {
    /// Values of the store, with those of the file below them.
    pub(super) content: &'de Node,
    /// Values of the store alone. `None` if the caller does not report unknown keys.
    pub(super) stored: Option<&'de Node>,
    pub(super) variables: Option<&'de Node>,
}

/// Highest layer that has something at or below a key. Higher layers sort first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Layer {
    Environment,
    Store,
    File,
}

/// Node at one key, from the highest layer that has one. Directories of several layers are merged.
#[derive(Clone, Copy)]
pub(super) struct Source<'de> {
    pub(super) node: &'de Node,
    /// Whether the node stands for environment variables.
    pub(super) is_variable: bool,
    /// Node at this key in the store alone.
    pub(super) stored: Option<&'de Node>,
    /// Variables that replace values in the directory.
    variables: Option<&'de Node>,
}

impl<'de> Source<'de> {
    pub(super) fn new(Layers { content, stored, variables }: Layers<'de>) -> Self {
        match variables {
            Some(above) if !(content.is_dir() && above.is_dir()) => Self::variable(above),
            _ => Self { node: content, is_variable: false, stored, variables },
        }
    }

    fn variable(node: &'de Node) -> Self {
        Self { node, is_variable: true, stored: None, variables: None }
    }

    pub(super) fn layer(self) -> Layer {
        match self.stored {
            _ if self.is_variable || self.variables.is_some() => Layer::Environment,
            Some(_) => Layer::Store,
            None => Layer::File,
        }
    }

    /// Returns the visible children with their names. `known` are the names that the type uses.
    pub(super) fn children(self, known: &[&'static str]) -> Vec<(&'de str, Self)> {
        let named = |variable: &'de Node| {
            let known = known.iter().find(|name| is_variable_for(variable.name(), name));
            (known.copied().unwrap_or(variable.name()), Self::variable(variable))
        };
        if self.is_variable {
            return self.node.children().map(named).collect();
        }
        let variables = || self.variables.into_iter().flat_map(Node::children);
        let lower = self.node.children().map(|content| {
            let stored = self.stored.and_then(|stored| stored.child(content.name()));
            let variables = variables().find(|variable| is_variable_for(variable.name(), content.name()));
            (content.name(), Self::new(Layers { content, stored, variables }))
        });
        let is_new = |variable: &&Node| {
            !self.node.children().any(|node| is_variable_for(variable.name(), node.name()))
        };
        lower.chain(variables().filter(is_new).map(named)).collect()
    }

    /// Returns the children of the highest layer that has any. So a layer can choose another variant of an enum, or
    /// change the content of the one below it.
    pub(super) fn variants(self, known: &[&'static str]) -> Vec<(&'de str, Self)> {
        let mut children = self.children(known);
        let highest = children.iter().map(|(_, child)| child.layer()).min();
        children.retain(|(_, child)| Some(child.layer()) == highest);
        children
    }

    /// Returns the children in the order of a list. Variables replace the whole list.
    pub(super) fn items(self) -> Vec<(&'de str, Self)> {
        let mut items = self.variables.map_or(self, Self::variable).children(&[]);
        sort_items(&mut items);
        items
    }

    /// Whether the names are those of a list, in all layers. A variable with another name makes it a map.
    pub(super) fn has_list_names(self) -> bool {
        has_list_names(self.node) && self.variables.is_none_or(has_list_names)
    }

    /// Whether the directory may have other entries as an enum than as a map.
    pub(super) fn may_choose_variant(self) -> bool {
        let has_one_child = |node: &Node| node.children().take(2).count() == 1;
        match self.variables.or(self.is_variable.then_some(self.node)) {
            Some(variables) => has_one_child(variables),
            None => self.stored.is_some_and(has_one_child) && !has_one_child(self.node),
        }
    }
}

/// Whether the names are those of a list: `0`, `1`, `2` and so on, or from 1, or of keys created in order.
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

/// Sorts children that are sorted by name into the order of a list: by number if all names are numbers.
pub(super) fn sort_items<T>(items: &mut [(&str, T)]) {
    if items.iter().all(|(name, _)| name.parse::<u64>().is_ok()) {
        items.sort_by_cached_key(|(name, _)| name.parse::<u64>().ok());
    }
}

/// Whether a part of a variable's name stands for the key `name`.
pub(crate) fn is_variable_for(part: &str, name: &str) -> bool {
    let plain = |byte: u8| if byte == b'-' { b'_' } else { byte.to_ascii_lowercase() };
    part.len() == name.len() && part.bytes().zip(name.bytes()).all(|(a, b)| plain(a) == plain(b))
}
