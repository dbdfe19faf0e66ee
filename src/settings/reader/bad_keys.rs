//! [`BadKeys`]: all keys of a directory that a type cannot read.
//!
//! serde stops at the first error. To find the next error, this module replaces the bad key in a scratch copy
//! of the directory, and reads the copy again. The copy is only examined: it never becomes the value of any
//! settings.

use super::SettingsReader;
use crate::base::model::key::{self, Key};
use crate::base::node::Node;
use crate::engine::KeyRefusal;
use crate::typed::convert::content::{Children, Content};

/// Maximum number of keys that are replaced in the scratch copy. Each replacement deserializes the whole
/// directory again, while a write is waiting to be validated.
const REPLACEMENTS_MAX: usize = 32;

/// The result of searching a directory for all the keys that cannot be deserialized.
pub(crate) struct BadKeys {
    /// The keys that cannot be deserialized, each with its error, in the order in which the settings type
    /// reads them.
    pub(crate) found: Vec<KeyRefusal>,
    /// Errors at, above or below a replaced key, which may be side effects of the search. For example,
    /// deleting a bad value leads to "the key is missing".
    pub(crate) follow_on_errors: Vec<KeyRefusal>,
    /// The keys and directories that were replaced in the scratch copy. They may have contained further bad
    /// keys, which were never examined.
    replaced: Vec<Key>,
    /// The scratch copy, once it deserializes. `None` if the search gave up, in which case more bad keys may
    /// exist anywhere.
    pub(crate) repaired: Option<Node>,
}

impl BadKeys {
    /// Lists the keys of `content` that `reader` cannot deserialize. The replacements come from the valid
    /// settings `good`. Gives up after [`REPLACEMENTS_MAX`] replacements, or if nothing is left to replace.
    pub(crate) fn find(reader: &SettingsReader, content: &Node, good: &Node) -> Self {
        let mut bad_keys =
            Self { found: Vec::new(), follow_on_errors: Vec::new(), replaced: Vec::new(), repaired: None };
        let mut scratch = content.clone();
        loop {
            let Err(refusal) = reader.merge(&scratch).read() else {
                bad_keys.repaired = Some(scratch);
                return bad_keys;
            };
            if bad_keys.replaced.len() == REPLACEMENTS_MAX {
                return bad_keys;
            }
            let next = key_to_replace(&refusal.key, &scratch, good);

            if bad_keys.replaced.iter().any(|replaced| replaced.is_nested_with(&refusal.key)) {
                bad_keys.follow_on_errors.push(refusal);
            } else {
                bad_keys.found.push(refusal);
            }

            let Some(key) = next else { return bad_keys };
            scratch = replace(&scratch, &key, good);
            bad_keys.replaced.push(key);
        }
    }

    /// Returns true if the settings type can certainly read `key`: the search for unreadable keys ran to its
    /// end, and found no fault with `key` or a directory above it.
    pub(crate) fn is_known_good(&self, key: &Key) -> bool {
        self.repaired.is_some() && !self.replaced.iter().any(|replaced| key.is_within(replaced))
    }
}

/// Returns the first value that the edit from `before` to `after` has written and `reader` cannot deserialize. Most
/// other keys are taken from the valid settings `good` for this search, so that they cannot hide such a value.
pub(crate) fn bad_value_of_edit(
    reader: &SettingsReader,
    before: &Node,
    after: &Node,
    good: &Node,
) -> Option<KeyRefusal> {
    let is_written = |key: &Key| {
        let content = content_at(after, key);
        matches!(content, Some(Content::Value(_))) && content != content_at(before, key)
    };
    let isolated = isolate(Some(&Content::of(before)), &Content::of(after), Some(&Content::of(good)));
    BadKeys::find(reader, &isolated.to_node(after.key()), good)
        .found
        .into_iter()
        .find(|bad| is_written(&bad.key))
}

/// Returns `after`, with `good` in place of what is unchanged since `before`. The values beside a change stay, because
/// one of them may be the tag that decides its type, unless they are too many to search.
fn isolate(before: Option<&Content>, after: &Content, good: Option<&Content>) -> Content {
    let Some(children) = after.as_directory() else { return after.clone() };
    Content::directory(children.iter().filter_map(|(name, child)| {
        let [before, good] = [before, good].map(|content| content?.child(name));
        let kept = if before != Some(child) {
            isolate(before, child, good)
        } else if child.as_directory().is_none() && children.len() < REPLACEMENTS_MAX {
            child.clone()
        } else {
            good?.clone()
        };
        Some((name.clone(), kept))
    }))
}

/// Looks up the absolute `key` in the tree `directory`, and returns its content. Returns `None` if the key
/// does not exist or lies outside that tree.
pub(crate) fn content_at(directory: &Node, key: &Key) -> Option<Content> {
    if key == directory.key() {
        return Some(Content::of(directory));
    }
    directory.descendant(key::below(key, directory.key())?).map(Content::of)
}

/// Chooses the key to copy from the valid settings `good` into `scratch`, in order to get past an error at
/// `bad_key`. Returns `bad_key` or its nearest ancestor at which the two trees differ, or `None` if the trees
/// are equal.
///
/// For example, if a new entry of a map lacks a field, `good` lacks that field too, and so the whole entry
/// has to go.
fn key_to_replace(bad_key: &Key, scratch: &Node, good: &Node) -> Option<Key> {
    let mut keys = std::iter::successors(Some(bad_key.clone()), Key::parent);
    keys.find(|key| content_at(scratch, key) != content_at(good, key))
}

/// Repairs one unreadable `key`: returns a copy of the directory `scratch` in which the key is taken from the
/// valid settings `good`, or removed if `good` lacks it.
fn replace(scratch: &Node, key: &Key, good: &Node) -> Node {
    if key == scratch.key() {
        return good.clone();
    }
    let path: Vec<_> = key.parts().skip(scratch.key().parts().count()).collect();
    let replacement = content_at(good, key).unwrap_or(Content::Missing(0));
    replace_below(Some(Content::of(scratch)), &path, replacement).to_node(scratch.key())
}

fn replace_below(content: Option<Content>, path: &[&str], replacement: Content) -> Content {
    let Some((name, rest)) = path.split_first() else { return replacement };
    let mut children = match content {
        Some(Content::Directory(children)) => children,
        _ => Children::new(),
    };
    let child = replace_below(children.remove(*name), rest, replacement);
    children.insert((*name).to_owned(), child);
    Content::Directory(children)
}
