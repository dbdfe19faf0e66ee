//! `--vars`: turns the entries of a directory into variables, with the types that a data file would give them.

use std::sync::Arc;

use minijinja::value::{Enumerator, Object, ObjectRepr, Value};

use super::functions::{DirectoryMap, children, text};
use super::{Result, invalid};
use crate::base::node::Node;
use crate::base::node::list::item_rank;
use crate::cli::commands::render::reader::KeyReader;
use crate::settings::decode_name;

/// Returns the name and the value of each entry of `directory`.
pub(super) fn read(keys: &KeyReader, directory: &str) -> Result<Vec<(Value, Value)>> {
    match keys.get(directory).map_err(invalid)? {
        Some(node) if node.is_dir() => entries(&node),
        Some(node) => Err(invalid(format!("--vars needs a directory, but {} is a value", node.key()))),
        None => Err(invalid(format!("the directory of --vars does not exist: {directory}"))),
    }
}

/// The names are decoded, because `import` has encoded those that a key cannot have, such as `/api`.
fn entries(directory: &Node) -> Result<Vec<(Value, Value)>> {
    children(directory).map(|child| Ok((decode_name(child.name()).as_ref().into(), typed(child)?))).collect()
}

/// The recursion is bounded by the maximum depth of keys, `KEY_PARTS_MAX`.
fn typed(node: &Node) -> Result<Value> {
    if !node.is_dir() {
        return node.text().and_then(scalar).map_or_else(|| text(node), Ok);
    }
    if node.children().next().is_none() {
        return Ok(Value::from_object(EmptyDirectory));
    }
    if node.children().all(|child| item_rank(child.name()).is_some()) {
        return children(node).map(typed).collect();
    }
    Ok(DirectoryMap::value(entries(node)?))
}

/// Returns the boolean or the whole number that prints exactly as `text`, if there is one.
fn scalar(text: &str) -> Option<Value> {
    if let Ok(boolean) = text.parse::<bool>() {
        return Some(boolean.into());
    }
    text.parse::<i128>().ok().filter(|number| number.to_string() == text).map(Value::from)
}

/// The store cannot tell an empty list from an empty map. This is a list, which [`as_map`] turns into a map.
#[derive(Debug)]
struct EmptyDirectory;

impl Object for EmptyDirectory {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Seq
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Seq(0)
    }
}

/// Prepares a value for a place that needs a map.
pub(super) fn as_map(value: &Value) -> Value {
    match value.downcast_object_ref::<EmptyDirectory>() {
        Some(EmptyDirectory) => DirectoryMap::value(Vec::new()),
        None => value.clone(),
    }
}
