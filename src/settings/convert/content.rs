//! [`Content`]: a value in the form of files and directories.

use std::collections::{BTreeMap, BTreeSet};

use super::de::DEPTH_MAX;
use crate::base::model::ids::Index;
use crate::base::model::key::{self, Key};
use crate::base::node::Node;
use crate::error::Error;
use crate::settings::live::directory;
use crate::state::tree::Value;

/// Content of a directory by name.
pub(crate) type Children = BTreeMap<String, Content>;

/// Content of a node. It keeps what the store would lose, so that two values of a type can be compared.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Content {
    /// `None`, which has no node, with the number of `Some` around it.
    Missing(usize),
    Value(Leaf),
    Directory(Children),
    List(Vec<Self>),
    /// Stored directory that is deeper than any type reads. It stays as it is, and does not fill the stack.
    TooDeep,
}

/// Content of a file.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Leaf {
    pub(crate) bytes: Vec<u8>,
    /// Name of the type, which tells the number 80 from the text `80`. Empty if it is not known.
    pub(crate) kind: &'static str,
    /// Whether the value is in a [`Secret`](crate::settings::Secret).
    pub(crate) is_secret: bool,
}

impl Content {
    /// Returns a value whose type is not known.
    pub(crate) fn untyped(bytes: impl Into<Vec<u8>>) -> Self {
        Self::Value(Leaf { bytes: bytes.into(), kind: "", is_secret: false })
    }

    /// Returns the content of `node`, without hidden keys.
    pub(crate) fn of(node: &Node) -> Self {
        Self::at_depth(node, 0)
    }

    fn at_depth(node: &Node, depth: usize) -> Self {
        let entry = |child: &Node| (child.name().to_owned(), Self::at_depth(child, depth + 1));
        match node.is_dir() {
            false => Self::untyped(node.value()),
            true if depth > DEPTH_MAX => Self::TooDeep,
            true => Self::Directory(node.children().map(entry).collect()),
        }
    }

    /// Returns a directory whose children have the names of a list.
    pub(crate) fn numbered(items: impl IntoIterator<Item = Self>) -> Self {
        Self::Directory(items.into_iter().enumerate().map(|(n, item)| (n.to_string(), item)).collect())
    }

    /// Returns the node `dir` with this content.
    pub(crate) fn to_node(&self, dir: &Key) -> Node {
        let (mut entries, mut open) = (Vec::new(), vec![(dir.clone(), self)]);
        while let Some((key, content)) = open.pop() {
            let children = content.children().into_iter().flatten();
            open.extend(children.filter_map(|(name, child)| Some((key.join(&name).ok()?, child))));
            match content {
                Self::Missing(_) => return directory::empty(dir),
                Self::Value(leaf) => entries.push((key, Some(Value::new(&*leaf.bytes)))),
                Self::Directory(_) | Self::List(_) | Self::TooDeep => entries.push((key, None)),
            }
        }
        directory::build(dir, entries, Index::default())
    }

    /// Returns the content if it has a node.
    pub(crate) fn existing(&self) -> Option<&Self> {
        (!matches!(self, Self::Missing(_))).then_some(self)
    }

    /// Whether there is a node at `path`.
    pub(crate) fn contains(&self, path: &str) -> bool {
        let found = key::parts(path).try_fold(self, |content, name| match content {
            Self::Directory(children) => children.get(name),
            Self::List(items) => items.get(name.parse::<usize>().ok()?),
            Self::Missing(_) | Self::Value(_) | Self::TooDeep => None,
        });
        found.and_then(Self::existing).is_some()
    }

    pub(crate) fn as_directory(&self) -> Option<&Children> {
        if let Self::Directory(children) = self { Some(children) } else { None }
    }

    /// Returns the children of a directory or list that have a node, by name. `None` for other content.
    pub(crate) fn children(&self) -> Option<BTreeMap<String, &Self>> {
        match self {
            Self::Missing(_) | Self::Value(_) | Self::TooDeep => None,
            Self::Directory(children) => Some(
                children.iter().filter_map(|(name, child)| Some((name.clone(), child.existing()?))).collect(),
            ),
            Self::List(items) => {
                Some(items.iter().enumerate().map(|(n, item)| (n.to_string(), item)).collect())
            }
        }
    }

    /// Returns the content at all depths, with this one. Each has its path from here.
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
                Self::Missing(_) | Self::Value(_) | Self::TooDeep => {}
            }
            Some((path, content))
        })
    }

    /// Returns the values at all depths, with their paths.
    pub(crate) fn leaves(&self) -> impl Iterator<Item = (String, &Leaf)> {
        self.parts()
            .filter_map(|(path, part)| if let Self::Value(leaf) = part { Some((path, leaf)) } else { None })
    }

    /// Returns the path of the first difference from `other`, which is empty for the top. Lists with the same items
    /// in another order have none: sets are lists, too, and choose their own order.
    pub(crate) fn difference(&self, other: &Self) -> Option<String> {
        match (self, other) {
            (Self::Directory(left), Self::Directory(right)) => {
                let names: BTreeSet<_> = left.keys().chain(right.keys()).collect();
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
                    pairs.find_map(|(n, (left, right))| Some(format!("/{n}{}", left.difference(right)?)));
                first.filter(|_| !is_permutation(left, right))
            }
            _ => (self != other).then(String::new),
        }
    }
}

fn is_permutation(left: &[Content], right: &[Content]) -> bool {
    let mut unmatched: Vec<_> = right.iter().rev().collect();
    left.iter().all(|item| {
        let equal = unmatched.iter().rposition(|other| item.difference(other).is_none());
        equal.map(|at| unmatched.remove(at)).is_some()
    })
}

/// Returns the key at `path` below `key`: a name, or a path from [`Content`].
pub(crate) fn below(key: &Key, path: &str) -> Result<Key, Error> {
    if path.is_empty() {
        return Ok(key.clone());
    }
    let path = path.trim_start_matches('/');
    key.join(path).map_err(|reason| Error::InvalidKey { text: format!("{key}/{path}"), reason })
}
