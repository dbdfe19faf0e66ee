//! [`ValueTypes`]: the types that values have in their file.
//!
//! They matter only where serde does not say which type it expects. If a value does not keep its type,
//! [`hints`](super::hints) searches for a type, as it does without this module.
//!
//! A type is *known* if a file, the defaults or an override supplies it. Otherwise it is *guessed* from the
//! text. Only a *free-form* target such as `serde_json::Value` gets a guess, because an untagged enum would
//! skip the variant whose `password` happens to look like a number.

use std::sync::Arc;

use foldhash::{HashMap, HashSet};
use serde::de::{Deserializer as _, Visitor};

use super::content::{Content, Leaf, LeafKind};
use super::read_error::Result;
use super::scalar::{self, Scalar};
use super::source::{KeyLayers, Source};
use crate::base::model::duration;
use crate::base::model::key::Key;
use crate::base::node::Node;

/// The value of a node that stands for a `null`. It is not UTF-8, so no text can be mistaken for it.
const NULL_BYTES: &[u8] = b"\xff null in a file";

/// How a node is presented to the target type.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ValueType {
    /// A string or a map.
    Plain,
    /// A list, or what the text looks like.
    Typed,
    /// A visitor that was written for TOML may know no unsigned numbers.
    Signed,
    /// The text of a float need not have a fraction.
    Float,
}

impl ValueType {
    pub(super) fn visit<'de, V: Visitor<'de>>(self, text: &'de str, visitor: V) -> Result<V::Value> {
        if self == Self::Signed
            && let Ok(number) = text.trim().parse()
        {
            return visitor.visit_i64(number);
        }
        if self == Self::Float
            && let Some(number) = scalar::float(text.trim())
        {
            return visitor.visit_f64(number);
        }
        Scalar { text: text.into(), is_typed: self != Self::Plain }.deserialize_any(visitor)
    }
}

/// Selects the values that keep their types.
#[derive(Clone, Default)]
pub(crate) enum KeptTypes {
    #[default]
    All,
    /// All values, except those at these keys, which the target type refuses in their own type.
    AllExcept(Arc<HashSet<Key>>),
    /// Only the values of free-form targets, which refuse no type.
    FreeForm,
}

/// The types of the values in one merge.
#[derive(Clone)]
pub(crate) struct ValueTypes {
    kept: KeptTypes,
    layers: KeyLayers,
    /// The `null`s of each directory, for which the merged layers have no nodes.
    nulls: HashMap<Key, Vec<Node>>,
}

impl ValueTypes {
    pub(crate) fn new(kept: KeptTypes, layers: KeyLayers, null_keys: Vec<Key>) -> Self {
        let mut nulls = HashMap::<Key, Vec<Node>>::default();
        for key in null_keys {
            if let Some(directory) = key.parent() {
                nulls.entry(directory).or_default().push(Content::untyped(NULL_BYTES).to_node(&key));
            }
        }
        Self { kept, layers, nulls }
    }

    pub(crate) fn keeping(&self, kept: KeptTypes) -> Self {
        Self { kept, ..self.clone() }
    }

    pub(crate) fn null_keys(&self) -> impl Iterator<Item = &Key> {
        self.nulls.values().flatten().map(Node::key)
    }

    /// Returns the `null`s in `directory` that the target type gets.
    pub(super) fn nulls(&self, directory: &Key) -> impl Iterator<Item = &Node> {
        self.nulls.get(directory).into_iter().flatten().filter(|null| self.keeps(null.key(), false))
    }

    pub(super) fn is_null(node: &Node) -> bool {
        node.value() == NULL_BYTES
    }

    /// Whether the value at `key` keeps its type, for a target that `is_free_form` or not.
    pub(super) fn keeps(&self, key: &Key, is_free_form: bool) -> bool {
        match &self.kept {
            KeptTypes::All => true,
            KeptTypes::AllExcept(refused) => is_free_form || !refused.contains(key),
            KeptTypes::FreeForm => is_free_form,
        }
    }

    /// Whether a file has a float or a `null` at `source`. Neither may become a string, because `1.10` would be `"1.1"`.
    pub(super) fn has_lost_its_text(&self, source: Source<'_>) -> bool {
        !source.node.is_dir()
            && source.node.value().iter().all(|byte| matches!(byte, b'0'..=b'9' | b'.' | b'-'))
            && source.layer().is_file()
            && matches!(self.layers.content(source), Some(Content::Value(leaf)) if matches!(leaf.kind, LeafKind::F32 | LeafKind::F64 | LeafKind::Unit))
    }

    /// Returns the known type of `source`. A stored value or a variable has the type of the value that it
    /// replaces, if it looks like that value. Returns `None` also if the value can be read in only one way.
    pub(super) fn known(&self, source: Source<'_>) -> Option<ValueType> {
        let is_list = source.node.is_dir() && source.has_list_names();
        let look = if is_list { Look::List } else { Look::of(source.node.text()?)? };
        match self.layers.content(source)? {
            Content::List(_) if look == Look::List => Some(ValueType::Typed),
            Content::Directory(_) if is_list => Some(ValueType::Plain),
            Content::Value(leaf) if !is_list && Look::of(std::str::from_utf8(&leaf.bytes).ok()?)? == look => {
                Some(match leaf.kind {
                    _ if is_text(leaf) => ValueType::Plain,
                    LeafKind::I8 | LeafKind::I16 | LeafKind::I32 | LeafKind::I64 => ValueType::Signed,
                    LeafKind::F32 | LeafKind::F64 => ValueType::Float,
                    _ => ValueType::Typed,
                })
            }
            _ => None,
        }
    }

    /// Whether to guess that `source` is a bool, a list or a number. A number has to be in its shortest form,
    /// because `007` and `1.10` would lose digits.
    pub(super) fn looks_typed(&self, source: Source<'_>) -> bool {
        let Some(text) = source.node.text() else {
            return source.has_list_names() && source.node.child("0").is_some();
        };
        if matches!(self.layers.content(source), Some(Content::Value(leaf)) if is_text(leaf)) {
            return false;
        }
        matches!(Look::of(text), Some(Look::Bool | Look::List))
            || text.parse().is_ok_and(|number: i64| number.to_string() == text)
            || text.parse().is_ok_and(|number: u64| number.to_string() == text)
            || text.contains('.') && text.parse().is_ok_and(|number: f64| format!("{number:?}") == text)
    }
}

fn is_text(leaf: &Leaf) -> bool {
    leaf.may_be_text() || matches!(leaf.kind, LeafKind::Char | LeafKind::Bytes)
}

/// What a text could be, besides a string.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Look {
    Unit,
    Bool,
    Number,
    List,
    Duration,
}

impl Look {
    fn of(text: &str) -> Option<Self> {
        match text.trim() {
            "" => Some(Self::Unit),
            "true" | "false" => Some(Self::Bool),
            text if text.starts_with('[') => Some(Self::List),
            text if scalar::float::<f64>(text).is_some() => Some(Self::Number),
            text => duration::parse(text).map(|_| Self::Duration),
        }
    }
}
