//! The parts of the tree that a mirror has.

use serde::{Deserialize, Serialize};

use crate::base::model::event::Change;
use crate::base::model::key::{self, Key};
use crate::base::node::Node;
use crate::error::Error;
use crate::state::tree::{self, Operation, Transaction};

/// Maximum number of prefixes of a mirror. Each costs a watch on its member.
pub const PREFIXES_MAX: usize = 64;

/// Directory of the store's own data, such as the hashes of passwords. It is never mirrored.
const OWN_DIRECTORY: &str = "/_spinney";

/// Keys that are mirrored with everything below them. They are sorted, and none is below another.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<Key>")]
pub struct Prefixes(Vec<Key>);

impl Prefixes {
    /// Returns the prefixes of the whole tree.
    #[must_use]
    pub fn all() -> Self {
        Self(vec![Key::root()])
    }

    /// Returns the keys.
    #[must_use]
    pub fn keys(&self) -> &[Key] {
        &self.0
    }

    /// Whether the canonical `path` is mirrored. A directory above a prefix is not.
    #[must_use]
    pub fn contains(&self, path: &str) -> bool {
        !is_within(path, OWN_DIRECTORY) && self.0.iter().any(|prefix| is_within(path, prefix))
    }

    /// Checks that the canonical `path` is mirrored.
    ///
    /// # Errors
    ///
    /// [`Error::NotMirrored`].
    pub fn check(&self, path: &str) -> Result<(), Error> {
        if self.contains(path) { Ok(()) } else { Err(Error::NotMirrored { key: Key::from_canonical(path) }) }
    }

    /// Whether a mirror gets `change`: it is no renewal, and is at a mirrored key or removes a directory above one.
    #[must_use]
    pub fn matches(&self, change: &Change) -> bool {
        let removes_directory = change.action.is_removal() && change.node.is_dir();
        !change.refresh && (self.contains(change.key()) || (removes_directory && self.is_above(change.key())))
    }

    /// Removes the conditions and operations that neither read nor change a mirrored key. A deletion above a prefix
    /// stays.
    pub fn retain_in(&self, transaction: &mut Transaction) {
        transaction.checks.retain(|check| self.contains(&check.key));
        transaction.operations.retain(|operation| match operation {
            Operation::Put(put) => self.contains(&put.key),
            Operation::Delete(delete) => self.contains(&delete.key) || self.is_above(&delete.key),
            Operation::CreateInOrder(create) => self.contains(&create.directory),
        });
    }

    fn is_above(&self, key: &Key) -> bool {
        self.0.iter().any(|prefix| prefix.is_below(key))
    }

    /// Returns a root with the mirrored nodes below `root`. The directories above them have no other content.
    #[must_use]
    pub fn select(&self, root: &Node) -> Node {
        isolate(self.0.iter().filter_map(|prefix| root.descendant(prefix)))
    }
}

/// Returns a root with `nodes`, but without the store's own data.
pub(super) fn isolate<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> Node {
    tree::graft(nodes, OWN_DIRECTORY)
}

/// The error completes a sentence about the setting `mirror`.
impl TryFrom<Vec<Key>> for Prefixes {
    type Error = String;

    fn try_from(mut keys: Vec<Key>) -> Result<Self, String> {
        if keys.len() > PREFIXES_MAX {
            let count = keys.len();
            return Err(format!(
                "has {count} prefixes, more than {PREFIXES_MAX}: mirror a directory above them"
            ));
        }
        if let Some(key) = keys.iter().find(|key| is_within(key, OWN_DIRECTORY)) {
            return Err(format!("names {key}, but {OWN_DIRECTORY} is reserved and cannot be mirrored"));
        }
        keys.sort();
        keys.dedup();
        let is_topmost = |key: &&Key| !keys.iter().any(|other| key.is_below(other));
        Ok(Self(keys.iter().filter(is_topmost).cloned().collect()))
    }
}

fn is_within(path: &str, directory: &str) -> bool {
    path == directory || key::below(path, directory).is_some()
}
