//! The revision, and what the writes of the library and of v2 and expiries mean for it and for stamps.
//!
//! The stamp of the root has the revision as `mod_revision`, and the last compaction as `create_revision`.

use super::mapping::file_at;
use super::{Error, Revision, Stamp, key_of};
use crate::base::node::Node;
use crate::state::tree::{Effect, Tree};

/// Maximum revision of a stored tree. No tree can have counted further, and the revision would soon overflow.
pub const REVISION_MAX: Revision = Revision::MAX / 2;

/// Compacted revision before the first compaction. As in etcd, that one may be at revision 0.
const NEVER_COMPACTED: Revision = -1;

/// Returns the revision of the view with this root. It is 0 while v3 is not enabled.
#[must_use]
#[inline]
pub fn revision(root: &Node) -> Revision {
    root.own_stamp().map_or(0, |stamp| stamp.mod_revision)
}

/// Returns the oldest revision that the last compaction has kept, or -1 if there was none.
#[must_use]
pub fn compacted(root: &Node) -> Revision {
    root.own_stamp().map_or(NEVER_COMPACTED, |stamp| stamp.create_revision)
}

impl Tree {
    /// See [`revision`].
    #[inline]
    pub fn revision(&self) -> Revision {
        revision(self.root())
    }

    /// See [`compacted`].
    pub fn compacted(&self) -> Revision {
        compacted(self.root())
    }

    /// Raises the revision to `to`, and compacts all before it: for the clients of a store that is restored, those
    /// revisions stand for other changes. Does nothing while v3 is not enabled.
    pub fn raise_revision(&mut self, to: Revision) {
        if self.revision() != 0 {
            let revision = to.min(REVISION_MAX).max(self.revision());
            *self.nodes.root_stamp() =
                Stamp { create_revision: revision, mod_revision: revision, ..Stamp::INITIAL };
        }
    }

    pub(super) fn enable_v3(&mut self) {
        if self.revision() == 0 {
            *self.nodes.root_stamp() = Stamp { create_revision: NEVER_COMPACTED, ..Stamp::INITIAL };
        }
    }

    pub(super) fn set_revision(&mut self, revision: Revision) {
        self.nodes.root_stamp().mod_revision = revision;
    }

    pub(super) fn compact(&mut self, revision: Revision) -> Result<(), Error> {
        if revision <= self.compacted() {
            return Err(Error::Compacted);
        }
        if revision > self.revision() {
            return Err(Error::FutureRevision);
        }
        self.nodes.root_stamp().create_revision = revision;
        Ok(())
    }

    /// Returns the stamp of a file that the library or v2 writes at `path`, in place of `previous`.
    #[inline]
    pub(in crate::state::tree) fn stamp_of_write(
        &self,
        path: &str,
        previous: Option<&Node>,
        refresh: bool,
    ) -> Option<Box<Stamp>> {
        if self.revision() == 0 { None } else { self.next_stamp(path, previous, refresh) }
    }

    fn next_stamp(&self, path: &str, previous: Option<&Node>, refresh: bool) -> Option<Box<Stamp>> {
        let stamp = previous.and_then(Node::own_stamp);
        if refresh {
            return stamp.copied().map(Box::new);
        }
        // Only keys have stamps, which saves most writes a look at the path.
        if stamp.is_none() && key_of(path).is_none() {
            return None;
        }
        // A transaction is one put, even if it writes the key twice, or deletes it first.
        let earlier = self.before.as_ref().map_or(previous, |root| file_at(root, path));
        Some(Box::new(earlier.map_or(Stamp::MISSING, Node::stamp).after_put(self.revision() + 1, 0)))
    }

    /// Ends a command of the library or v2, or an expiry, whose effects begin at `own`. It takes the next revision if it
    /// has changed a key. `before` is the root before the command, if that has several effects.
    pub(in crate::state::tree) fn revise(
        &mut self,
        before: Option<&Node>,
        effects: &mut Vec<Effect>,
        own: usize,
    ) {
        let revision = self.revision() + 1;
        // Most commands are one put of a key, and only that gives a file the next revision.
        if let [only] = &mut effects[own..]
            && only.change.node.stamp().mod_revision == revision
        {
            only.revision = revision;
            return self.set_revision(revision);
        }
        // A transaction that creates a key and deletes it again has changed nothing.
        let lasts = |file: &Node| {
            before
                .is_none_or(|root| [root, self.root()].iter().any(|root| file_at(root, file.key()).is_some()))
        };
        if effects[own..].iter().any(|effect| writes_key(effect, revision, lasts)) {
            // Even the writes that cancel each other: the history needs the first one to see that their key was missing.
            let writes = effects[own..].iter_mut().filter(|effect| writes_key(effect, revision, |_| true));
            writes.for_each(|effect| effect.revision = revision);
            self.set_revision(revision);
        }
        self.end_leases(effects, own);
    }
}

/// Whether `effect` puts or deletes a key whose file `lasts`.
fn writes_key(
    Effect { change, removed, .. }: &Effect,
    revision: Revision,
    lasts: impl Fn(&Node) -> bool,
) -> bool {
    let is_key = |node: &Node| !node.is_dir() && key_of(node.key()).is_some() && lasts(node);
    match removed {
        Some(directory) => directory.descendants_with_hidden().any(is_key),
        // A directory can replace a file, even with `refresh`.
        None if change.action.is_removal() || change.node.is_dir() => {
            change.prev_node.as_ref().is_some_and(is_key)
        }
        None => !change.refresh && change.node.stamp().mod_revision == revision && lasts(&change.node),
    }
}
