//! [`BadKeys`]: all keys of a directory that a type cannot read.
//!
//! serde stops at the first error. To find the next one, this module replaces the bad key in a scratch copy of the
//! directory, and reads the copy again. The copy is only examined: it never becomes the value of any settings.

use super::content::{Children, Content};
use crate::base::model::key::{self, Key};
use crate::base::node::Node;
use crate::engine::Refusal;
use crate::settings::live::reader::Reader;

/// Maximum number of replacements. After each, the whole directory is read again, while a write waits for its guard.
const REPLACEMENTS_MAX: usize = 32;

/// The result of a search for bad keys.
pub(crate) struct BadKeys {
    /// The bad keys with their reasons, in the order in which the type reads them.
    pub(crate) found: Vec<Refusal>,
    /// Errors at, above or below a key that was replaced. The replacement may have caused them: deleting a bad value leads
    /// to "the key is missing".
    pub(crate) doubtful: Vec<Refusal>,
    /// The keys and directories that were replaced. Further bad keys can be hidden below these.
    replaced: Vec<Key>,
    /// The scratch copy, if the type could read it in the end. Otherwise there may be more bad keys anywhere.
    pub(crate) repaired: Option<Node>,
}

impl BadKeys {
    /// Lists the bad keys of `content`. Each is replaced by its value in `good`, or deleted if `good` has none.
    pub(crate) fn find<T>(reader: &Reader<T>, content: &Node, good: &Node) -> Self {
        let mut bad_keys =
            Self { found: Vec::new(), doubtful: Vec::new(), replaced: Vec::new(), repaired: None };
        let mut scratch = content.clone();
        loop {
            let Err(refusal) = reader.read(&scratch, &reader.with_file(&scratch)) else {
                bad_keys.repaired = Some(scratch);
                return bad_keys;
            };
            if bad_keys.replaced.len() == REPLACEMENTS_MAX {
                return bad_keys;
            }
            let next = key_to_replace(&refusal.key, &scratch, good);

            if bad_keys.replaced.iter().any(|replaced| replaced.is_nested_with(&refusal.key)) {
                bad_keys.doubtful.push(refusal);
            } else {
                bad_keys.found.push(refusal);
            }

            let Some(key) = next else { return bad_keys };
            scratch = replace(&scratch, &key, good);
            bad_keys.replaced.push(key);
        }
    }

    /// Whether the search has shown that the type can read `key`.
    pub(crate) fn is_known_good(&self, key: &Key) -> bool {
        self.repaired.is_some() && !self.replaced.iter().any(|replaced| key.is_within(replaced))
    }
}

/// Returns the content at `key`, which is the key of `directory` or below it.
pub(crate) fn content_at(directory: &Node, key: &Key) -> Option<Content> {
    if key == directory.key() {
        return Some(Content::of(directory));
    }
    directory.descendant(key::below(key, directory.key())?).map(Content::of)
}

/// Returns `bad_key`, or the nearest directory above it whose replacement would change `scratch`. For example, if a new
/// entry of a map lacks a field, `good` lacks that field, too, and so the whole entry has to go.
fn key_to_replace(bad_key: &Key, scratch: &Node, good: &Node) -> Option<Key> {
    let mut keys = std::iter::successors(Some(bad_key.clone()), Key::parent);
    keys.find(|key| content_at(scratch, key) != content_at(good, key))
}

/// Returns `scratch` with the content that `good` has at `key`.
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
