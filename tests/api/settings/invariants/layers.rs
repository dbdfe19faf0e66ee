//! Model of the keys of a value, and their random distribution over the file, the store and the environment.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::{Value, json};
use spinney::{Node, Store};

use super::shapes::{FORMER_NAMES, Fields, place};
use crate::support::Random;

/// Directory of the settings.
pub(super) const DIR: &str = "/app";

/// Name of a key that only a newer version of `Backend` knows. Its value is the id of its backend.
pub(super) const NEWER: &str = "newer";

/// Files, and empty directories as `None`, by their path below [`DIR`].
pub(super) type Files = BTreeMap<String, Option<String>>;

/// Keys of a value.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Keys {
    Value(String),
    Map(BTreeMap<String, Self>),
    List(Vec<Self>),
}

impl Keys {
    pub(super) fn of(value: &impl Serialize) -> Self {
        let store = Store::in_memory();
        store.txn().write(DIR, value).commit().unwrap();
        Self::of_node(&store.get(DIR).unwrap(), &serde_json::to_value(value).unwrap())
    }

    /// `json` is the same value. It tells lists from maps.
    fn of_node(node: &Node, json: &Value) -> Self {
        let child = |name: &str| node.children().find(|child| child.name() == name).unwrap();
        match (node.text(), json) {
            (Some(text), _) => Self::Value(text.to_owned()),
            (None, Value::Array(items)) => Self::List(
                items
                    .iter()
                    .enumerate()
                    .map(|(n, item)| Self::of_node(child(&n.to_string()), item))
                    .collect(),
            ),
            (None, _) => {
                let entry =
                    |node: &Node| (node.name().to_owned(), Self::of_node(node, &json[decoded(node.name())]));
                Self::Map(node.children().map(entry).collect())
            }
        }
    }

    /// Adds the paths at which `other` differs. A list counts as one value.
    pub(super) fn differences(&self, other: &Self, path: &str, found: &mut Vec<String>) {
        let (Self::Map(left), Self::Map(right)) = (self, other) else {
            return found.extend((self != other).then(|| path.to_owned()));
        };
        for name in left.keys().chain(right.keys().filter(|name| !left.contains_key(*name))) {
            match left.get(name).zip(right.get(name)) {
                Some((left, right)) => left.differences(right, &format!("{path}/{name}"), found),
                None => found.push(format!("{path}/{name}")),
            }
        }
    }

    pub(super) fn files(&self, path: &str) -> Files {
        let below = |name: &str, child: &Self| child.files(&format!("{path}/{name}"));
        let files: Files = match self {
            Self::Value(text) => return Files::from([(path.to_owned(), Some(text.clone()))]),
            Self::Map(children) => children.iter().flat_map(|(name, child)| below(name, child)).collect(),
            Self::List(items) => {
                items.iter().enumerate().flat_map(|(n, item)| below(&n.to_string(), item)).collect()
            }
        };
        if files.is_empty() { Files::from([(path.to_owned(), None)]) } else { files }
    }

    fn json(&self) -> Value {
        match self {
            Self::Value(text) => json!(text),
            Self::Map(children) => {
                children.iter().map(|(name, child)| (decoded(name), child.json())).collect()
            }
            Self::List(items) => items.iter().map(Self::json).collect(),
        }
    }
}

pub(super) fn decoded(name: &str) -> String {
    name.replace("%2F", "/").replace("%25", "%")
}

/// Content of the four layers.
#[derive(Debug, Default)]
pub(super) struct Layers {
    pub(super) file: Option<Value>,
    /// The same as `file`.
    pub(super) in_file: Files,
    pub(super) stored: Files,
    /// Variables above the store.
    pub(super) variables: Files,
    /// Variables below the store.
    pub(super) defaults: Files,
}

impl Layers {
    /// Returns layers that together have `keys`.
    pub(super) fn random(mut keys: Keys, random: &mut Random) -> Self {
        if let (Keys::Map(fields), Keys::Map(defaults)) = (&mut keys, Keys::of(&Fields::default())) {
            fields.retain(|name, field| defaults.get(name) != Some(field));
        }
        let (has_file, has_variables) =
            (cfg!(feature = "settings-file") && random.one_in(2), random.one_in(2));
        let has_defaults = random.one_in(2);
        let mut spread = Spread { layers: Self::default(), has_file, has_variables, has_defaults, random };
        let file = spread.place("", &keys);
        let mut layers = spread.layers;
        layers.in_file = file.iter().flat_map(|keys| keys.files("")).collect();
        layers.file = file.as_ref().map(Keys::json);
        layers
            .file
            .iter_mut()
            .filter_map(|file| file.get_mut("ports")?.as_object_mut())
            .flat_map(|ports| ports.values_mut())
            .for_each(type_port);
        layers.add_keys_of_other_versions(random);
        layers
    }

    /// Gives some stored keys their former names, and adds a key to each stored backend.
    fn add_keys_of_other_versions(&mut self, random: &mut Random) {
        for (name, former) in FORMER_NAMES {
            let has_name = |path: &String| path.split('/').any(|part| part == name);
            // serde refuses a field that is there under two names.
            if random.one_in(2) && !self.outside_store().map(|(path, _)| path).any(has_name) {
                let stored = std::mem::take(&mut self.stored).into_iter();
                self.stored = stored.map(|(path, value)| (renamed(&path, name, former), value)).collect();
            }
        }
        let newer = |(path, id): (&String, &Option<String>)| {
            Some((format!("{}/{NEWER}", path.strip_suffix("/id")?), id.clone()))
        };
        self.stored.extend(self.stored.iter().filter_map(newer).collect::<Vec<_>>());
    }

    /// Returns the content of the file and of all variables.
    pub(super) fn outside_store(&self) -> impl Iterator<Item = (&String, &Option<String>)> {
        self.in_file.iter().chain(&self.variables).chain(&self.defaults)
    }

    /// Returns the variables with their names. Those below the store have `_DEFAULT` after the prefix.
    pub(super) fn environment(&self, prefix: &str) -> Vec<(String, String)> {
        let mut environment = Vec::new();
        for (suffix, files) in [("", &self.variables), ("_DEFAULT", &self.defaults)] {
            for (path, value) in files {
                let name = path.replace('/', "__").replace('-', "_").to_uppercase();
                environment.push((format!("{prefix}{suffix}{name}"), value.clone().unwrap()));
            }
        }
        environment
    }
}

/// Writes an untagged `Port` with the types that select its variant in a file.
fn type_port(port: &mut Value) {
    let number = |value: &Value| value.as_str()?.parse::<u16>().ok().map(Value::from);
    match port.as_str() {
        Some("") => *port = Value::Null,
        Some(flag @ ("true" | "false")) => *port = json!(flag == "true"),
        Some(_) => *port = number(port).unwrap_or(port.clone()),
        None => {
            for end in port
                .as_object_mut()
                .into_iter()
                .flatten()
                .filter(|(name, _)| ["from", "to"].contains(&name.as_str()))
            {
                *end.1 = number(end.1).unwrap_or(end.1.clone());
            }
        }
    }
}

/// Returns `path` with the name `new` in place of `old`.
pub(super) fn renamed(path: &str, old: &str, new: &str) -> String {
    path.split('/').map(|part| if part == old { new } else { part }).collect::<Vec<_>>().join("/")
}

/// Distribution of keys that is under way.
struct Spread<'a> {
    layers: Layers,
    has_file: bool,
    has_variables: bool,
    has_defaults: bool,
    random: &'a mut Random,
}

impl Spread<'_> {
    /// Puts `keys` at `path` into one layer, or each child into one. Returns the part for the file.
    fn place(&mut self, path: &str, keys: &Keys) -> Option<Keys> {
        if let Keys::Map(children) = keys
            && !children.is_empty()
            && (path.is_empty() || self.random.one_in(2))
        {
            let place = |(name, child): (&String, &Keys)| {
                Some((name.clone(), self.place(&format!("{path}/{name}"), child)?))
            };
            let in_file: BTreeMap<_, _> = children.iter().filter_map(place).collect();
            return (!in_file.is_empty()).then_some(Keys::Map(in_file));
        }
        let files = keys.files(path);
        if self.has_variables && self.random.one_in(5) && fit_variables(&files) {
            self.layers.variables.extend(files);
            // Variables edit the items of a lower list, instead of hiding it.
            if matches!(keys, Keys::List(_)) {
                return None;
            }
            self.add_hidden_defaults(path, keys);
        } else if self.has_defaults && self.random.one_in(3) && fit_variables(&files) {
            self.layers.defaults.extend(files);
            // A single item over a longer list is ambiguous, and refused.
            if matches!(keys, Keys::List(items) if items.len() == 1) {
                return None;
            }
        } else if self.has_file && self.random.one_in(2) {
            return Some(self.in_file(path, keys));
        } else if matches!(path, "/origins" | "/tags") && self.random.one_in(3) {
            self.layers.stored.insert(path.to_owned(), Some(keys.json().to_string()));
            self.add_hidden_defaults(path, keys);
        } else {
            self.layers.stored.extend(files);
            self.add_hidden_defaults(path, keys);
        }
        if self.has_file && self.random.one_in(3) { hidden_by(path, keys) } else { None }
    }

    /// Sometimes adds variables below the store that must have no effect, because a higher layer contains `keys`.
    fn add_hidden_defaults(&mut self, path: &str, keys: &Keys) {
        if self.has_defaults
            && self.random.one_in(3)
            && let Some(hidden) = hidden_by(path, keys)
        {
            let files = hidden.files(path);
            if fit_variables(&files) {
                self.layers.defaults.extend(files);
            }
        }
    }

    /// Returns the part of `keys` for the file. The store can have one item of a list.
    fn in_file(&mut self, path: &str, keys: &Keys) -> Keys {
        let mut keys = keys.clone();
        if let Keys::List(items) = &mut keys
            && items.len() > 1
            && self.random.one_in(3)
        {
            let n = 1 + place(self.random, items.len() - 1);
            self.layers.stored.extend(items[n].files(&format!("{path}/{n}")));
            items[n] = hidden_by("", &items[n]).unwrap_or_else(|| items[n].clone());
        }
        keys
    }
}

/// Whether variables can express these names and values.
fn fit_variables(files: &Files) -> bool {
    files
        .iter()
        .all(|(path, value)| !path.contains('%') && value.as_ref().is_some_and(|value| !value.is_empty()))
}

/// Returns other content for a lower layer, which has no effect below `keys` at `path`.
fn hidden_by(path: &str, keys: &Keys) -> Option<Keys> {
    let text = || Keys::Value("hidden".to_owned());
    match keys {
        Keys::Map(variant) if path == "/storage" && !variant.contains_key("Disk") => {
            let disk = Keys::Map([("path".to_owned(), text())].into());
            Some(Keys::Map([("Disk".to_owned(), disk)].into()))
        }
        Keys::Map(_) => None,
        Keys::List(items) => Some(Keys::List(vec![text(); items.len() + 1])),
        Keys::Value(_) => Some(text()),
    }
}
