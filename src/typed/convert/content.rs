//! [`Content`]: a value in the form of files and directories.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::BuildHasher as _;

use super::de::DEPTH_MAX;
use super::source::is_variable_for;
use crate::base::model::ids::Index;
use crate::base::model::key::{self, Key};
use crate::base::node::{self, Node};
use crate::error::Error;
use crate::typed::directory;

/// The index of each node that is built from a [`Content`]. Index 0 would mark a directory as missing.
pub(crate) const BUILT_INDEX: Index = Index::new(1);

/// The children of a directory, indexed by name.
pub(crate) type Children = BTreeMap<String, Content>;

/// A Rust value or a stored node, represented as a tree of files and directories.
///
/// It also keeps details that the store cannot represent, such as the type of each value, so that two
/// serialized Rust values can be compared exactly.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) enum Content {
    /// A `None`, which is stored by leaving the key out. The number counts the enclosing `Some`s: 0 is
    /// `None`, and 1 is `Some(None)`.
    Missing(usize),
    /// A `null` in a settings file. It sets no value, but can remove the value of a lower layer.
    Null,
    Value(Leaf),
    Directory(Children),
    List(Vec<Self>),
    /// A placeholder for a stored directory that is nested too deeply to be deserialized. Its children are
    /// not loaded, to avoid a stack overflow, and writes leave it untouched.
    TooDeep,
}

/// A single value of the settings, such as a number or string, in the form in which one key stores it.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Leaf {
    pub(crate) bytes: Vec<u8>,
    pub(crate) kind: LeafKind,
    /// Whether the value is in a [`Secret`](crate::settings::Secret).
    pub(crate) is_secret: bool,
}

impl Leaf {
    /// Returns false if the value is known to be a number, a bool or the like.
    pub(crate) fn may_be_text(&self) -> bool {
        matches!(self.kind, LeafKind::Unknown | LeafKind::Text | LeafKind::Variant)
    }
}

/// The type that a [`Leaf`] was serialized from, which distinguishes the number 80 from the string `"80"`.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum LeafKind {
    /// The value has no Rust type, for example because it was read from the store.
    Unknown,
    Text,
    /// The name of a unit variant.
    Variant,
    Char,
    Bytes,
    Unit,
    Duration,
    Bool,
    I8,
    I16,
    I32,
    I64,
    I128,
    U8,
    U16,
    U32,
    U64,
    U128,
    F32,
    F64,
}

impl Content {
    /// Wraps `bytes` as a single value without a Rust type, such as one that was read from the store.
    pub(crate) fn untyped(bytes: impl Into<Vec<u8>>) -> Self {
        Self::Value(Leaf { bytes: bytes.into(), kind: LeafKind::Unknown, is_secret: false })
    }

    /// Copies `node` and its descendants, except hidden keys, whose names start with `_`. Directories nested
    /// deeper than [`DEPTH_MAX`] become [`Content::TooDeep`].
    pub(crate) fn of(node: &Node) -> Self {
        Self::at_depth(node, 0)
    }

    fn at_depth(node: &Node, depth: usize) -> Self {
        let entry = |child: &Node| (child.name().to_owned(), Self::at_depth(child, depth + 1));
        match node.is_dir() {
            false => Self::untyped(node.value()),
            true if depth > DEPTH_MAX => Self::TooDeep,
            true => Self::directory(node.children().map(entry)),
        }
    }

    pub(crate) fn directory(children: impl IntoIterator<Item = (String, Self)>) -> Self {
        // `collect` would compile a sort for each caller.
        let mut directory = Children::new();
        directory.extend(children);
        Self::Directory(directory)
    }

    /// Returns a directory that stores `items` under the names `0`, `1`, `2` and so on.
    pub(crate) fn numbered(items: impl IntoIterator<Item = Self>) -> Self {
        Self::directory(items.into_iter().enumerate().map(|(n, item)| (n.to_string(), item)))
    }

    /// Builds an in-memory node with the key `dir` and this content. Children whose names do not form a valid
    /// key are left out.
    pub(crate) fn to_node(&self, dir: &Key) -> Node {
        let node = |name: &str, child: &Self| Some(child.existing()?.to_node(&dir.join(name).ok()?));
        match self {
            Self::Missing(_) | Self::Null => directory::empty(dir),
            // The root is always a directory.
            Self::Value(_) if dir.is_root() => directory::empty(dir),
            Self::Value(leaf) => {
                Node::file(dir.clone(), BUILT_INDEX, BUILT_INDEX, None, leaf.bytes[..].into())
            }
            Self::Directory(children) => {
                directory_node(dir, children.iter().filter_map(|(name, child)| node(name, child)))
            }
            Self::List(items) => directory_node(
                dir,
                items.iter().enumerate().filter_map(|(n, item)| node(&n.to_string(), item)),
            ),
            Self::TooDeep => directory_node(dir, std::iter::empty()),
        }
    }

    /// Returns `None` for [`Content::Missing`] and [`Content::Null`], and the content itself otherwise.
    pub(crate) fn existing(&self) -> Option<&Self> {
        match self {
            Self::Missing(_) | Self::Null => None,
            _ => Some(self),
        }
    }

    /// Whether there is a node at `path`.
    pub(crate) fn contains(&self, path: &str) -> bool {
        self.at(path).is_some()
    }

    /// Returns the node at `path`, if there is one.
    pub(crate) fn at(&self, path: &str) -> Option<&Self> {
        key::parts(path).try_fold(self, Self::child)?.existing()
    }

    /// Returns the place at `path`, even if it holds no node.
    pub(crate) fn at_mut(&mut self, path: &str) -> Option<&mut Self> {
        key::parts(path).try_fold(self, |content, name| match content {
            Self::Directory(children) => children.get_mut(name),
            Self::List(items) => items.get_mut(name.parse::<usize>().ok()?),
            _ => None,
        })
    }

    /// Returns the child or item with this `name`, if there is one.
    pub(crate) fn child(&self, name: &str) -> Option<&Self> {
        match self {
            Self::Directory(children) => children.get(name)?.existing(),
            Self::List(items) => items.get(name.parse::<usize>().ok()?)?.existing(),
            Self::Missing(_) | Self::Null | Self::Value(_) | Self::TooDeep => None,
        }
    }

    /// Whether the directory `other` has a field, at any depth, that this directory lacks. The names here may
    /// be spelt as in a variable.
    pub(crate) fn lacks_field_of(&self, other: &Self) -> bool {
        let (Self::Directory(own), Self::Directory(other)) = (self, other) else { return false };
        other.iter().filter(|(_, field)| field.existing().is_some()).any(|(name, field)| {
            let spelt_differently = || Some(own.iter().find(|(own, _)| is_variable_for(own, name))?.1);
            own.get(name).or_else(spelt_differently).is_none_or(|own| own.lacks_field_of(field))
        })
    }

    /// Whether there is a [`Content::Null`] at any depth.
    #[cfg(feature = "settings-file")]
    pub(crate) fn has_null(&self) -> bool {
        match self {
            Self::Null => true,
            Self::Directory(children) => children.values().any(Self::has_null),
            Self::List(items) => items.iter().any(Self::has_null),
            Self::Missing(_) | Self::Value(_) | Self::TooDeep => false,
        }
    }

    /// Replaces the node at `path`, and creates the directories above it. Does nothing if a value or a list
    /// is in the way.
    pub(crate) fn put(&mut self, path: &str, value: Self) {
        let mut place = self;
        for name in key::parts(path) {
            if place.existing().is_none() {
                *place = Self::Directory(Children::new());
            }
            let Self::Directory(children) = place else { return };
            place = children.entry(name.to_owned()).or_insert(Self::Missing(0));
        }
        *place = value;
    }

    pub(crate) fn as_directory(&self) -> Option<&Children> {
        if let Self::Directory(children) = self { Some(children) } else { None }
    }

    /// Returns the children of a directory or list by name, leaving out a directory's missing values. List
    /// items are named by their position. Returns `None` if this is neither a directory nor a list.
    pub(crate) fn children(&self) -> Option<BTreeMap<String, &Self>> {
        let mut found = BTreeMap::new();
        match self {
            Self::Missing(_) | Self::Null | Self::Value(_) | Self::TooDeep => return None,
            Self::Directory(children) => found
                .extend(children.iter().filter_map(|(name, child)| Some((name.clone(), child.existing()?)))),
            Self::List(items) => {
                found.extend(items.iter().enumerate().map(|(n, item)| (n.to_string(), item)))
            }
        }
        Some(found)
    }

    /// Iterates over this content and all its descendants, each with its relative path, such as
    /// `/limits/rate`. The path of this content itself is empty.
    pub(crate) fn parts(&self) -> impl Iterator<Item = (String, &Self)> {
        let mut open = vec![(String::new(), self)];
        std::iter::from_fn(move || {
            let (path, content) = open.pop()?;
            let below = |name: &dyn std::fmt::Display| format!("{path}/{name}");
            match content {
                Self::Directory(children) => {
                    open.extend(children.iter().map(|(name, child)| (below(name), child)))
                }
                Self::List(items) => open.extend(items.iter().enumerate().map(|(n, item)| (below(&n), item))),
                Self::Missing(_) | Self::Null | Self::Value(_) | Self::TooDeep => {}
            }
            Some((path, content))
        })
    }

    /// Iterates over all files in this content, at any depth, each with its relative path.
    pub(crate) fn leaves(&self) -> impl Iterator<Item = (String, &Leaf)> {
        self.parts()
            .filter_map(|(path, part)| if let Self::Value(leaf) = part { Some((path, leaf)) } else { None })
    }

    /// Returns the relative path of the first difference from `other`, or `None` if there is no difference.
    /// An empty path means that they differ at the top level.
    ///
    /// The order of list items is ignored, because sets are also serialized as lists, and choose their own
    /// order.
    pub(crate) fn difference(&self, other: &Self) -> Option<String> {
        match (self, other) {
            _ if self == other => None,
            (Self::Directory(left), Self::Directory(right)) => {
                let names: BTreeSet<_> = left.keys().chain(right.keys()).map(String::as_str).collect();
                names.into_iter().find_map(|name| {
                    let below = match (left.get(name), right.get(name)) {
                        (Some(left), Some(right)) => left.difference(right)?,
                        _ => String::new(),
                    };
                    Some(format!("/{name}{below}"))
                })
            }
            (Self::List(left), Self::List(right)) if left.len() == right.len() => {
                let mut pairs = left.iter().zip(right).enumerate();
                let first =
                    pairs.find_map(|(n, (left, right))| Some(format!("/{n}{}", left.difference(right)?)))?;
                if is_permutation(left, right) { None } else { Some(first) }
            }
            _ => Some(String::new()),
        }
    }
}

/// Builds an in-memory directory with these `children`.
pub(crate) fn directory_node(key: &Key, children: impl Iterator<Item = Node>) -> Node {
    let mut nodes = Vec::with_capacity(children.size_hint().1.unwrap_or_default());
    nodes.extend(children);
    let mut entries = node::Children::default();
    if nodes.is_sorted_by(|left, right| left.name() < right.name()) {
        entries = node::Children::from_sorted(nodes.into_iter());
    } else {
        nodes.into_iter().for_each(|child| drop(entries.insert(child)));
    }
    let mut directory = Node::directory(key.clone(), BUILT_INDEX, BUILT_INDEX, None);
    directory.make_mut().content = node::Content::Directory(entries);
    directory
}

/// Returns true if two lists of equal length contain the same items, in any order.
fn is_permutation(left: &[Content], right: &[Content]) -> bool {
    let mut unmatched = foldhash::HashMap::<u64, Vec<&Content>>::default();
    for item in right {
        unmatched.entry(unordered_hash(item)).or_default().push(item);
    }
    for item in left {
        let candidates = unmatched.entry(unordered_hash(item)).or_default();
        let Some(at) = candidates.iter().position(|other| item.difference(other).is_none()) else {
            return false;
        };
        candidates.swap_remove(at);
    }
    true
}

/// Hashes the values in `content`, whatever their order is.
pub(crate) fn unordered_hash(content: &Content) -> u64 {
    match content {
        Content::Value(leaf) => foldhash::fast::FixedState::default().hash_one(&leaf.bytes),
        Content::Directory(children) => children.values().map(unordered_hash).fold(0, u64::wrapping_add),
        Content::List(items) => items.iter().map(unordered_hash).fold(0, u64::wrapping_add),
        Content::Missing(_) | Content::Null | Content::TooDeep => 0,
    }
}

/// Appends `path` to `key`. The path is a single name, or a relative path as returned by [`Content::parts`].
/// An empty path returns `key` itself.
pub(crate) fn below(key: &Key, path: &str) -> Result<Key, Error> {
    if path.is_empty() {
        return Ok(key.clone());
    }
    let path = path.trim_start_matches('/');
    key.join(path).map_err(|reason| Error::InvalidKey { text: format!("{key}/{path}"), reason })
}
