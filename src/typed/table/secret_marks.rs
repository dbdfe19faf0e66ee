//! Declares which fields of a table hold a [`Secret`](crate::settings::Secret). The values that the table writes record that
//! themselves, but those that an operator adds, and announced entries, have to be masked, too.
//!
//! The first write of such a field also writes the empty file `_secrets/FIELD` in the table's directory. The name `*`
//! stands for whole entries.

use std::iter::once;

use crate::base::model::key::{self, Key, SECRET_MARKS_NAME};
use crate::base::node::Node;
use crate::error::Error;
use crate::store::WeakStore;
use crate::typed::convert::content::Content;

const WHOLE_ENTRY: &str = "*";

/// An entry that is a map can have any number of names. Beyond this many marks, whole entries are masked.
const MARKS_MAX: usize = 16;

/// Returns the marks that the table `dir` lacks for an entry with this `content`. `find` looks up a stored node.
pub(super) fn missing(dir: &Key, content: &Content, find: impl FnOnce(&Key) -> Option<Node>) -> Vec<Key> {
    if !has_secret(content) {
        return Vec::new();
    }
    let Ok(marks_dir) = dir.join(SECRET_MARKS_NAME) else { return Vec::new() };
    let stored = find(&marks_dir);
    let is_marked = |name: &str| stored.as_ref().is_some_and(|marks| marks.child(name).is_some());
    if is_marked(WHOLE_ENTRY) {
        return Vec::new();
    }

    let mut names = vec![WHOLE_ENTRY];
    if let Some(fields) = content.as_directory()
        && !fields.values().all(has_secret)
    {
        let secret_fields = fields.iter().filter(|(name, field)| has_secret(field) && !is_marked(name));
        let new = Vec::from_iter(secret_fields.map(|(name, _)| name.as_str()));
        if new.len() + stored.as_ref().and_then(Node::entries).map_or(0, |marks| marks.len()) <= MARKS_MAX {
            names = new;
        }
    }
    names.into_iter().filter_map(|name| marks_dir.join(name).ok()).collect()
}

pub(super) fn has_secret(content: &Content) -> bool {
    match content {
        Content::Value(leaf) => leaf.is_secret,
        Content::Directory(children) => children.values().any(has_secret),
        Content::List(items) => items.iter().any(has_secret),
        _ => false,
    }
}

/// Removes the reason from an `error` about a secret part of `entry`, because it may quote the value. The reader's type need
/// not know that the value is secret.
pub(super) fn without_secret(store: &WeakStore, entry: &Node, error: Error) -> Error {
    let Error::Unreadable { key, .. } = &error else { return error };
    let marks = entry.key().parent().and_then(|dir| {
        store.upgrade_in_background()?.check_key_and_get(&dir.join(SECRET_MARKS_NAME).ok()?).ok()
    });
    let is_marked = |name: &str| marks.as_ref().is_some_and(|marks| marks.child(name).is_some());
    let is_secret = |node: &Node| {
        let field = key::below(node.key(), entry.key()).and_then(|below| key::parts(below).next());
        node.is_secret() || is_marked(WHOLE_ENTRY) || field.is_some_and(is_marked)
    };

    // An error about a directory can quote any value in it, if serde has buffered its fields.
    if once(entry)
        .chain(entry.descendants_with_hidden())
        .any(|node| node.key().is_within(key) && is_secret(node))
    {
        let reason = "it does not fit the type, and the details could show a secret".to_owned();
        return Error::Unreadable { key: key.clone(), reason };
    }
    error
}

/// Whether the key at `path` lies in a secret field of a table. `has_mark` tells whether a mark exists at a path.
#[cfg(feature = "client")]
pub(crate) fn is_marked(path: &str, has_mark: impl Fn(&str) -> bool) -> bool {
    let names = Vec::from_iter(key::parts(path));
    let mut dir = String::new();
    names.iter().enumerate().any(|(depth, entry)| {
        let mut marks = once(&WHOLE_ENTRY).chain(names.get(depth + 1));
        let is_marked = *entry != SECRET_MARKS_NAME
            && marks.any(|name| has_mark(&format!("{dir}/{SECRET_MARKS_NAME}/{name}")));
        dir.extend(["/", entry]);
        is_marked
    })
}

/// Returns the patterns of the secret keys of the table `dir`, in which `*` matches any name.
pub(crate) fn patterns(dir: &Node) -> impl Iterator<Item = Key> {
    let marks = dir.child(SECRET_MARKS_NAME).into_iter().flat_map(Node::children);
    marks.filter_map(|mark| pattern_of(mark.key()))
}

/// Returns the pattern that `key` declares, if it is a mark.
pub(crate) fn pattern_of(key: &Key) -> Option<Key> {
    if key::parent(key).map(key::name) != Some(SECRET_MARKS_NAME) {
        return None;
    }
    let entries = key.parent()?.parent()?.join("*").ok()?;
    if key.name() == WHOLE_ENTRY { Some(entries) } else { entries.join(key.name()).ok() }
}
