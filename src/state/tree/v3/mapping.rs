//! The mapping between the flat keys of v3 and the paths of files.
//!
//! A v3 key is any sequence of bytes. It is split at each `/` into *parts*, and each part becomes the *name*
//! of a node:
//!
//! - A key that begins with a slash is stored below the root. Any other key is stored below `/~`
//!   ([`RELATIVE`]).
//! - Most parts are used as names unchanged. A part that is not a valid name, or is reserved, is *escaped*:
//!   its name is `_%` ([`ESCAPE`]) followed by its bytes in hexadecimal.
//! - v3 allows both `/a` and `/a/b` to exist, but a directory cannot store a value. While `/a` is a
//!   directory, the key `/a` is therefore stored in the file `/a/_%value` ([`OWN_VALUE`]), which is called
//!   the directory's *own value*.

use std::borrow::Cow;

use super::{Error, KeyRange};
use crate::base::model::key::{self, KEY_PARTS_MAX, Key};
use crate::base::node::Node;

/// The maximum number of slash-separated parts in a v3 key that is written. It is two less than the tree
/// allows, because the key's path may gain `~` at the start and `_%value` at the end.
pub const PARTS_MAX: usize = KEY_PARTS_MAX - 2;

/// The name of the top-level directory that stores the v3 keys that do not begin with a slash.
pub(super) const RELATIVE: &str = "~";

/// The name of the top-level directory that contains the store's internal data.
const RESERVED: &str = "_spinney";

/// Marks a node name as escaped: the rest of the name is a part of a v3 key in hexadecimal. The leading `_`
/// hides the node from listings in the Rust API and the v2 API.
pub(crate) const ESCAPE: &str = "_%";

/// If a directory occupies the path of a v3 key, the key's value is stored in a file with this name inside
/// the directory.
pub(crate) const OWN_VALUE: &str = "_%value";

/// Where a directory is in the tree. The rules that map parts of v3 keys to the names of its children depend
/// on this.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Level {
    /// The root, in which the names `~` and `_spinney` are reserved.
    Root,
    /// The directory `/~`, which stores the keys that do not begin with a slash.
    Relative,
    /// Any other directory.
    Below,
}

impl Level {
    /// Converts one slash-separated part of a v3 key to a node name, escaping it if necessary.
    pub(super) fn name_of(self, part: &[u8]) -> Cow<'_, str> {
        self.plain(part).map_or_else(|| Cow::Owned(escape(part)), Cow::Borrowed)
    }

    /// Converts a node name back to a part of a v3 key. Returns `None` if no part maps to this name, in which
    /// case the node is invisible to v3.
    pub(super) fn part_of(self, name: &str) -> Option<Cow<'_, [u8]>> {
        let Some(digits) = name.strip_prefix(ESCAPE) else {
            return if self.reserves(name) { None } else { Some(Cow::Borrowed(name.as_bytes())) };
        };
        let part = decode_hex(digits)?;

        // Reject names that no key maps to, because otherwise two files could have the same key. In
        // particular, a key whose first part is empty begins with a slash, so it is never stored below `/~`.
        let belongs_below_root = self == Self::Relative && part.is_empty();
        if self.plain(&part).is_some() || part.contains(&b'/') || belongs_below_root {
            return None;
        }
        Some(Cow::Owned(part))
    }

    /// Returns `part` as text if it can be used as a node name unchanged, or `None` if it must be escaped.
    fn plain(self, part: &[u8]) -> Option<&str> {
        let text = std::str::from_utf8(part).ok()?;
        let is_invalid = matches!(text, "" | "." | "..") || part.contains(&0);
        if is_invalid || text.starts_with(ESCAPE) || self.reserves(text) { None } else { Some(text) }
    }

    fn reserves(self, name: &str) -> bool {
        self == Self::Root && matches!(name, RELATIVE | RESERVED)
    }
}

const HEX_DIGITS: &[u8; 16] = b"0123456789abcdef";

/// Returns the escaped node name for a part of a v3 key: `_%` followed by the bytes in hexadecimal. Escaped
/// names sort in the same order as the original parts.
pub(super) fn escape(part: &[u8]) -> String {
    let digits = part.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    ESCAPE.chars().chain(digits.map(|digit| char::from(HEX_DIGITS[usize::from(digit)]))).collect()
}

/// Decodes pairs of lower-case hexadecimal digits. Returns `None` for any other text.
fn decode_hex(digits: &str) -> Option<Vec<u8>> {
    let value_of = |digit: &u8| HEX_DIGITS.iter().position(|known| known == digit);
    let mut bytes = Vec::new();
    for pair in digits.as_bytes().chunks(2) {
        let [high, low] = pair else { return None };
        bytes.push(u8::try_from(value_of(high)? << 4 | value_of(low)?).ok()?);
    }
    Some(bytes)
}

/// Iterates over the node names that lead from the root to the v3 key `key`. The key must not be empty.
fn names(key: &[u8]) -> impl Iterator<Item = Cow<'_, str>> {
    let (top, mut level, parts) = match key.strip_prefix(b"/") {
        Some(parts) => (None, Level::Root, parts),
        None => (Some(Cow::Borrowed(RELATIVE)), Level::Relative, key),
    };
    let name = move |part| {
        let name = level.name_of(part);
        level = Level::Below;
        name
    };
    top.into_iter().chain(parts.split(|&byte| byte == b'/').map(name))
}

/// Checks that a v3 key can be written: it must not be empty, or consist of more than [`PARTS_MAX`] parts.
pub(super) fn check_key(key: &[u8]) -> Result<(), Error> {
    let (_, rest) = key.split_first().ok_or(Error::EmptyKey)?;
    if rest.iter().filter(|&&byte| byte == b'/').count() < PARTS_MAX { Ok(()) } else { Err(Error::TooDeep) }
}

/// Converts a v3 key to its path in the tree. If a directory occupies that path, the key's value is stored in
/// the file `_%value` inside the directory.
///
/// # Errors
///
/// [`Error::EmptyKey`] and [`Error::TooDeep`].
pub fn path_of(key: &[u8]) -> Result<Key, Error> {
    check_key(key)?;
    let mut path = String::with_capacity(key.len() + RELATIVE.len() + 2);
    for name in names(key) {
        path.push('/');
        path.push_str(&name);
    }
    Ok(Key::from_canonical(&path))
}

/// Converts the canonical `path` of a file to its v3 key. Returns `None` if no key maps to this path, in
/// which case the file is invisible to v3.
#[must_use]
pub fn key_of(path: &str) -> Option<Cow<'_, [u8]>> {
    let path = without_own_value(path);
    let (mut level, key) = match path.strip_prefix("/~/") {
        Some(key) => (Level::Relative, key),
        None => (Level::Root, path),
    };

    // Usually nothing is escaped, and the key can be borrowed from the path, unless its first name is
    // reserved.
    if !key.contains('%') {
        return level.part_of(key::parts(key).next()?).map(|_| Cow::Borrowed(key.as_bytes()));
    }

    // An empty first part produces the leading slash when the parts are joined.
    let mut parts = if level == Level::Root { vec![Cow::default()] } else { Vec::new() };
    for name in key::parts(key) {
        parts.push(level.part_of(name)?);
        level = Level::Below;
    }
    Some(Cow::Owned(parts.join(&b'/')))
}

/// Returns the v3 key of the file at `path`, but only if it differs from the path. Listings show such a key
/// beside the path, because the user who wrote the key might not recognize it otherwise.
#[must_use]
pub fn other_key(path: &str) -> Option<Cow<'_, [u8]>> {
    key_of(path).filter(|key| **key != *path.as_bytes())
}

/// Returns the file that stores the v3 key `key`, or `None` if the key does not exist.
#[must_use]
pub fn get<'a>(root: &'a Node, key: &[u8]) -> Option<&'a Node> {
    file_of(node_of(root, key)?)
}

/// Returns the file or directory at the path that the v3 key `key` maps to.
pub(super) fn node_of<'a>(root: &'a Node, key: &[u8]) -> Option<&'a Node> {
    if key.is_empty() {
        return None;
    }
    names(key).try_fold(root, |directory, name| directory.child(&name))
}

/// Returns the file that stores the v3 key that `path` stands for. For example, both `/a` and `/a/_%value`
/// stand for the key `/a`, and either path finds whichever of the two files exists.
pub(super) fn file_at<'a>(root: &'a Node, path: &str) -> Option<&'a Node> {
    file_of(root.descendant(without_own_value(path))?)
}

/// Returns the file that stores the v3 value for the path of `node`. This is the node itself if it is a file,
/// or the child `_%value` if it is a directory.
pub(super) fn file_of(node: &Node) -> Option<&Node> {
    if node.is_dir() { node.child(OWN_VALUE).filter(|own| !own.is_dir()) } else { Some(node) }
}

fn without_own_value(path: &str) -> &str {
    path.strip_suffix(OWN_VALUE).and_then(|path| path.strip_suffix('/')).unwrap_or(path)
}

/// Returns the ranges of v3 keys in which a write can change the node at `path` or anything below it.
pub(super) fn keys_near(path: &Key) -> Vec<KeyRange> {
    match key_of(path) {
        Some(key) => vec![KeyRange::prefix([&*key, b"/"].concat()), KeyRange::single(key)],
        None if path.is_root() => vec![KeyRange::prefix([])],
        None if path.strip_prefix('/') == Some(RELATIVE) => {
            // These are all keys that do not begin with a slash, because `0` is the byte after `/`.
            vec![KeyRange::new([], "/"), KeyRange::new("0", [0])]
        }
        None => Vec::new(),
    }
}
