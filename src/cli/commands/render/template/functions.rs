//! The functions with which a template reads the store, the environment and the host name.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::env::{self, VarError};
use std::fmt;
use std::sync::Arc;

use minijinja::value::{Enumerator, Object, ObjectExt as _, Rest, Value};
use minijinja::{ErrorKind, State};

use super::{Result, invalid};
use crate::base::node::Node;
use crate::base::node::list::sort_items;
use crate::cli::commands::render::source::KeyReader;
use crate::cli::terminal;
use crate::typed::convert::names::decode as decode_name;

/// Environment variables in which the CLI, the library or etcdctl expect credentials.
const CREDENTIAL_VARIABLES: [&str; 4] =
    ["ETCDCTL_USERNAME", "ETCDCTL_USER", "ETCDCTL_PASSWORD", "SPINNEY_STORE"];
/// Environment variables with URLs, which may contain credentials in the form `user:password@host`.
const URL_VARIABLES: [&str; 3] = ["ETCDCTL_ENDPOINTS", "ETCDCTL_ENDPOINT", "ETCDCTL_PEERS"];

/// Replaces a name in an error message if the template may have computed it from a secret value.
const COMPUTED_NAME: &str = "<computed>";

/// Returns all functions with their names. The functions that read the store do so through `keys`.
pub(super) fn all(keys: &Arc<KeyReader>) -> impl Iterator<Item = (Value, Value)> + use<> {
    let reading = |function: fn(&State, &KeyReader, &str) -> Result<Value>| {
        let keys = Arc::clone(keys);
        Value::from_function(move |state: &State, key: String| function(state, &keys, &key))
    };
    let shared = Arc::clone(keys);
    let get = move |state: &State, key: String, default: Rest<Value>| get(state, &shared, &key, &default);
    let functions = [
        ("get", Value::from_function(get)),
        ("exists", reading(exists)),
        ("list", reading(list)),
        ("glob", reading(glob)),
        ("tree", reading(tree)),
        ("env", Value::from_function(variable)),
        ("hostname", Value::from_function(hostname)),
    ];
    functions.into_iter().map(|(name, function)| (name.into(), function))
}

/// The template function `get(key, default)`, which returns the value of a key, or the default if the key is
/// missing.
fn get(state: &State, keys: &KeyReader, key: &str, default: &[Value]) -> Result<Value> {
    match find(keys, key)? {
        Some(node) => text(&node),
        None => default_argument(default)?.ok_or_else(|| not_found(state, keys, key)),
    }
}

/// The template function `exists(key)`, which is true for a value and for a directory.
fn exists(_: &State, keys: &KeyReader, key: &str) -> Result<Value> {
    Ok(find(keys, key)?.is_some().into())
}

/// The template function `list(directory)`, which describes each child. A missing directory counts as empty.
fn list(state: &State, keys: &KeyReader, directory: &str) -> Result<Value> {
    match find(keys, directory)? {
        Some(node) if node.is_dir() => children(&node).map(|child| list_item(state, child)).collect(),
        Some(node) => Err(invalid(format!("not a directory: {}", node.key()))),
        None => Ok(Vec::<Value>::new().into()),
    }
}

/// The template function `glob(pattern)`, which describes each value whose key matches a pattern such as
/// `/services/*/port`.
fn glob(state: &State, keys: &KeyReader, pattern: &str) -> Result<Value> {
    // Read only the directory before the first wildcard, so that the user needs no permissions above it.
    let parts: Vec<&str> = pattern.split('/').filter(|part| !part.is_empty()).collect();
    let fixed = parts.iter().take_while(|part| !part.contains('*')).count();
    let start = find(keys, &format!("/{}", parts[..fixed].join("/")))?;

    let mut matches: Vec<&Node> = start.iter().collect();
    for part in &parts[fixed..] {
        matches = matches.into_iter().flat_map(children).collect();
        state.consume_fuel(matches.len() as u64)?;
        matches.retain(|node| matches_wildcards(node.name(), part));
    }
    matches.into_iter().filter(|node| !node.is_dir()).map(|node| list_item(state, node)).collect()
}

/// Returns true if `name` matches `pattern`, in which each `*` stands for any text.
fn matches_wildcards(name: &str, pattern: &str) -> bool {
    let segments: Vec<&str> = pattern.split('*').collect();
    let [first, middle @ .., last] = &segments[..] else { return name == pattern };

    let Some(mut rest) = name.strip_prefix(first) else { return false };
    for segment in middle {
        let Some((_, after)) = rest.split_once(segment) else { return false };
        rest = after;
    }
    rest.ends_with(last)
}

/// The template function `tree(directory)`, which returns everything below a directory as nested maps.
fn tree(state: &State, keys: &KeyReader, directory: &str) -> Result<Value> {
    content(state, &find(keys, directory)?.ok_or_else(|| not_found(state, keys, directory))?)
}

/// The template function `env(name, default)`, which returns the value of an environment variable.
///
/// It is a function and not a map, so that a template cannot dump all variables with the secrets in them.
fn variable(state: &State, name: String, default: Rest<Value>) -> Result<Value> {
    let value = match env::var(&name) {
        Ok(value) => value,
        Err(VarError::NotUnicode(_)) => return Err(invalid(format!("the variable {name} is not UTF-8"))),
        Err(VarError::NotPresent) => {
            let unset = || {
                let name = if is_in_template(state, &name) { &name } else { COMPUTED_NAME };
                invalid(format!("the variable {name} is not set; set it, or give env a default"))
            };
            return default_argument(&default)?.ok_or_else(unset);
        }
    };

    let is_url_with_user = URL_VARIABLES.contains(&name.as_str()) && value.contains('@');
    if is_url_with_user || CREDENTIAL_VARIABLES.contains(&name.as_str()) {
        return Err(invalid(format!(
            "{name} may contain the store's password; if the file needs it, copy it to another variable"
        )));
    }
    Ok(value.into())
}

fn hostname() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Extracts the optional default from the remaining arguments of a function. The functions do not declare it
/// as an `Option`, because minijinja would then treat an explicit `none` as an omitted argument.
fn default_argument(arguments: &[Value]) -> Result<Option<Value>> {
    if arguments.len() > 1 {
        return Err(ErrorKind::TooManyArguments.into());
    }
    Ok(arguments.first().cloned())
}

fn find(keys: &KeyReader, key: &str) -> Result<Option<Node>> {
    keys.get(key).map_err(invalid)
}

/// Returns the error for a missing key. The key may contain a secret, as in `get("/users/" ~ get("/token"))`, so
/// each part of it is shown only if it is written in the template or names something that exists.
fn not_found(state: &State, keys: &KeyReader, key: &str) -> minijinja::Error {
    let mut path = String::new();
    let mut shown = String::new();
    for part in key.split('/').filter(|part| !part.is_empty()) {
        path.extend(["/", part]);
        let is_known = is_in_template(state, part) || keys.exists_locally(&path);
        shown.extend(["/", if is_known { part } else { COMPUTED_NAME }]);
    }
    invalid(format!("key not found: {shown}"))
}

/// Returns true if `name` occurs in the source of the running template.
fn is_in_template(state: &State, name: &str) -> bool {
    state.env().templates().any(|(_, template)| template.source().contains(name))
}

/// Returns a map with the `name`, `key` and `value` of a node. A directory has no `value`.
fn list_item(state: &State, node: &Node) -> Result<Value> {
    let value = if node.is_dir() { None } else { Some(("value", content(state, node)?)) };
    let names = [("name", decode_name(node.name()).as_ref().into()), ("key", node.key().as_str().into())];
    Ok(Value::from_pairs(names.into_iter().chain(value)))
}

/// Converts a node for use in a template: a value becomes a string, and a directory becomes nested maps. The
/// recursion is bounded by the maximum depth of keys, `KEY_PARTS_MAX`.
fn content(state: &State, node: &Node) -> Result<Value> {
    // Charge each node against the template's work limit here, because minijinja counts only the top level of
    // a function's result.
    state.consume_fuel(4 + (node.key().len() + node.value().len()) as u64 / 64)?;
    if !node.is_dir() {
        return text(node);
    }

    let mut pairs = Vec::new();
    for (name, child) in map_entries(node)? {
        pairs.push((Value::from(name.as_ref()), content(state, child)?));
    }
    Ok(DirectoryMap::value(pairs))
}

/// Iterates over the children of `directory` by their decoded names, or by number if they are a list.
pub(super) fn children(directory: &Node) -> impl Iterator<Item = &Node> {
    let mut children: Vec<_> = directory.children().map(|child| (child.name(), child)).collect();
    children.sort_by_key(|(name, _)| decode_name(name));
    sort_items(&mut children);
    children.into_iter().map(|(_, child)| child)
}

/// Returns the [`children`] of `directory` with their names in a map, such as `image/png` for `image%2Fpng`.
/// Fails if two of them spell the same name, as `50%` and `50%25` do.
pub(super) fn map_entries(directory: &Node) -> Result<Vec<(Cow<'_, str>, &Node)>> {
    let entries = Vec::from_iter(children(directory).map(|child| (decode_name(child.name()), child)));
    if let Some([(_, one), (_, other)]) = entries.array_windows().find(|[left, right]| left.0 == right.0) {
        let [one, other] = [one, other].map(|node| terminal::name(node.key()));
        return Err(invalid(format!("{one} and {other} have the same name in a map; remove one of them")));
    }
    Ok(entries)
}

/// A directory as a map that keeps the order of a list. minijinja's own maps sort their names as text.
pub(super) struct DirectoryMap {
    names: Vec<Value>,
    children: BTreeMap<Value, Value>,
}

impl DirectoryMap {
    pub(super) fn value(pairs: Vec<(Value, Value)>) -> Value {
        let names = pairs.iter().map(|(name, _)| name.clone()).collect();
        Value::from_object(Self { names, children: pairs.into_iter().collect() })
    }
}

/// Templates see this through the filter `pprint`.
impl fmt::Debug for DirectoryMap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.names.iter().map(|name| (name, &self.children[name]))).finish()
    }
}

impl Object for DirectoryMap {
    fn get_value(self: &Arc<Self>, name: &Value) -> Option<Value> {
        self.children.get(name).cloned()
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        self.mapped_rev_enumerator(|map| Box::new(map.names.iter().cloned()))
    }
}

pub(super) fn text(node: &Node) -> Result<Value> {
    match node.text() {
        _ if node.is_dir() => Err(invalid(format!("{} is a directory; use list or tree", node.key()))),
        Some(text) => Ok(text.into()),
        None => Err(invalid(format!("the value of {} is not UTF-8", node.key()))),
    }
}
