//! [`Key`]: the path of a file or directory. It is validated once, when it is parsed.
//!
//! A path is *canonical* if it is valid, starts with `/`, and does not end with `/` (except for the root).
//! The free functions here work on such paths as plain strings, so that a lookup need not allocate a `Key`.

use std::borrow::{Borrow, Cow};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::{Bound, Deref};
use std::sync::Arc;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use smol_str::SmolStr;

/// Path of a node, such as `/a/b`. The root is `/`. A key is always valid, and cloning it is cheap.
///
/// A part of a key is any text without `/` and NUL, except for the empty text, `.` and `..`. Keys are
/// case-sensitive. Nodes whose name starts with `_` are hidden: listings and recursive watches omit them.
///
/// [`Key::parse`] accepts keys without the leading `/`, and keys with a `/` at the end, as etcd does.
///
/// ```
/// use spinney::Key;
///
/// let key = Key::parse("message/1/")?;
/// assert_eq!(key.as_str(), "/message/1");
/// assert_eq!(key.name(), "1");
/// assert_eq!(key.parent().unwrap().as_str(), "/message");
/// assert!(Key::parse("/message//1").is_err());
/// # Ok::<(), spinney::error::KeyError>(())
/// ```
#[derive(Clone)]
pub struct Key(KeyText);

/// How the text of a key is stored.
#[derive(Clone)]
enum KeyText {
    /// The key stores its own text.
    Own(SmolStr),
    /// The key is the first `len` bytes of a longer key, and shares its memory. If every directory above a
    /// deep key stored a copy, memory would grow with the square of the key's length.
    ///
    /// This is only used if the prefix is at least half of the longer key. `Arc<SmolStr>` is a thin pointer,
    /// unlike `Arc<str>`, so a key still fits into three words.
    Prefix { of: Arc<SmolStr>, len: usize },
}

/// A parent key only shares the memory of its child's key if it is at least this long. Shorter keys are
/// copied, because the copy is smaller than the node that it belongs to anyway.
pub(crate) const SHARED_BYTES_MIN: usize = 128;

/// [`Key::join`] builds a key up to this length on the stack. Such a key cannot have too many parts.
const JOINED_BYTES_MAX: usize = 256;

/// Key of the flag that enables authentication for clients. Its value is `true` or `false`.
pub(crate) const AUTH_ENABLED: &str = "/_spinney/auth/enabled";

/// The hidden directory in which a table records which of its fields are secret.
pub(crate) const SECRET_MARKS_NAME: &str = "_secrets";

/// The hidden file in which settings record what the stored keys of its directory refer to.
pub(crate) const BINDING_NAME: &str = "_binding";

/// The hidden file in which `first_values` of version 0.11 lists the fields that have had a value.
pub(crate) const FIRST_VALUES_NAME: &str = "_first_values";

/// Reason why a text is not a valid key.
#[derive(Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeyError {
    /// The text is empty. The root is `/`.
    Empty,
    /// A part is empty: the text contains two slashes in a row.
    EmptyPart,
    /// A part is `.` or `..`.
    DotPart,
    /// The text contains a NUL character.
    Nul,
    /// The key has more than [`KEY_PARTS_MAX`] parts.
    TooDeep,
}

/// Maximum number of parts in a key, and so the maximum depth of a tree.
///
/// Functions that drop or compare trees are recursive. This limit keeps them within the stack of any thread.
pub const KEY_PARTS_MAX: usize = 1000;

impl fmt::Display for KeyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Empty => "is empty (the root is \"/\")",
            Self::EmptyPart => "has an empty part",
            Self::DotPart => "has a part \".\" or \"..\"",
            Self::Nul => "has a NUL character",
            Self::TooDeep => "has more than 1000 parts",
        })
    }
}

impl std::error::Error for KeyError {}

impl Key {
    /// Returns the key of the root directory.
    #[must_use]
    pub fn root() -> Self {
        Self(KeyText::Own(SmolStr::new_static("/")))
    }

    /// Parses a key.
    ///
    /// # Errors
    ///
    /// [`KeyError`] if a part is empty, `.` or `..`, if the text contains a NUL character, or if it has too
    /// many parts. The store limits the length of keys: see
    /// [`Builder::key_bytes`](crate::Builder::key_bytes).
    pub fn parse(text: &str) -> Result<Self, KeyError> {
        canonical(text).map(|path| Self::copy_of(&path))
    }

    /// Creates a key from a path that is already known to be valid and normalized. Only debug builds check
    /// this.
    pub(crate) fn from_canonical(path: &str) -> Self {
        debug_assert_eq!(canonical(path).as_deref(), Ok(path));
        Self::copy_of(path)
    }

    fn copy_of(path: &str) -> Self {
        Self(KeyText::Own(SmolStr::new(path)))
    }

    /// Returns the key as text. It starts with `/`, and only the root ends with one.
    #[must_use]
    #[inline]
    pub fn as_str(&self) -> &str {
        match &self.0 {
            KeyText::Own(path) => path,
            KeyText::Prefix { of, len } => shared_prefix(of, *len),
        }
    }

    /// Whether this is the root.
    #[must_use]
    pub fn is_root(&self) -> bool {
        self.len() == 1
    }

    /// Last part of the key. Empty for the root.
    #[must_use]
    #[inline]
    pub fn name(&self) -> &str {
        name(self)
    }

    /// Key of the parent directory. `None` for the root.
    #[must_use]
    pub fn parent(&self) -> Option<Self> {
        let path = parent(self)?;
        let is_worth_sharing = |whole: &str| path.len() >= SHARED_BYTES_MIN.max(whole.len() / 2);
        let shared = match &self.0 {
            KeyText::Own(whole) if is_worth_sharing(whole) => Arc::new(whole.clone()),
            KeyText::Prefix { of, .. } if is_worth_sharing(of) => Arc::clone(of),
            _ => return Some(Self::copy_of(path)),
        };
        Some(Self(KeyText::Prefix { of: shared, len: path.len() }))
    }

    /// Appends `name` to this key. `name` may consist of several parts, such as `b/c`.
    ///
    /// # Errors
    ///
    /// [`KeyError`] if the result is not a valid key.
    ///
    /// ```
    /// # use spinney::Key;
    /// assert_eq!(Key::root().join("a")?.join("b/c")?.as_str(), "/a/b/c");
    /// # Ok::<(), spinney::error::KeyError>(())
    /// ```
    pub fn join(&self, name: &str) -> Result<Self, KeyError> {
        if name.is_empty() {
            return Err(KeyError::EmptyPart);
        }
        let parent_path = if self.is_root() { "" } else { self.as_str() };
        // The usual case needs no check of the whole path, and no temporary string.
        let mut buffer = [b'/'; JOINED_BYTES_MAX];
        if is_valid_name(name)
            && let Some(path) = buffer.get_mut(..parent_path.len() + 1 + name.len())
        {
            path[..parent_path.len()].copy_from_slice(parent_path.as_bytes());
            path[parent_path.len() + 1..].copy_from_slice(name.as_bytes());
            return Ok(Self::copy_of(str::from_utf8(path).expect("both parts are text")));
        }
        Self::parse(&[parent_path, "/", name].concat())
    }

    /// Iterates over the parts, from the top down. The root has none.
    pub fn parts(&self) -> impl Iterator<Item = &str> {
        parts(self)
    }

    /// Whether this key is below `directory`, at any depth.
    ///
    /// ```
    /// # use spinney::Key;
    /// let key = Key::parse("/foo/bar")?;
    /// assert!(key.is_below(&Key::parse("/foo")?));
    /// assert!(!key.is_below(&Key::parse("/fo")?) && !key.is_below(&key));
    /// # Ok::<(), spinney::error::KeyError>(())
    /// ```
    #[must_use]
    pub fn is_below(&self, directory: &Self) -> bool {
        below(self, directory).is_some()
    }

    /// Whether this key is `directory` itself or below it.
    pub(crate) fn is_within(&self, directory: &Self) -> bool {
        self == directory || self.is_below(directory)
    }

    /// Whether this key is `other` itself, below it or above it.
    pub(crate) fn is_nested_with(&self, other: &Self) -> bool {
        self.is_within(other) || other.is_below(self)
    }
}

/// The name of a key that is created in order: its index, padded with zeros.
pub(crate) struct InOrderName([u8; Self::DIGITS]);

impl InOrderName {
    /// Enough for any `u64`.
    pub(crate) const DIGITS: usize = 20;

    /// Equals `format!("{number:020}")`, which is measurable in each lookup of a queue's task.
    pub(crate) fn of(mut number: u64) -> Self {
        let mut digits = [b'0'; Self::DIGITS];
        for digit in digits.iter_mut().rev() {
            if number == 0 {
                break;
            }
            *digit += (number % 10) as u8;
            number /= 10;
        }
        Self(digits)
    }
}

impl Deref for InOrderName {
    type Target = str;

    fn deref(&self) -> &str {
        str::from_utf8(&self.0).expect("digits are text")
    }
}

/// Iterates over the parts of a canonical or relative path, from the top down.
pub(crate) fn parts(path: &str) -> impl Iterator<Item = &str> {
    let mut rest = path.trim_prefix('/');
    std::iter::from_fn(move || {
        // Parts are short, so a simple loop is faster than the search of the standard library. The same holds
        // for the functions below.
        let end = rest.bytes().position(|byte| byte == b'/').unwrap_or(rest.len());
        let part = &rest[..end];
        rest = rest.get(end + 1..).unwrap_or_default();
        if part.is_empty() { None } else { Some(part) }
    })
}

/// Iterates over the prefixes of the canonical `path`, each with its last part. For `/a/b`, it yields `("/a",
/// "a")` and `("/a/b", "b")`. The root is not included.
pub(crate) fn prefixes(path: &str) -> impl Iterator<Item = (&str, &str)> {
    let mut end = 0;
    parts(path).map(move |name| {
        end += "/".len() + name.len();
        (&path[..end], name)
    })
}

/// Returns the last part of the canonical `path`.
#[inline]
pub(crate) fn name(path: &str) -> &str {
    last_slash(path).map_or(path, |slash| &path[slash + 1..])
}

/// Returns the parent of the canonical `path`. `None` for the root.
pub(crate) fn parent(path: &str) -> Option<&str> {
    if path.len() == 1 {
        return None;
    }
    match last_slash(path)? {
        0 => Some("/"),
        slash => Some(&path[..slash]),
    }
}

/// Each write calls this several times, so it examines eight bytes at once.
#[inline]
fn last_slash(path: &str) -> Option<usize> {
    const SLASHES: u64 = u64::from_le_bytes([b'/'; 8]);
    const LOW_BITS: u64 = u64::from_le_bytes([0x7f; 8]);

    let mut rest = path.as_bytes();
    while let Some((before, word)) = rest.split_last_chunk() {
        // A slash becomes a zero byte, and only a zero byte gets its highest bit set.
        let word = u64::from_le_bytes(*word) ^ SLASHES;
        let slashes = !(((word & LOW_BITS) + LOW_BITS) | word | LOW_BITS);
        if let Some(bit) = slashes.checked_ilog2() {
            return Some(before.len() + bit as usize / 8);
        }
        rest = before;
    }
    rest.iter().rposition(|&byte| byte == b'/')
}

/// Returns `path` relative to `directory`, or `None` if it is not below it. For example, `/a/b/c` relative to
/// `/a` is `b/c`. Both arguments must be canonical.
pub(crate) fn below<'a>(path: &'a str, directory: &str) -> Option<&'a str> {
    if directory.len() == 1 {
        return if path.len() > 1 { Some(&path[1..]) } else { None };
    }
    path.strip_prefix(directory)?.strip_prefix('/')
}

/// Iterates over the values of `map` at `key`, above it and below it, without visiting the whole map.
pub(crate) fn nested_values<'a, V>(map: &'a BTreeMap<Key, V>, key: &'a Key) -> impl Iterator<Item = &'a V> {
    let above = std::iter::successors(parent(key), |path| parent(path)).filter_map(|path| map.get(path));

    // A sibling such as `/a.b` is sorted between `/a` and `/a/b`, whereas `/a1` comes after both.
    let is_near = move |other: &Key| {
        key.is_root()
            || other.strip_prefix(key.as_str()).is_some_and(|rest| rest.bytes().next() <= Some(b'/'))
    };
    let following = map.range::<Key, _>((Bound::Included(key), Bound::Unbounded));
    let within =
        following.take_while(move |(other, _)| is_near(other)).filter(|(other, _)| other.is_within(key));
    above.chain(within.map(|(_, value)| value))
}

/// Validates `text`, and returns it in canonical form: with a leading slash, and without a trailing one. The
/// result is borrowed unless the leading slash is missing, so that reads usually do not allocate.
pub(crate) fn canonical(text: &str) -> Result<Cow<'_, str>, KeyError> {
    if text.is_empty() {
        return Err(KeyError::Empty);
    }
    let path = text.trim_prefix('/');
    let trimmed = path.trim_suffix('/');
    if trimmed.is_empty() {
        return if path.is_empty() { Ok(Cow::Borrowed("/")) } else { Err(KeyError::EmptyPart) };
    }
    check_parts(trimmed)?;

    let has_leading_slash = path.len() != text.len();
    if has_leading_slash {
        return Ok(Cow::Borrowed(&text[..trimmed.len() + 1]));
    }
    Ok(Cow::Owned(format!("/{trimmed}")))
}

/// Validates the slash-separated parts of `path`, and their number, in a single pass.
fn check_parts(path: &str) -> Result<(), KeyError> {
    let bytes = path.as_bytes();
    let mut start = 0;
    let mut slashes = 0;
    for (at, &byte) in bytes.iter().enumerate() {
        match byte {
            // The fast path: letters and digits sort after both `/` and NUL, so one comparison is enough.
            b'0'.. => {}
            b'/' => {
                check_part(&bytes[start..at])?;
                start = at + 1;
                slashes += 1;
            }
            0 => return Err(KeyError::Nul),
            _ => {}
        }
    }
    if slashes >= KEY_PARTS_MAX {
        return Err(KeyError::TooDeep);
    }
    check_part(&bytes[start..])
}

/// Returns the text of a [`KeyText::Prefix`]. Such keys are rare, so this is a separate function. That keeps
/// [`Key::as_str`] small enough to be inlined into each comparison of keys.
#[cold]
#[inline(never)]
fn shared_prefix(whole: &SmolStr, len: usize) -> &str {
    &whole[..len]
}

/// Whether `name` can be one part of a key.
pub(crate) fn is_valid_name(name: &str) -> bool {
    check_part(name.as_bytes()).is_ok() && !name.bytes().any(|byte| byte == b'/' || byte == 0)
}

fn check_part(part: &[u8]) -> Result<(), KeyError> {
    match part {
        b"" => Err(KeyError::EmptyPart),
        b"." | b".." => Err(KeyError::DotPart),
        _ => Ok(()),
    }
}

impl Deref for Key {
    type Target = str;

    #[inline]
    fn deref(&self) -> &str {
        self.as_str()
    }
}

impl Borrow<str> for Key {
    #[inline]
    fn borrow(&self) -> &str {
        self.as_str()
    }
}

impl AsRef<str> for Key {
    #[inline]
    fn as_ref(&self) -> &str {
        self.as_str()
    }
}

impl PartialEq for Key {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        self.as_str() == other.as_str()
    }
}

impl Eq for Key {}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Key {
    fn cmp(&self, other: &Self) -> Ordering {
        self.as_str().cmp(other.as_str())
    }
}

impl Hash for Key {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_str().hash(state);
    }
}

impl PartialEq<str> for Key {
    fn eq(&self, other: &str) -> bool {
        self.as_str() == other
    }
}

impl PartialEq<&str> for Key {
    fn eq(&self, other: &&str) -> bool {
        self.as_str() == *other
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_str().fmt(f)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_str().fmt(f)
    }
}

impl std::str::FromStr for Key {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        Self::parse(text)
    }
}

impl Serialize for Key {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

/// Accepts only keys in canonical form. Keys are always written to disk and to peers in that form, so
/// anything else is invalid data.
impl<'de> Deserialize<'de> for Key {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Path;
        impl serde::de::Visitor<'_> for Path {
            type Value = Key;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a key in canonical form")
            }

            fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<Key, E> {
                match canonical(text) {
                    Ok(Cow::Borrowed(path)) if path.len() == text.len() => Ok(Key::copy_of(path)),
                    Ok(_) => Err(E::custom("key not in canonical form")),
                    Err(error) => Err(E::custom(format_args!("key {text:?} {error}"))),
                }
            }
        }
        deserializer.deserialize_str(Path).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::model::codec;

    #[test]
    fn the_last_slash_is_found_at_any_position_and_beside_any_character() {
        for filler in ["a", ".", "0", "\u{7f}", "\u{af}", "/"] {
            for before in 0..20 {
                for after in 0..20 {
                    for middle in ["/", ""] {
                        let path = [&filler.repeat(before), middle, &filler.repeat(after)].concat();
                        assert_eq!(last_slash(&path), path.rfind('/'), "{path}");
                    }
                }
            }
        }
    }

    #[test]
    fn a_name_in_order_has_twenty_digits() {
        for number in [0, 7, 10, 1_000_200, u64::MAX] {
            assert_eq!(*InOrderName::of(number), format!("{number:020}"));
        }
    }

    #[test]
    fn a_joined_key_of_any_length_equals_a_parsed_one() {
        for length in 1..JOINED_BYTES_MAX {
            let name = "ä".repeat(length);
            for dir in ["/", "/a/", "/ab/"] {
                assert_eq!(Key::parse(dir).unwrap().join(&name), Key::parse(&[dir, &name].concat()));
            }
        }
    }

    #[test]
    fn keys_are_parsed_like_in_etcd() {
        for (text, path) in [
            ("/", "/"),
            ("/a", "/a"),
            ("a", "/a"),
            ("a/", "/a"),
            ("/a/b/", "/a/b"),
            ("/...", "/..."),
            ("/..a/.b", "/..a/.b"),
            ("/ä ?#%", "/ä ?#%"),
        ] {
            assert_eq!(Key::parse(text).unwrap().as_str(), path, "{text:?}");
        }
    }

    #[test]
    fn invalid_keys_are_refused() {
        for (text, error) in [
            ("", KeyError::Empty),
            ("//", KeyError::EmptyPart),
            ("/a//b", KeyError::EmptyPart),
            ("a//", KeyError::EmptyPart),
            ("//a", KeyError::EmptyPart),
            (".", KeyError::DotPart),
            ("/a/../b", KeyError::DotPart),
            ("/a/.", KeyError::DotPart),
            ("/a\0b", KeyError::Nul),
        ] {
            assert_eq!(Key::parse(text), Err(error), "{text:?}");
        }
    }

    #[test]
    fn prefixes_are_ordered_from_the_top_down() {
        let of = |path| prefixes(path).collect::<Vec<_>>();
        assert_eq!(of("/"), []);
        assert_eq!(of("/a"), [("/a", "a")]);
        assert_eq!(of("/a/bc/d"), [("/a", "a"), ("/a/bc", "bc"), ("/a/bc/d", "d")]);
    }

    #[test]
    fn only_nested_keys_are_found_in_a_map() {
        let keys = ["/", "/a", "/a.b", "/a.b/c", "/a/b", "/a/b/c", "/a1", "/b"].map(Key::from_canonical);
        let map = BTreeMap::from_iter(keys.iter().map(|key| (key.clone(), key)));
        for key in &keys {
            let mut found = Vec::from_iter(nested_values(&map, key).copied());
            found.sort();
            assert_eq!(found, Vec::from_iter(keys.iter().filter(|other| other.is_nested_with(key))));
        }
    }

    #[test]
    fn depth_is_bounded() {
        assert!(Key::parse(&"/a".repeat(KEY_PARTS_MAX)).is_ok());
        assert_eq!(Key::parse(&"/a".repeat(KEY_PARTS_MAX + 1)), Err(KeyError::TooDeep));
    }

    #[test]
    fn a_parent_that_shares_memory_equals_a_parsed_key() {
        let deep = Key::parse(&"/äb".repeat(KEY_PARTS_MAX)).unwrap();
        let keys: Vec<_> = std::iter::successors(Some(deep), Key::parent).collect();
        let all: std::collections::HashSet<_> = keys.iter().cloned().collect();
        for (depth, key) in keys.iter().rev().enumerate().skip(1).step_by(37) {
            let parsed = Key::parse(&"/äb".repeat(depth)).unwrap();
            assert!(*key == parsed && key.cmp(&parsed).is_eq() && all.contains(parsed.as_str()), "{depth}");
        }
    }

    /// The size matters because every node of the tree contains a key.
    #[test]
    #[cfg(target_pointer_width = "64")]
    fn a_key_takes_three_words() {
        assert_eq!(size_of::<Key>(), 24);
    }

    #[test]
    fn a_canonical_text_is_borrowed() {
        assert!(matches!(canonical("/a/b"), Ok(Cow::Borrowed("/a/b"))));
        assert!(matches!(canonical("/a/b/"), Ok(Cow::Borrowed("/a/b"))));
        assert!(matches!(canonical("a/b"), Ok(Cow::Owned(_))));
    }

    #[test]
    fn only_canonical_bytes_decode() {
        assert_eq!(codec::decode::<Key>(&codec::encode(&"/a/b")).unwrap(), "/a/b");
        for text in ["", "a", "/a/", "//", "/a/..", "/a\0"] {
            assert!(codec::decode::<Key>(&codec::encode(&text)).is_err(), "{text:?}");
        }
    }
}
