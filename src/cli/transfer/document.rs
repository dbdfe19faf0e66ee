//! [`Document`] is the tree of names and values in an imported or exported file, independent of the file's
//! format. It has the names of the keys as they are stored, and contains no indexes or TTLs.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt;

use crate::base::model::key::KEY_PARTS_MAX;
use crate::base::node::list::sort_items;
use crate::cli::terminal;
use crate::typed::write::{BINDING_NAME, WHOLE_LIST};

/// Children of a directory, by name.
pub(crate) type Children = BTreeMap<String, Document>;

/// A value, or a directory with all keys below it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "cli"), allow(unreachable_pub, reason = "the fuzz targets need the whole program"))]
pub enum Document {
    /// The value of a key. It is usually UTF-8, because YAML is the only format that can be written with
    /// other bytes.
    Value(Vec<u8>),
    /// Children by name.
    Directory(BTreeMap<String, Self>),
}

/// A value of a file that repeats the values of earlier lines, as `postgres://u:${PASSWORD}@h` does.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Expansion {
    pub(crate) value: String,
    /// The repeated values.
    pub(crate) parts: Vec<String>,
}

/// An error in parsing or formatting a file, with the key that caused it, if any.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct FormatError {
    reason: String,
    /// The path of the invalid key, innermost name first. Each directory adds its name as the error
    /// propagates up.
    names: Vec<String>,
}

impl Document {
    pub(crate) fn text(text: impl Into<String>) -> Self {
        Self::Value(text.into().into_bytes())
    }

    /// Converts a list into a directory with the children `0`, `1`, `2` and so on. The program etcdtool
    /// stores lists in the same way.
    pub(crate) fn list(elements: impl IntoIterator<Item = Self>) -> Self {
        let numbered = elements.into_iter().enumerate();
        Self::Directory(numbered.map(|(number, element)| (number.to_string(), element)).collect())
    }

    /// Returns an empty list. It has no numbers that would tell it from an empty map, so it has the mark of a whole list.
    pub(crate) fn empty_list() -> Self {
        Self::Directory([(BINDING_NAME.to_owned(), Self::text(WHOLE_LIST))].into())
    }

    pub(crate) fn is_empty_list(&self) -> bool {
        matches!(self, Self::Directory(children) if children.len() == 1
            && matches!(children.get(BINDING_NAME), Some(Self::Value(mark)) if mark == WHOLE_LIST.as_bytes()))
    }

    /// Returns whether there is a key at `path`, which is relative to this directory.
    pub(crate) fn contains(&self, path: &str) -> bool {
        let found = path.split('/').try_fold(self, |document, name| match document {
            Self::Directory(children) => children.get(name),
            Self::Value(_) => None,
        });
        found.is_some()
    }

    pub(crate) fn has_directories(&self) -> bool {
        let Self::Directory(children) = self else { return false };
        children.values().any(|child| matches!(child, Self::Directory(_)))
    }

    /// Returns the number of values and empty directories.
    pub(crate) fn leaf_count(&self) -> usize {
        match self {
            Self::Directory(children) if !children.is_empty() => {
                children.values().map(Self::leaf_count).sum()
            }
            _ => 1,
        }
    }

    /// If this is a directory whose children are named `0`, `1`, `2` and so on without gaps, returns them in
    /// that order. Returns `None` otherwise, and for an empty directory other than an [empty list](Self::empty_list).
    pub(crate) fn elements(&self) -> Option<Vec<&Self>> {
        let Self::Directory(children) = self else { return None };
        if children.is_empty() {
            return None;
        }
        if self.is_empty_list() {
            return Some(Vec::new());
        }
        (0..children.len()).map(|number| children.get(&number.to_string())).collect()
    }
}

/// Returns `children` in the order in which a file shows them: by name, or by number if they are a list.
pub(crate) fn in_order(children: &Children) -> Vec<(&str, &Document)> {
    let mut ordered: Vec<_> = children.iter().map(|(name, child)| (name.as_str(), child)).collect();
    sort_items(&mut ordered);
    ordered
}

/// Converts the fields of an object into the children of a directory. The result does not depend on the order
/// of the fields.
pub(crate) fn children_of(fields: Vec<(String, Document)>) -> Result<Children, FormatError> {
    // Add plain names before paths. The path `a/b` can extend an existing directory `a`, but adding `a` after
    // `a/b` would be reported as a duplicate.
    let (paths, names): (Vec<_>, Vec<_>) = fields.into_iter().partition(|(name, _)| name.contains('/'));
    let mut children = Children::new();
    for (name, child) in names.into_iter().chain(paths) {
        add(&mut children, name, child)?;
    }
    Ok(children)
}

/// Adds a child. A name with slashes is a path: `a/b` is `b` in the directory `a`. Fails if the name
/// occurs twice, or is not allowed in a key.
pub(crate) fn add(children: &mut Children, name: String, child: Document) -> Result<(), FormatError> {
    if name.contains('/') {
        let path = name.trim_prefix('/');
        check_level(path.matches('/').count())?;
        return add_at(children, path, child);
    }
    check_name(&name)?;
    match children.entry(name) {
        Entry::Vacant(entry) => {
            entry.insert(child);
            Ok(())
        }
        Entry::Occupied(entry) => Err(FormatError::new("occurs twice; remove one").below(entry.key())),
    }
}

/// Adds `child` at `path`, and creates any missing directories on the way. If `child` is a directory and one
/// exists at `path` already, the two are merged.
fn add_at(children: &mut Children, path: &str, child: Document) -> Result<(), FormatError> {
    if let Some((name, rest)) = path.split_once('/') {
        return add_at(directory(children, name)?, rest, child).map_err(|error| error.below(name));
    }
    match child {
        Document::Directory(new) if children.contains_key(path) => {
            let existing = directory(children, path)?;
            for (name, child) in new {
                add_at(existing, &name, child).map_err(|error| error.below(path))?;
            }
            Ok(())
        }
        child => add(children, path.to_owned(), child),
    }
}

/// Returns the children of the directory `name`. Creates the directory if it is missing.
fn directory<'a>(children: &'a mut Children, name: &str) -> Result<&'a mut Children, FormatError> {
    check_name(name)?;
    match children.entry(name.to_owned()).or_insert_with(|| Document::Directory(Children::new())) {
        Document::Directory(children) => Ok(children),
        Document::Value(_) => {
            let reason = "is a value, but other keys are below it; a key is either a value or a directory";
            Err(FormatError::new(reason).below(name))
        }
    }
}

/// Returns the depth of the field `name` in an object at the depth `level`. The path `a/b/c` at the top level has the
/// depth 3.
pub(crate) fn level_of(name: &str, level: usize) -> usize {
    if level == 0 { name.trim_prefix('/').split('/').count() } else { level + 1 }
}

/// Fails if the nesting depth `level` exceeds the maximum depth of a key.
pub(crate) fn check_level(level: usize) -> Result<(), FormatError> {
    if level > KEY_PARTS_MAX {
        return Err(FormatError::new(format_args!(
            "has more than {KEY_PARTS_MAX} levels, the maximum for a key"
        )));
    }
    Ok(())
}

pub(crate) fn check_name(name: &str) -> Result<(), FormatError> {
    let reason = match name {
        "" => {
            "a name is empty, or has an empty part between slashes; at the top level, a name with a slash is a path"
        }
        "." | ".." => "is not allowed as a name",
        _ if name.contains('\0') => "has a NUL character, which is not allowed in a name",
        _ => return Ok(()),
    };
    let error = FormatError::new(reason);
    Err(if name.is_empty() { error } else { error.below(name) })
}

/// Returns the key of `name` in the directory `key`.
pub(crate) fn below(key: &str, name: &str) -> String {
    format!("{}/{name}", key.trim_end_matches('/'))
}

/// Returns the last part of `key`.
pub(crate) fn name(key: &str) -> &str {
    key.rsplit('/').next().unwrap_or_default()
}

impl FormatError {
    pub(crate) fn new(reason: impl fmt::Display) -> Self {
        Self { reason: reason.to_string(), names: Vec::new() }
    }

    /// Appends `hint` to the message.
    pub(crate) fn and(mut self, hint: impl fmt::Display) -> Self {
        self.reason += &hint.to_string();
        self
    }

    /// Records that the error occurred at or below the child `name`, by prepending `name` to the error's
    /// path.
    pub(crate) fn below(mut self, name: &str) -> Self {
        self.names.push(name.to_owned());
        self
    }

    /// Formats the error, beginning with the full key that caused it. `key` is the directory that is being
    /// imported or exported.
    pub(crate) fn at(&self, key: &str) -> String {
        if self.names.is_empty() {
            return self.reason.clone();
        }
        const CHARACTERS_MAX: usize = 200;
        let key = self.names.iter().rev().fold(key.to_owned(), |key, name| below(&key, name));
        let shown: String = key.chars().take(CHARACTERS_MAX).collect();
        let end = if shown.len() < key.len() { "…" } else { "" };
        format!("{}{end}: {}", terminal::name(&shown), self.reason)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_names_are_rejected() {
        for (name, reason) in [
            ("", "a name is empty"),
            ("http://a", "/app/http:: a name is empty"),
            ("..", "/app/..: is not allowed"),
            ("a\0", "\"/app/a\\x00\": has a NUL"),
        ] {
            let error =
                add(&mut Children::new(), name.to_owned(), Document::text("")).unwrap_err().at("/app");
            assert!(error.starts_with(reason), "{error}");
        }
    }

    #[test]
    fn paths_create_directories() {
        let mut children = Children::new();
        for (path, value) in [("a/b/c", "1"), ("a/d", "2"), ("e", "3")] {
            add(&mut children, path.to_owned(), Document::text(value)).unwrap();
        }
        let more = Document::Directory([("f".to_owned(), Document::text("5"))].into());
        add(&mut children, "/a/b".to_owned(), more).unwrap();
        let Some(Document::Directory(a)) = children.get("a") else { panic!("{children:?}") };
        let Some(Document::Directory(b)) = a.get("b") else { panic!("{a:?}") };
        assert_eq!((a.len(), b.len()), (2, 2));
        let error = add(&mut children, "e/f".to_owned(), Document::text("4")).unwrap_err();
        assert!(error.at("/").starts_with("/e: is a value, but other keys are below it"), "{error:?}");
    }

    #[test]
    fn lists_are_numbered_children() {
        let list = Document::list((0..12).map(|number| Document::text(format!("v{number}"))));
        let elements = list.elements().unwrap();
        assert_eq!(elements[10], &Document::text("v10"));
        let Document::Directory(mut children) = list else { panic!() };
        children.remove("3");
        assert_eq!(Document::Directory(children).elements(), None);
        assert_eq!(Document::Directory(Children::new()).elements(), None);
    }
}
