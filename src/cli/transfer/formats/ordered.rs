//! Prepares a document for the serializers of JSON and TOML. Their own maps would sort the names as text,
//! which puts item 10 of a list before item 2.

use serde::{Serialize, Serializer};

use super::text_of;
use crate::cli::transfer::document::{Children, Document, FormatError, in_order};

/// A document whose values are known to be text, and whose names are in their final order.
pub(super) enum OrderedDocument<'a> {
    Text(&'a str),
    List(Vec<Self>),
    Map(Vec<(&'a str, Self)>),
}

impl<'a> OrderedDocument<'a> {
    /// With `lists`, a directory with the children 0, 1, 2 and so on becomes a list.
    pub(super) fn new(document: &'a Document, lists: bool) -> Result<Self, FormatError> {
        if lists && let Some(elements) = document.elements() {
            let elements = elements.into_iter().map(|element| Self::new(element, lists));
            return elements.collect::<Result<_, _>>().map(Self::List);
        }
        match document {
            Document::Value(bytes) => text_of(bytes).map(Self::Text),
            Document::Directory(children) => Self::map(children, lists),
        }
    }

    /// Like [`OrderedDocument::new`], but the top level is a map even with `lists`.
    pub(super) fn map(children: &'a Children, lists: bool) -> Result<Self, FormatError> {
        let mut fields = Vec::new();
        for (name, child) in in_order(children) {
            fields.push((name, Self::new(child, lists).map_err(|error| error.below(name))?));
        }
        Ok(Self::Map(fields))
    }
}

impl Serialize for OrderedDocument<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Text(text) => serializer.serialize_str(text),
            Self::List(items) => serializer.collect_seq(items),
            Self::Map(fields) => serializer.collect_map(fields.iter().map(|(name, child)| (name, child))),
        }
    }
}
