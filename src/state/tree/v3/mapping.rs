//! The mapping between the flat keys of v3 and the paths of files.
//!
//! A key is split at each `/`. If it begins with one, it lies below the root, and otherwise below [`RELATIVE`]. A part
//! is its own name, unless it is *odd*: then the name is [`ESCAPE`] and the part in hexadecimal. While the path of a key
//! is a directory, the key is the file [`OWN_VALUE`] in it.

use std::borrow::Cow;

use super::{Error, KeyRange};
use crate::base::model::key::{self, KEY_PARTS_MAX, Key};
use crate::base::node::Node;

/// Maximum number of parts in the key of a put. Its path can have two more: `~` and `_%value`.
pub const PARTS_MAX: usize = KEY_PARTS_MAX - 2;

/// Name of the directory below the root for keys that do not begin with a slash.
pub(super) const RELATIVE: &str = "~";

/// Name of the directory below the root for the store's own data.
const RESERVED: &str = "_spinney";

/// Start of the name of an odd part. The `_` hides the node from listings of the library and v2.
pub(crate) const ESCAPE: &str = "_%";

/// Name of the file that has the key of its directory.
pub(crate) const OWN_VALUE: &str = "_%value";

/// Position of a directory, as far as the names of its children depend on it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Level {
    Root,
    Relative,
    Below,
}

impl Level {
    /// Returns the name of the child for `part`.
    pub(super) fn name_of(self, part: &[u8]) -> Cow<'_, str> {
        self.plain(part).map_or_else(|| Cow::Owned(escape(part)), Cow::Borrowed)
    }

    /// Returns the part that has this name. `None` if there is none, so that v3 does not see the child.
    pub(super) fn part_of(self, name: &str) -> Option<Cow<'_, [u8]>> {
        let Some(digits) = name.strip_prefix(ESCAPE) else {
            return (!self.reserves(name)).then_some(Cow::Borrowed(name.as_bytes()));
        };
        let digit = |digit: &u8| DIGITS.iter().position(|known| known == digit);
        let byte = |pair: &[u8]| u8::try_from(digit(&pair[0])? << 4 | digit(pair.get(1)?)?).ok();
        let part: Vec<u8> = digits.as_bytes().chunks(2).map(byte).collect::<Option<_>>()?;
        // A key whose first part is empty begins with a slash.
        let is_elsewhere = self == Self::Relative && part.is_empty();
        (self.plain(&part).is_none() && !part.contains(&b'/') && !is_elsewhere).then_some(Cow::Owned(part))
    }

    /// Returns `part` as text, unless it is odd.
    fn plain(self, part: &[u8]) -> Option<&str> {
        let text = std::str::from_utf8(part).ok()?;
        let is_invalid = matches!(text, "" | "." | "..") || part.contains(&0);
        (!is_invalid && !text.starts_with(ESCAPE) && !self.reserves(text)).then_some(text)
    }

    fn reserves(self, name: &str) -> bool {
        self == Self::Root && matches!(name, RELATIVE | RESERVED)
    }
}

const DIGITS: &[u8; 16] = b"0123456789abcdef";

/// Returns the name of an odd part. These names have the order of their parts.
pub(super) fn escape(part: &[u8]) -> String {
    let digits = part.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    ESCAPE.chars().chain(digits.map(|digit| char::from(DIGITS[usize::from(digit)]))).collect()
}

/// Iterates over the names on the path of `key`, which is not empty.
fn names(key: &[u8]) -> impl Iterator<Item = Cow<'_, str>> {
    let (top, mut level, parts) = match key.strip_prefix(b"/") {
        Some(parts) => (None, Level::Root, parts),
        None => (Some(Cow::Borrowed(RELATIVE)), Level::Relative, key),
    };
    let name = move |part| std::mem::replace(&mut level, Level::Below).name_of(part);
    top.into_iter().chain(parts.split(|&byte| byte == b'/').map(name))
}

/// Checks that a put can write `key`.
pub(super) fn check_key(key: &[u8]) -> Result<(), Error> {
    let (_, rest) = key.split_first().ok_or(Error::EmptyKey)?;
    if rest.iter().filter(|&&byte| byte == b'/').count() < PARTS_MAX { Ok(()) } else { Err(Error::TooDeep) }
}

/// Returns the path of `key`. If a directory is there, the file of the key is `_%value` in it.
///
/// # Errors
///
/// [`Error::EmptyKey`] and [`Error::TooDeep`].
pub fn path_of(key: &[u8]) -> Result<Key, Error> {
    check_key(key)?;
    let mut path = String::with_capacity(key.len() + RELATIVE.len() + 2);
    names(key).for_each(|name| path.extend(["/", &name]));
    Ok(Key::from_canonical(&path))
}

/// Returns the key of the file at the canonical `path`. `None` if v3 does not see that file.
#[must_use]
pub fn key_of(path: &str) -> Option<Cow<'_, [u8]>> {
    let path = without_own_value(path);
    let (mut level, key) = match path.strip_prefix("/~/") {
        Some(key) => (Level::Relative, key),
        None => (Level::Root, path),
    };
    if !key.contains('%') {
        return level.part_of(key::parts(key).next()?).map(|_| Cow::Borrowed(key.as_bytes()));
    }
    let mut parts = if level == Level::Root { vec![Cow::default()] } else { Vec::new() };
    for name in key::parts(key) {
        parts.push(std::mem::replace(&mut level, Level::Below).part_of(name)?);
    }
    Some(Cow::Owned(parts.join(&b'/')))
}

/// Returns the key of the file at `path` if it differs from the path, so that its writer would not recognize it.
#[must_use]
pub fn other_key(path: &str) -> Option<Cow<'_, [u8]>> {
    key_of(path).filter(|key| **key != *path.as_bytes())
}

/// Returns the file of `key`.
#[must_use]
pub fn get<'a>(root: &'a Node, key: &[u8]) -> Option<&'a Node> {
    file_of(node_of(root, key)?)
}

/// Returns the file or directory at the path of `key`.
pub(super) fn node_of<'a>(root: &'a Node, key: &[u8]) -> Option<&'a Node> {
    key.first()?;
    names(key).try_fold(root, |directory, name| directory.child(&name))
}

/// Returns the file that has the same key as a file at `path` would have.
pub(super) fn file_at<'a>(root: &'a Node, path: &str) -> Option<&'a Node> {
    file_of(root.descendant(without_own_value(path))?)
}

/// Returns the file with the key of `node`: the node itself, or the own value of a directory.
pub(super) fn file_of(node: &Node) -> Option<&Node> {
    if node.is_dir() { node.child(OWN_VALUE).filter(|own| !own.is_dir()) } else { Some(node) }
}

fn without_own_value(path: &str) -> &str {
    path.strip_suffix(OWN_VALUE).and_then(|path| path.strip_suffix('/')).unwrap_or(path)
}

/// Returns the keys whose writes can change the node at `path`, or what is below it.
pub(super) fn keys_near(path: &Key) -> Vec<KeyRange> {
    match key_of(path) {
        Some(key) => vec![KeyRange::prefix([&*key, b"/"].concat()), KeyRange::single(key)],
        None if path.is_root() => vec![KeyRange::prefix([])],
        None if path.strip_prefix('/') == Some(RELATIVE) => {
            vec![KeyRange::new([], "/"), KeyRange::new("0", [0])]
        }
        None => Vec::new(),
    }
}
