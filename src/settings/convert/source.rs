//! [`Source`]: the content at one key, from all layers.

use super::shape::Kind;
use crate::base::node::Node;
use crate::settings::live::directory;

/// Directories that settings are read from.
#[derive(Clone, Copy)]
pub(crate) struct Layers<'de> {
    /// Values of the store, with those of the file below them.
    pub(crate) content: &'de Node,
    /// Values of the store alone. `None` if the caller does not report unknown keys.
    pub(crate) stored: Option<&'de Node>,
    /// Environment variables above the store.
    pub(crate) variables: Option<&'de Node>,
    /// Environment variables below the store and above the file.
    pub(crate) defaults: Option<&'de Node>,
}

/// Highest layer that has something at or below a key. Higher layers sort first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Layer {
    Environment,
    Store,
    EnvironmentDefault,
    File,
}

/// Node at one key, from the highest layer that has one. Directories of several layers are merged.
#[derive(Clone, Copy)]
pub(crate) struct Source<'de> {
    pub(crate) node: &'de Node,
    /// Whether the node stands for environment variables.
    pub(crate) is_variable: bool,
    /// Node at this key in the store alone.
    pub(crate) stored: Option<&'de Node>,
    /// Variables at this key that lie above the store.
    variables: Option<&'de Node>,
    /// Variables at this key that lie below the store, unless a higher layer hides them.
    defaults: Option<&'de Node>,
}

impl<'de> Source<'de> {
    /// Stacks the layers. Two directories are merged. In any other case, the higher node hides the lower one.
    pub(crate) fn new(Layers { content, stored, variables, defaults }: Layers<'de>) -> Self {
        let source = Self { node: content, is_variable: false, stored, variables: None, defaults: None };
        source.with_defaults(defaults).with_variables(variables)
    }

    fn only_variables(node: &'de Node) -> Self {
        Self { node, is_variable: true, stored: None, variables: Some(node), defaults: None }
    }

    fn only_defaults(node: &'de Node) -> Self {
        Self { node, is_variable: true, stored: None, variables: None, defaults: Some(node) }
    }

    /// Inserts `defaults` between the store and the file.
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

    /// Puts `variables` on top of all other layers.
    fn with_variables(self, variables: Option<&'de Node>) -> Self {
        match variables {
            Some(above) if !(self.node.is_dir() && above.is_dir()) => Self::only_variables(above),
            _ => Self { variables, ..self },
        }
    }

    pub(crate) fn layer(self) -> Layer {
        if self.variables.is_some() {
            Layer::Environment
        } else if self.stored.is_some() {
            Layer::Store
        } else if self.defaults.is_some() {
            Layer::EnvironmentDefault
        } else {
            Layer::File
        }
    }

    /// Whether a variable of either layer is at or below this key.
    pub(crate) fn has_variables(self) -> bool {
        self.variables.is_some() || self.defaults.is_some()
    }

    /// Returns the visible children with their names. `known` are the names that the type uses.
    pub(crate) fn children(self, known: &[&'static str]) -> Vec<(&'de str, Self)> {
        // The type ignores `log_level` if its field is `log-level`. The variable `LOG_LEVEL` matches both, and must
        // reach the field. Otherwise, a typo in the store would switch the variable off.
        let is_misspelt =
            |name: &str| !known.contains(&name) && known.iter().any(|field| is_variable_for(name, field));

        // The store and the file come first, because they know how a name is spelt.
        let mut children = Vec::new();
        if !self.is_variable {
            for content in self.node.children() {
                let name = content.name();
                let stored = self.stored.and_then(|stored| stored.child(name));
                let mut layers = Layers { content, stored, variables: None, defaults: None };
                if self.has_variables() && !is_misspelt(name) {
                    layers.variables = find_variable(self.variables, name);
                    layers.defaults = find_variable(self.defaults, name);
                }
                children.push((name, Self::new(layers)));
            }
        }

        // The remaining keys exist only as variables, and take their spelling from the type.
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

    /// Returns the children that a type of this `kind` reads.
    pub(crate) fn entries(self, kind: Kind) -> Vec<(&'de str, Self)> {
        match kind {
            Kind::Struct(fields) => self.children(fields),
            Kind::Enum(variants) => self.variants(variants),
            Kind::Map => self.children(&[]),
            Kind::List => self.items(),
            // The type does not say what it needs, so the names decide.
            _ if self.has_list_names() => self.items(),
            _ => self.children(&[]),
        }
    }

    /// Returns the children of the highest layer that has any. So a layer can choose another variant of an enum, or
    /// change the content of the one below it.
    pub(crate) fn variants(self, known: &[&'static str]) -> Vec<(&'de str, Self)> {
        let mut children = self.children(known);
        let highest = children.iter().map(|(_, child)| child.layer()).min();
        children.retain(|(_, child)| Some(child.layer()) == highest);
        children
    }

    /// Returns the children in the order of a list. Variables provide the whole list or nothing of it. Otherwise,
    /// removing an item from the store would bring in the item of a variable.
    pub(crate) fn items(self) -> Vec<(&'de str, Self)> {
        let list = match (self.variables, self.stored, self.defaults) {
            (Some(variables), _, _) => Self::only_variables(variables),
            (None, None, Some(defaults)) => Self::only_defaults(defaults),
            (None, _, _) => Self { defaults: None, ..self },
        };
        let mut items = list.children(&[]);
        sort_items(&mut items);
        items
    }

    /// Whether the names are those of a list, in all layers. A variable with another name makes it a map.
    pub(crate) fn has_list_names(self) -> bool {
        has_list_names(self.node)
            && self.variables.is_none_or(has_list_names)
            && self.defaults.is_none_or(has_list_names)
    }

    /// Whether the directory may have other entries as an enum than as a map.
    pub(crate) fn may_choose_variant(self) -> bool {
        let has_one_child = |node: &Node| node.children().take(2).count() == 1;
        if let Some(variables) = self.variables {
            return has_one_child(variables);
        }
        if self.stored.is_some_and(has_one_child) {
            return self.defaults.is_some() || !has_one_child(self.node);
        }
        self.defaults.is_some_and(has_one_child)
    }
}

/// Returns the child of a directory of `variables` that stands for the key `name`.
pub(crate) fn find_variable<'a>(variables: Option<&'a Node>, name: &str) -> Option<&'a Node> {
    variables?.children().find(|variable| is_variable_for(variable.name(), name))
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
pub(crate) fn sort_items<T>(items: &mut [(&str, T)]) {
    if items.iter().all(|(name, _)| name.parse::<u64>().is_ok()) {
        items.sort_by_cached_key(|(name, _)| name.parse::<u64>().ok());
    }
}

/// Whether a part of a variable's name stands for the key `name`.
pub(crate) fn is_variable_for(part: &str, name: &str) -> bool {
    let plain = |byte: u8| if byte == b'-' { b'_' } else { byte.to_ascii_lowercase() };
    part.len() == name.len() && part.bytes().zip(name.bytes()).all(|(a, b)| plain(a) == plain(b))
}
