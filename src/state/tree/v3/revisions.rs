//! Maintains the v3 revision. Expiries and writes through the Rust API or the v2 API can change v3 keys, too,
//! so this file also assigns their revisions and v3 metadata.
//!
//! The root's [`V3Metadata`] stores the current revision in `mod_revision`, and the revision of the last
//! compaction in `create_revision`.

use super::mapping::file_at;
use super::{Error, Revision, V3Metadata, key_of};
use crate::base::node::Node;
use crate::state::tree::{Effect, Tree};

/// The highest revision that is accepted when a tree is loaded. No real tree can have counted further, and a
/// higher revision might soon overflow.
pub const REVISION_MAX: Revision = Revision::MAX / 2;

/// The value of [`compacted`] before the first compaction. It cannot be 0, because etcd allows a first
/// compaction at revision 0.
const NEVER_COMPACTED: Revision = -1;

/// The `version` in the metadata of the root, once empty directories are [pruned](crate::state::tree::pruning).
const PRUNING: i64 = 2;

/// Returns the v3 revision of the tree below `root`, or 0 if the v3 API is not enabled.
#[must_use]
#[inline]
pub fn revision(root: &Node) -> Revision {
    root.stored_v3_metadata().map_or(0, |metadata| metadata.mod_revision)
}

/// Returns the oldest revision that the last compaction has kept, or -1 if there was none.
#[must_use]
pub fn compacted(root: &Node) -> Revision {
    root.stored_v3_metadata().map_or(NEVER_COMPACTED, |metadata| metadata.create_revision)
}

impl Tree {
    /// Returns the current v3 revision, or 0 if the v3 API is not enabled.
    #[inline]
    pub fn revision(&self) -> Revision {
        revision(self.root())
    }

    /// Returns the oldest revision that the last compaction has kept, or -1 if there was no compaction.
    pub fn compacted(&self) -> Revision {
        compacted(self.root())
    }

    /// Raises the revision to `to`, and marks all earlier revisions as compacted. This is needed after a
    /// restore, because clients may remember those revision numbers for changes that the restored store does
    /// not contain. Does nothing if the v3 API is not enabled.
    pub fn raise_revision(&mut self, to: Revision) {
        if self.revision() != 0 {
            let revision = to.min(REVISION_MAX).max(self.revision());
            let metadata =
                V3Metadata { create_revision: revision, mod_revision: revision, ..self.root().v3_metadata() };
            self.nodes.set_root_metadata(metadata);
        }
    }

    pub(super) fn enable_v3(&mut self) {
        if self.revision() == 0 {
            self.nodes.set_root_metadata(V3Metadata {
                create_revision: NEVER_COMPACTED,
                mod_revision: 1,
                ..self.root().v3_metadata()
            });
        }
    }

    /// Whether [`Command::EnablePruning`](crate::state::tree::Command::EnablePruning) has run.
    pub(crate) fn is_pruning(&self) -> bool {
        has_pruning_flag(self.root())
    }

    pub(in crate::state::tree) fn enable_pruning(&mut self) {
        let (create_revision, mod_revision) = (self.compacted(), self.revision());
        self.nodes.set_root_metadata(V3Metadata {
            create_revision,
            mod_revision,
            version: PRUNING,
            lease: 0,
        });
    }

    pub(super) fn set_revision(&mut self, revision: Revision) {
        self.nodes.set_root_metadata(V3Metadata { mod_revision: revision, ..self.root().v3_metadata() });
    }

    pub(super) fn compact(&mut self, revision: Revision) -> Result<(), Error> {
        if revision <= self.compacted() {
            return Err(Error::Compacted);
        }
        if revision > self.revision() {
            return Err(Error::FutureRevision);
        }
        self.nodes.set_root_metadata(V3Metadata { create_revision: revision, ..self.root().v3_metadata() });
        Ok(())
    }

    /// Returns the v3 metadata for a file that is written at `path` through the Rust API or the v2 API.
    /// `previous` is the file that it replaces, whose metadata a `refresh` keeps. Returns `None` if the file
    /// needs no metadata, for example because v3 is not enabled.
    #[inline]
    pub(in crate::state::tree) fn v3_metadata_of_write(
        &self,
        path: &str,
        previous: Option<&Node>,
        refresh: bool,
    ) -> Option<V3Metadata> {
        if self.revision() == 0 { None } else { self.next_v3_metadata(path, previous, refresh) }
    }

    fn next_v3_metadata(&self, path: &str, previous: Option<&Node>, refresh: bool) -> Option<V3Metadata> {
        let metadata = previous.and_then(Node::stored_v3_metadata);
        if refresh {
            return metadata;
        }

        // A file that is invisible to v3 gets no metadata. If the previous file had v3 metadata, the path is
        // known to be visible, so most writes need not parse it.
        if metadata.is_none() && key_of(path).is_none() {
            return None;
        }

        // Build on the metadata from before the transaction, because v3 sees the whole transaction as one
        // put, even if it writes the key twice or deletes it first.
        let earlier = self.root_before.as_ref().map_or(previous, |root| file_at(root, path));
        Some(earlier.map_or(V3Metadata::MISSING, Node::v3_metadata).after_put(self.revision() + 1, 0))
    }

    /// Updates the v3 state after an expiry, or after a command of the Rust API or the v2 API. If the changes
    /// in `effects[command_start..]` affect a v3 key, they receive the next revision. If they end a lease,
    /// its keys are deleted.
    ///
    /// `before` is the root from before the command. It is only given for a command with several operations.
    pub(in crate::state::tree) fn assign_revision(
        &mut self,
        before: Option<&Node>,
        effects: &mut Vec<Effect>,
        command_start: usize,
    ) {
        let revision = self.revision() + 1;

        // Fast path: most commands put a single key. Only such a put gives its file the next revision.
        if let [only] = &mut effects[command_start..]
            && only.change.node.v3_metadata().mod_revision == revision
        {
            only.revision = revision;
            return self.set_revision(revision);
        }

        // If a transaction creates a key and deletes it again, v3 sees no change. So a key counts only if it
        // exists before or after the transaction.
        let counts = |file: &Node| match before {
            Some(before) => {
                file_at(before, file.key()).is_some() || file_at(self.root(), file.key()).is_some()
            }
            None => true,
        };
        if effects[command_start..].iter().any(|effect| writes_key(effect, revision, counts)) {
            // Writes that cancel each other receive the revision, too, because the v3 history needs the first
            // of them to see that the key did not exist before.
            for effect in &mut effects[command_start..] {
                if writes_key(effect, revision, |_| true) {
                    effect.revision = revision;
                }
            }
            self.set_revision(revision);
        }

        self.end_leases(effects, command_start);
    }
}

/// See [`Tree::is_pruning`].
fn has_pruning_flag(root: &Node) -> bool {
    root.v3_metadata().version == PRUNING
}

/// Whether the effect puts a v3 key at `revision`, or deletes one. Only files for which `counts` returns true
/// are considered.
fn writes_key(
    Effect { change, removed, .. }: &Effect,
    revision: Revision,
    counts: impl Fn(&Node) -> bool,
) -> bool {
    let is_key = |node: &Node| !node.is_dir() && key_of(node.key()).is_some() && counts(node);
    match removed {
        Some(directory) => directory.descendants_with_hidden().any(is_key),
        // Replacing a file by a directory deletes the file's key, too. That can happen even with `refresh`.
        None if change.action.is_removal() || change.node.is_dir() => {
            change.prev_node.as_ref().is_some_and(is_key)
        }
        None => !change.refresh && change.node.v3_metadata().mod_revision == revision && counts(&change.node),
    }
}
