//! `--vars`: turns the entries of directories into variables, with the types that a data file would give them.
//!
//! Each directory is a *layer*. Maps are merged name by name, while a value or a list replaces what the earlier
//! layers have.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use minijinja::value::{Enumerator, Object, Value};

use super::functions::{DirectoryMap, children, map_entries, text};
use super::{Result, invalid};
use crate::base::node::Node;
use crate::base::node::list::item_rank;
use crate::cli::commands::render::source::KeyReader;
use crate::cli::terminal;
use crate::typed::write::{BINDING_NAME, WHOLE_LIST};

/// Returns the name and the value of each variable. Fails if a variable that is `used` contains template code.
pub(super) fn read(
    keys: &KeyReader,
    directories: &[String],
    used: &HashSet<String>,
) -> Result<Vec<(Value, Value)>> {
    let roots = directories.iter().map(|directory| root(keys, directory)).collect::<Result<Vec<_>>>()?;

    let mut variables = Vec::new();
    for (name, layers) in entries(&roots)? {
        let mut unfilled = Vec::new();
        let value = typed(&layers, &mut unfilled)?;
        if used.contains(&name) && !unfilled.is_empty() {
            let keys = terminal::list(&unfilled);
            let remedy = "store the final text, or read the key with `get` if the braces are intended";
            return Err(invalid(format!("template code in the value of {keys} is not evaluated; {remedy}")));
        }
        variables.push((name.into(), value));
    }
    Ok(variables)
}

fn root(keys: &KeyReader, directory: &str) -> Result<Node> {
    match keys.get(directory).map_err(invalid)? {
        Some(node) if node.is_dir() => Ok(node),
        Some(node) => Err(invalid(format!("--vars needs a directory, but {} is a value", node.key()))),
        None => Err(invalid(format!("the directory of --vars does not exist: {directory}"))),
    }
}

/// Returns each name in `directories` with the nodes that make up its value: one node, or several maps.
fn entries<'a>(directories: impl IntoIterator<Item = &'a Node>) -> Result<BTreeMap<String, Vec<&'a Node>>> {
    let mut entries = BTreeMap::<String, Vec<&Node>>::new();
    for directory in directories {
        for (name, child) in map_entries(directory)? {
            let layers = entries.entry(name.into_owned()).or_default();
            if !is_map(child) || !layers.iter().copied().all(is_map) {
                layers.clear();
            }
            layers.push(child);
        }
    }
    Ok(entries)
}

/// Converts one of the [`entries`], and adds the keys whose values contain template code to `unfilled`. The
/// recursion is bounded by the maximum depth of keys, `KEY_PARTS_MAX`.
fn typed(layers: &[&Node], unfilled: &mut Vec<String>) -> Result<Value> {
    match layers {
        [node] if !node.is_dir() => {
            if node.text().is_some_and(has_template_code) {
                unfilled.push(node.key().to_string());
            }
            node.text().and_then(scalar).map_or_else(|| text(node), Ok)
        }
        [list] if !is_map(list) => children(list).map(|item| typed(&[item], unfilled)).collect(),
        maps => {
            let mut pairs = Vec::new();
            for (name, layers) in entries(maps.iter().copied())? {
                pairs.push((name.into(), typed(&layers, unfilled)?));
            }
            Ok(if pairs.is_empty() { Value::from_object(EmptyDirectory) } else { DirectoryMap::value(pairs) })
        }
    }
}

/// Returns true for a directory with a name that is not the number of a list item, and for an empty directory that
/// is not marked as a list.
fn is_map(node: &Node) -> bool {
    if node.children().next().is_some() {
        return node.children().any(|child| item_rank(child.name()).is_none());
    }
    node.is_dir() && node.child(BINDING_NAME).and_then(Node::text) != Some(WHOLE_LIST)
}

fn has_template_code(text: &str) -> bool {
    let has_tag = |open, close| text.split_once(open).is_some_and(|(_, rest)| rest.contains(close));
    has_tag("{{", "}}") || has_tag("{%", "%}")
}

/// Returns the boolean or the integer that prints exactly as `text`, if there is one.
fn scalar(text: &str) -> Option<Value> {
    if let Ok(boolean) = text.parse::<bool>() {
        return Some(boolean.into());
    }
    text.parse::<i128>().ok().filter(|number| number.to_string() == text).map(Value::from)
}

/// An empty directory that is not marked as a list. It is a map, but [`as_list`] lets it stand in for a list, because
/// it may be a list whose last item was deleted.
#[derive(Debug)]
struct EmptyDirectory;

impl Object for EmptyDirectory {
    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Empty
    }
}

/// Converts an empty directory to an empty list, for a context that needs a list. Other values are unchanged.
pub(super) fn as_list(value: &Value) -> Value {
    match value.downcast_object_ref::<EmptyDirectory>() {
        Some(EmptyDirectory) => Vec::<Value>::new().into(),
        None => value.clone(),
    }
}
