//! Puts and deletions of keys, with the moves of files and the cleaning up that a flat keyspace needs in a tree.
//!
//! ```text
//!   /a = 1    ── put /a/b ──►    /a/_%value = 1    ── delete /a/b ──►    /a = 1
//!                                /a/b
//! ```
//! A file that moves keeps its value, TTL and stamp. The library and v2 see a deletion and a creation.

use super::mapping::{self, OWN_VALUE, RELATIVE};
use super::{Error, Put, Revision, Stamp, get, key_of, lease, path_of};
use crate::base::model::event::Action;
use crate::base::model::key::{self, Key};
use crate::base::node::{Children, Node};
use crate::state::tree::nodes::{LookupError, find};
use crate::state::tree::{Effect, Tree};

/// Checks that `put` can run. No other write of v3 can add an obstacle, so this holds for a whole transaction.
pub(super) fn check_put(root: &Node, put: &Put) -> Result<(), Error> {
    mapping::check_key(&put.key)?;
    if (put.value.is_none() || put.lease.is_none()) && get(root, &put.key).is_none() {
        return Err(Error::KeyNotFound);
    }
    if put.lease.is_some_and(|id| id != 0 && lease(root, id).is_none()) {
        return Err(Error::LeaseNotFound);
    }
    // The file `/~` has no key, so it cannot move.
    let top = root.child(RELATIVE).filter(|top| !top.is_dir() && !put.key.starts_with(b"/"));
    let own_value = || mapping::node_of(root, &put.key)?.child(OWN_VALUE).filter(|own| own.is_dir());
    top.or_else(own_value).map_or(Ok(()), |node| Err(Error::Obstructed { key: node.key().clone() }))
}

impl Tree {
    /// Runs a put that [`check_put`] has accepted. Returns the previous file of the key.
    pub(super) fn put_key(
        &mut self,
        put: Put,
        revision: Revision,
        effects: &mut Vec<Effect>,
    ) -> Option<Node> {
        let (path, previous) = self.make_way(path_of(&put.key).expect("the key is checked"), effects);
        let kept = previous.as_ref();
        let value = put.value.map_or_else(|| kept.map_or(&[][..], Node::value).into(), |value| value.0);
        let deadline = kept.filter(|_| put.lease.is_none()).and_then(Node::deadline);
        let stamp = kept.map_or(Stamp::MISSING, Node::stamp);
        let stamp = stamp.after_put(revision, put.lease.unwrap_or(stamp.lease));
        let index = self.take_index();
        let file = Node::stamped_file(path, index, index, deadline, value, Some(Box::new(stamp)));
        match previous {
            Some(_) => self.nodes.replace(file.clone()),
            None => self.insert_marking(file.clone()),
        }
        effects.push(Effect { revision, ..self.effect(Action::Set, file, previous.clone(), false) });
        self.set_revision(revision);
        previous
    }

    /// Returns the path for the file of a key, and the file that is there. Moves a file that is above it.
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

    /// Creates a copy of `file` at `path`: the second half of a move.
    fn recreate(&mut self, file: &Node, path: Key, effects: &mut Vec<Effect>) {
        let (index, stamp) = (self.take_index(), file.own_stamp().copied().map(Box::new));
        let moved = Node::stamped_file(path, index, index, file.deadline(), file.value().into(), stamp);
        self.insert_marking(moved.clone());
        effects.push(self.effect(Action::Create, moved, None, false));
    }

    fn insert_marking(&mut self, file: Node) {
        let index = file.modified();
        self.nodes.insert_with(file, |key| Node::directory(key, index, index, None).marked());
    }

    /// Deletes `files`, and cleans up. They must be in the order of their keys: cleaning up moves only the file of a
    /// lesser key, so each file is still at its path when its turn comes.
    pub(super) fn delete_keys(
        &mut self,
        files: &[Node],
        action: Action,
        revision: Revision,
        effects: &mut Vec<Effect>,
    ) {
        for file in files {
            effects.push(Effect { revision, ..self.remove(file, action) });
            self.clean_up(file.key(), action, effects);
        }
        if !files.is_empty() {
            self.set_revision(revision);
        }
    }

    /// Removes the marked directories above `path` that are no longer needed, in one change.
    fn clean_up(&mut self, path: &str, action: Action, effects: &mut Vec<Effect>) {
        let mut names = key::parts(key::parent(path).unwrap_or_default());
        let above: Vec<_> =
            std::iter::successors(Some(self.root()), |node| node.child(names.next()?)).collect();
        let (mut topmost, mut own_value) = (None, None);
        for directory in
            above.into_iter().rev().take_while(|node| node.is_marked() && node.deadline().is_none())
        {
            // The directory below goes with this one.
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
