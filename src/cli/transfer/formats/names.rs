//! Converts between the names in a file and the names of keys.
//!
//! A name in a file is the key of a map, and is [encoded](crate::typed::convert::names) as settings and tables do it.
//! Only at the top level, a name with a slash is a *path*, whose parts are stored as they are typed. So a path can name
//! any key, and `export` uses one for each key that no ordinary name would bring back:
//!
//! | the key | in a file |
//! | --- | --- |
//! | `types/image%2Fpng` | `types: {image/png: …}` |
//! | `limits/%5Fdefault` | `limits: {_default: …}` |
//! | `limits/_note`, which is hidden | `limits/_note: …` |
//! | `limits/50%`, which the library would store as `50%25` | `limits/50%: …` |
//! | `image%2Fpng` at the top level | `/image%2Fpng: …` |
//!
//! The store's [own keys](is_bookkeeping) stand beside the keys that they describe, under their stored names.

use std::borrow::Cow;

use super::metadata::{self, Metadata};
use crate::base::model::key::{BINDING_NAME, SECRET_MARKS_NAME};
use crate::cli::args::TextFormat;
use crate::cli::transfer::document::{Children, Document, check_name};
use crate::cli::transfer::queues;
use crate::state::tree::v3::{ESCAPE, OWN_VALUE};
use crate::typed::convert::names::{decode, encode};
use crate::typed::write::WHOLE_LIST;

/// How a file spells the names of keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Spelling {
    /// As settings read them.
    #[default]
    Decoded,
    /// As they are stored. `export --all` copies a store, so it does not interpret names.
    Stored,
}

/// What stands under a name, as far as it tells the store's own keys from a user's.
#[derive(Clone, Copy)]
pub(super) enum Shape<'a> {
    Text(&'a [u8]),
    /// A directory of one or more empty values.
    EmptyValues,
    Other,
}

impl Spelling {
    pub(super) fn of(metadata: Option<&Metadata>) -> Self {
        if metadata.is_some() { Self::Stored } else { Self::Decoded }
    }

    /// Returns the name of the key for a `name` below the top level of a file.
    pub(super) fn stored_name<'a>(self, name: &'a str, shape: Shape<'_>) -> Cow<'a, str> {
        let is_stored = match self {
            Self::Decoded => is_bookkeeping(name, shape),
            Self::Stored => !name.contains('/') && check_name(name).is_ok(),
        };
        if is_stored { Cow::Borrowed(name) } else { encode(name) }
    }

    /// Returns the name or the path of the key for a `name` at the top level of a file.
    pub(super) fn stored_path<'a>(self, name: &'a str, shape: Shape<'_>) -> Cow<'a, str> {
        if name.contains('/') { Cow::Borrowed(name) } else { self.stored_name(name, shape) }
    }

    /// Returns `document` with the names that a file must have to be read as `document`.
    pub(super) fn for_file(self, document: &Document, format: TextFormat) -> Cow<'_, Document> {
        let (Self::Decoded, Document::Directory(children)) = (self, document) else {
            return Cow::Borrowed(document);
        };
        let mut paths = Children::new();
        let mut top = decode_children(children, format, &mut Vec::new(), &mut paths);
        top.append(&mut paths);
        Cow::Owned(Document::Directory(top))
    }
}

impl<'a> Shape<'a> {
    fn of(document: &'a Document) -> Self {
        let is_empty_value = |child: &Document| matches!(child, Document::Value(value) if value.is_empty());
        match document {
            Document::Value(value) => Self::Text(value),
            Document::Directory(children)
                if !children.is_empty() && children.values().all(is_empty_value) =>
            {
                Self::EmptyValues
            }
            Document::Directory(_) => Self::Other,
        }
    }
}

/// Decodes the names in the directory at `path`. Moves each key that its decoded name would not bring back to `paths`.
fn decode_children<'a>(
    children: &'a Children,
    format: TextFormat,
    path: &mut Vec<&'a str>,
    paths: &mut Children,
) -> Children {
    let mut decoded = Children::new();
    for (name, child) in children {
        let is_top = path.is_empty();
        path.push(name);
        let child = match child {
            Document::Directory(below) => Document::Directory(decode_children(below, format, path, paths)),
            Document::Value(_) => child.clone(),
        };

        let shape = Shape::of(&child);
        let in_file = if is_bookkeeping(name, shape) { Cow::Borrowed(name.as_str()) } else { decode(name) };
        let is_path = is_top && in_file.contains('/');
        let is_comment = format == TextFormat::Json && in_file == metadata::FIELD;
        if !is_path && !is_comment && Spelling::Decoded.stored_name(&in_file, shape) == *name {
            decoded.insert(in_file.into_owned(), child);
        } else if is_top {
            paths.insert(format!("/{name}"), child);
        } else {
            paths.insert(path.join("/"), child);
        }
        path.pop();
    }
    decoded
}

/// Returns whether `export` writes such a key for the store's own use. The name alone does not decide, because a user's
/// map may have an entry such as `_secrets`.
fn is_bookkeeping(name: &str, shape: Shape<'_>) -> bool {
    match (name, shape) {
        (BINDING_NAME, Shape::Text(text)) => {
            let starts = ["1 items", "1 variant ", "2 variants\n"];
            text == WHOLE_LIST.as_bytes() || starts.iter().any(|start| text.starts_with(start.as_bytes()))
        }
        (SECRET_MARKS_NAME, Shape::EmptyValues) | (OWN_VALUE, _) => true,
        (queues::MARK_NAME, Shape::Text(text)) => !text.is_empty() && text.iter().all(u8::is_ascii_digit),
        _ => name.strip_prefix(ESCAPE).is_some_and(|digits| {
            digits.len().is_multiple_of(2)
                && digits.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
        }),
    }
}
