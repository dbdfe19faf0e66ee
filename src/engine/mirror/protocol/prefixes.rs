//! [`Prefixes`]: the parts of the tree that a mirror copies.

use serde::{Deserialize, Serialize};

use crate::base::model::event::Change;
use crate::base::model::key::{self, Key};
use crate::base::node::Node;
use crate::error::Error;
use crate::state::tree::{self, Operation, Transaction};

/// Maximum number of prefixes that one mirror can copy. The member has to run a watch for each prefix.
pub const PREFIXES_MAX: usize = 64;

/// Directory of the store's own data, such as password hashes. It is never mirrored.
const OWN_DIRECTORY: &str = "/_spinney";

/// The keys that a mirror copies, each with everything below it. They are sorted, and none is below another.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<Key>")]
pub struct Prefixes(Vec<Key>);

impl Prefixes {
    /// Returns a single prefix, the root, which mirrors the whole tree.
    #[must_use]
    pub fn all() -> Self {
        Self(vec![Key::root()])
    }

    /// Returns the keys.
    #[must_use]
    pub fn keys(&self) -> &[Key] {
        &self.0
    }

    /// Returns true if `path` is mirrored, which means that it is at or below a prefix and outside
    /// `/_spinney`. The path must be in canonical form.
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

    /// Returns true if `change` must be sent to the mirror, because it affects a mirrored key or removes a
    /// directory that contains a prefix. Of the renewals of a key, only the first is sent.
    #[must_use]
    pub fn matches(&self, change: &Change) -> bool {
        let removes_directory = change.action.is_removal() && change.node.is_dir();
        change.reaches_mirrors()
            && (self.contains(change.key()) || (removes_directory && self.is_above(change.key())))
    }

    /// Removes the conditions and operations of `transaction` that neither read nor change a mirrored key.
    /// Deleting a directory that contains a prefix does change mirrored keys, so that operation is kept.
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

    /// Returns a copy of the tree `root` that contains only the mirrored nodes and the directories that lead
    /// to them.
    #[must_use]
    pub fn select(&self, root: &Node) -> Node {
        isolate(self.0.iter().filter_map(|prefix| root.descendant(prefix)))
    }
}

/// Builds a tree that contains only `nodes` and their parent directories, and returns its root. The store's
/// internal directory `/_spinney` is left out.
pub(super) fn isolate<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> Node {
    tree::graft(nodes, OWN_DIRECTORY)
}

/// Validates and normalizes a list of prefixes. The error text is worded to continue a message that begins
/// with the option's name, as in "`mirror` has 70 prefixes".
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

        // Drop the keys that another prefix already covers.
        keys.sort();
        keys.dedup();
        let is_topmost = |key: &&Key| !keys.iter().any(|other| key.is_below(other));
        Ok(Self(keys.iter().filter(is_topmost).cloned().collect()))
    }
}

fn is_within(path: &str, directory: &str) -> bool {
    path == directory || key::below(path, directory).is_some()
}
