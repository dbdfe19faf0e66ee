//! Puts and deletes v3 keys.
//!
//! v3 allows both `/a` and `/a/b` to exist, but a node is either a file or a directory. A put may therefore
//! have to move a file into a new directory, and a delete moves it back when the directory is no longer
//! needed:
//!
//! ```text
//!   /a = 1    ── put /a/b ──►    /a/_%value = 1    ── delete /a/b ──►    /a = 1
//!                                /a/b
//! ```
//! A file that moves keeps its value, TTL and v3 metadata, so v3 clients notice nothing. Users of the Rust
//! API and the v2 API see a deletion and a creation.

use super::KeyRange;
use super::mapping::{self, OWN_VALUE, RELATIVE};
use super::{Error, Put, Revision, V3Metadata, get, key_of, lease, path_of};
use crate::base::model::event::Action;
use crate::base::model::key::{self, Key};
use crate::base::node::NodeMetadata;
use crate::base::node::{Children, Node};
use crate::state::tree::nodes::{LookupError, find};
use crate::state::tree::{Effect, Facts, Tree, facts};

/// Checks that `put` can run on the tree below `root`. All puts of a transaction can be checked up front,
/// because no v3 write creates a node that would block another.
pub(super) fn check_put(root: &Node, put: &Put) -> Result<(), Error> {
    mapping::check_key(&put.key)?;
    if (put.value.is_none() || put.lease.is_none()) && get(root, &put.key).is_none() {
        return Err(Error::KeyNotFound);
    }
    if put.lease.is_some_and(|id| id != 0 && lease(root, id).is_none()) {
        return Err(Error::LeaseNotFound);
    }

    // A key without a leading slash needs `/~` to be a directory. A file there cannot be moved out of the
    // way, because it does not store a v3 key.
    if !put.key.starts_with(b"/")
        && let Some(top) = root.child(RELATIVE)
        && !top.is_dir()
    {
        return Err(Error::Obstructed { key: top.key().clone() });
    }

    // If a directory occupies the key's path, the value goes into its child `_%value`, which must not be a
    // directory.
    if let Some(node) = mapping::node_of(root, &put.key)
        && let Some(own_value) = node.child(OWN_VALUE)
        && own_value.is_dir()
    {
        return Err(Error::Obstructed { key: own_value.key().clone() });
    }
    Ok(())
}

impl Tree {
    /// Runs a put that [`check_put`] has accepted. Returns the file that stored the key before, or `None` if
    /// the key is new.
    pub(super) fn put_key(
        &mut self,
        put: Put,
        revision: Revision,
        effects: &mut Vec<Effect>,
    ) -> Option<Node> {
        let (path, previous) = self.make_way(path_of(&put.key).expect("the key is checked"), effects);

        // If the put leaves out the value or the lease, it is kept from the previous file.
        let kept = previous.as_ref();
        let value = match put.value {
            Some(value) => value.0,
            None => kept.map(Node::value).unwrap_or_default().into(),
        };
        let deadline = if put.lease.is_none() { kept.and_then(Node::deadline) } else { None };
        let metadata = kept.map_or(V3Metadata::MISSING, Node::v3_metadata);
        let metadata = metadata.after_put(revision, put.lease.unwrap_or(metadata.lease));

        let index = self.take_index();
        let facts = facts::of_new_node(Facts::UNRECORDED, kept);
        let file =
            Node::file_with(path, index, index, value, NodeMetadata::new(deadline, Some(metadata), facts));
        match previous {
            Some(_) => self.nodes.replace(file.clone()),
            None => self.insert_with_implicit_dirs(file.clone()),
        }
        effects.push(Effect { revision, ..self.effect(Action::Set, file, previous.clone(), false) });
        self.set_revision(revision);
        previous
    }

    /// Prepares to write the v3 key that maps to `path`. Returns the path at which to write the file, and the
    /// file that is currently there. If an ancestor of `path` is a file, such as `/a` for `/a/b`, it is first
    /// moved to `/a/_%value`.
    fn make_way(&mut self, path: Key, effects: &mut Vec<Effect>) -> (Key, Option<Node>) {
        match self.file(&path).map_or_else(|| find(self.root(), &path), Ok) {
            Ok(directory) if directory.is_dir() => (own_value_of(&path), directory.child(OWN_VALUE).cloned()),
            Ok(file) => (file.key().clone(), Some(file.clone())),
            Err(LookupError::Missing(_)) => (path, None),
            Err(LookupError::File(above)) => {
                let file = self.root().descendant(&above).expect("the lookup has ended there").clone();
                effects.push(self.remove(&file, Action::Delete));
                self.recreate(&file, own_value_of(&above), effects);
                (path, None)
            }
        }
    }

    /// Completes the move of `file` by creating a copy at `path`. The caller has already removed the
    /// original.
    fn recreate(&mut self, file: &Node, path: Key, effects: &mut Vec<Effect>) {
        let index = self.take_index();
        let metadata = NodeMetadata::new(file.deadline(), file.stored_v3_metadata(), file.facts());
        let moved = Node::file_with(path, index, index, file.value().into(), metadata);
        self.insert_with_implicit_dirs(moved.clone());
        effects.push(self.effect(Action::Create, moved, None, false));
    }

    /// Inserts `file`. Missing parent directories are created and marked as implicit, so that they can be
    /// removed with their last key.
    fn insert_with_implicit_dirs(&mut self, file: Node) {
        let index = file.modified();
        self.nodes.insert_with(file, |key| Node::directory(key, index, index, None).into_implicit_dir());
    }

    /// Deletes `files`, and the directories that v3 puts created for them and that are no longer needed.
    ///
    /// The files must be sorted by their v3 keys. Removing a directory can move another file, but only one
    /// with a smaller key, so each file is still at its path when it is deleted.
    pub(super) fn delete_keys(
        &mut self,
        files: &[Node],
        range: Option<&KeyRange>,
        action: Action,
        revision: Revision,
        effects: &mut Vec<Effect>,
    ) {
        for file in files {
            effects.push(Effect { revision, ..self.remove(file, action) });
            self.remove_unused_dirs(file.key(), action, effects);
        }
        if self.is_pruning() {
            effects.extend(files.iter().filter_map(|file| self.prune_after_v3(file.key(), range, action)));
        }
        if !files.is_empty() {
            self.set_revision(revision);
        }
    }

    /// After the file at `path` was deleted, removes the parent directories that v3 puts created and that are
    /// no longer needed, in one change. A directory that contains only its `_%value` file is replaced by that
    /// file.
    fn remove_unused_dirs(&mut self, path: &str, action: Action, effects: &mut Vec<Effect>) {
        let mut names = key::parts(key::parent(path).unwrap_or_default());
        let above: Vec<_> =
            std::iter::successors(Some(self.root()), |node| node.child(names.next()?)).collect();

        // Walk upwards to find the topmost directory that can be removed.
        let mut topmost = None;
        let mut own_value = None;
        for directory in above.into_iter().rev() {
            if !directory.is_implicit_dir() || directory.deadline().is_some() {
                break;
            }
            // Do not count the subdirectory that has already been chosen for removal.
            let remaining = directory.entries().map_or(0, Children::len) - usize::from(topmost.is_some());
            if remaining == 1 {
                own_value = mapping::file_of(directory).filter(|file| key_of(file.key()).is_some()).cloned();
            }
            if remaining == 0 || own_value.is_some() {
                topmost = Some(directory);
            }
            if remaining > 0 {
                break;
            }
        }

        let Some(directory) = topmost.cloned() else { return };
        effects.push(self.remove(&directory, if own_value.is_some() { Action::Delete } else { action }));
        if let Some(file) = own_value {
            self.recreate(&file, directory.key().clone(), effects);
        }
    }
}

fn own_value_of(directory: &Key) -> Key {
    Key::from_canonical(&format!("{directory}/{OWN_VALUE}"))
}
