//! Matches the names in a file with stored keys that spell them differently.
//!
//! An import encodes `50%` as `50%25`, and `_x` as `%5Fx`. But any client can write the keys `50%` and `_x`, which are
//! other spellings of the encoded names. Settings read `50%` and `50%25` as one name, so the import must not add the
//! second to the first. They do not read the hidden key `_x`, so the user may mean either that key or a new one.
//!
//! A name such as `a%2Fb` is ambiguous, too, if the store has a key of that very name. The user has probably copied it
//! from a listing, but the import would encode it again.

use std::collections::BTreeSet;

use super::document::{Document, below, name};
use super::stored::StoredNode;
use crate::cli::bookkeeping::{is_hidden, is_settings_record};
use crate::cli::terminal;
use crate::state::tree::v3::ESCAPE;
use crate::typed::convert::names::{decode, encode, normalize};

/// What a name such as `_x` means if the store has a hidden key of that name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HiddenKeyPolicy {
    /// The name is ambiguous.
    Refuse,
    /// It means the hidden key. This suits variables, because `spinney run` passes either key under the same name.
    Follow,
    /// It means a new key, because the import removes the hidden one.
    Replace,
}

/// The sets of keys that describe a file, and so are renamed together with its names.
pub(crate) struct FileKeys<'a> {
    pub(crate) nulls: &'a mut BTreeSet<String>,
    pub(crate) lists: &'a mut BTreeSet<String>,
    pub(crate) secrets: &'a mut BTreeSet<String>,
}

/// Gives each name in `wanted` the spelling that it has in `current`, unless the store also has the encoded name.
pub(crate) fn follow(
    wanted: &mut Document,
    current: &StoredNode,
    hidden: HiddenKeyPolicy,
    keys: &mut FileKeys<'_>,
) -> Result<(), String> {
    let Document::Directory(children) = wanted else { return Ok(()) };
    let stored_names = BTreeSet::from_iter(current.children().iter().map(|node| name(&node.key)));

    for node in current.children().iter().filter(|node| !node.is_key_lossy) {
        let stored = name(&node.key);
        let key_of = |sibling: &str| format!("{}{sibling}", node.key.trim_suffix(stored));

        if !children.contains_key(stored) && has_escape(stored) {
            let twice = encode(stored);
            let is_in_file = children.contains_key(&*twice) || keys.nulls.contains(&key_of(&twice));
            if is_in_file && !stored_names.contains(&*twice) {
                return Err(encoded_twice(&node.key));
            }
        }

        let encoded = if is_hidden(stored) { encode(stored) } else { normalize(stored) };
        let may_be_other_spelling = !stored_names.contains(&*encoded)
            && !children.contains_key(stored)
            && !is_settings_record(stored)
            && !stored.starts_with(ESCAPE);
        if may_be_other_spelling {
            let encoded_key = key_of(&encoded);
            let is_in_file = children.contains_key(&*encoded) || keys.nulls.contains(&encoded_key);
            let action = if is_hidden(stored) { hidden } else { HiddenKeyPolicy::Follow };
            match action {
                HiddenKeyPolicy::Refuse if is_in_file => return Err(ambiguous(&node.key)),
                HiddenKeyPolicy::Follow if is_in_file => {
                    if let Some(child) = children.remove(&*encoded) {
                        children.insert(stored.to_owned(), child);
                    }
                    keys.rename(&encoded_key, &node.key);
                }
                _ => {}
            }
        }

        if let Some(child) = children.get_mut(stored) {
            follow(child, node, hidden, keys)?;
        }
    }
    Ok(())
}

fn has_escape(name: &str) -> bool {
    let decoded = decode(name);
    !name.starts_with('_') && !decoded.is_empty() && decoded != name
}

fn encoded_twice(key: &str) -> String {
    let decoded = decode(name(key));
    let [key, decoded] = [key, &decoded].map(terminal::name);
    format!(
        "the file has the encoded name of {key}, which would be encoded again; write it as {decoded}, as `spinney export` \
         does, or remove that key first if you mean the character %"
    )
}

fn ambiguous(key: &str) -> String {
    let key = terminal::name(key);
    format!(
        "{key} exists, but is hidden, so settings do not read it; remove it with `spinney rm` to store this name as a \
         setting, or name the hidden key by its path at the top level of the file, such as /_name or db/_name"
    )
}

impl FileKeys<'_> {
    /// Moves the keys at and below `from` to `to`.
    pub(super) fn rename(&mut self, from: &str, to: &str) {
        let directory = below(from, "");
        for keys in [&mut *self.nulls, &mut *self.lists, &mut *self.secrets] {
            let moved = Vec::from_iter(keys.extract_if(.., |key| key == from || key.starts_with(&directory)));
            keys.extend(moved.iter().map(|key| format!("{to}{}", &key[from.len()..])));
        }
    }
}
