//! The leases of the v3 API. Each lease is stored as an ordinary file with a TTL, so that expiry, snapshots
//! and backups work for leases, too.
//!
//! The name of the file is the id in 16 hexadecimal digits, and its value is the granted TTL in seconds. The
//! lease ends when the file is removed, by any means.

use std::collections::BTreeSet;

use super::{Error, KeyRange, LeaseId, key_of};
use crate::base::model::event::Action;
use crate::base::model::ids::Timestamp;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::state::tree::{Effect, Facts, PutCommand, PutMode, Tree, TreeError, Value};

/// The directory that contains one file for each lease.
pub const LEASES_DIR: &str = "/_spinney/leases";

/// A lease of the v3 API, as read from the file that stores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// Id of the lease.
    pub id: LeaseId,
    /// Granted time to live in seconds.
    pub ttl_s: u64,
    /// The time at which the lease expires unless it is renewed, on the clock of the Raft log's entries.
    pub deadline: Timestamp,
}

impl Lease {
    fn of(file: &Node) -> Option<Self> {
        let id = id_of(file.name())?;
        Some(Self { id, ttl_s: file.parse()?, deadline: file.deadline().unwrap_or(Timestamp::new(u64::MAX)) })
    }
}

/// Returns the lease with this id.
#[must_use]
pub fn lease(root: &Node, id: LeaseId) -> Option<Lease> {
    Lease::of(root.descendant(&path_of(id))?)
}

/// Iterates over all leases.
pub fn leases(root: &Node) -> impl Iterator<Item = Lease> {
    root.descendant(LEASES_DIR).into_iter().flat_map(Node::children).filter_map(Lease::of)
}

fn path_of(id: LeaseId) -> Key {
    Key::from_canonical(&format!("{LEASES_DIR}/{id:016x}"))
}

/// Parses the name of a lease's file. Returns `None` unless it consists of 16 lower-case hexadecimal digits.
fn id_of(name: &str) -> Option<LeaseId> {
    let is_canonical =
        name.len() == 16 && name.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
    if !is_canonical {
        return None;
    }
    u64::from_str_radix(name, 16).ok().map(u64::cast_signed)
}

/// An index from each lease to the paths of the files that are attached to it. It is not saved, but rebuilt
/// from the files when a tree is loaded.
#[derive(Default)]
pub(in crate::state::tree) struct Attachments(BTreeSet<(LeaseId, Key)>);

impl Attachments {
    #[inline]
    pub(in crate::state::tree) fn insert(&mut self, file: &Node) {
        if let Some(id) = file.lease() {
            self.0.insert((id, file.key().clone()));
        }
    }

    #[inline]
    pub(in crate::state::tree) fn remove(&mut self, file: &Node) {
        if let Some(id) = file.lease() {
            self.0.remove(&(id, file.key().clone()));
        }
    }

    fn paths(&self, id: LeaseId) -> impl Iterator<Item = &Key> {
        let from_first = self.0.range((id, Key::root())..);
        from_first.take_while(move |(lease, _)| *lease == id).map(|(_, path)| path)
    }
}

impl Tree {
    /// Returns the keys that are attached to a lease, in byte order.
    pub fn lease_keys(&self, id: LeaseId) -> Vec<Vec<u8>> {
        self.attached_files([id]).iter().filter_map(|file| Some(key_of(file.key())?.into_owned())).collect()
    }

    /// Returns the files that are attached to the leases `ids`, sorted by their v3 keys.
    fn attached_files(&self, ids: impl IntoIterator<Item = LeaseId>) -> Vec<Node> {
        let mut files = Vec::new();
        for id in ids {
            // The index of attachments is stale until `update_derived` has run, so check that each file still
            // exists and still belongs to the lease.
            let current = self.attachments.paths(id).filter_map(|path| self.get(path).ok());
            files.extend(current.filter(|file| file.lease() == Some(id)));
        }
        files.sort_by_cached_key(|&file| key_of(file.key()));
        files.into_iter().cloned().collect()
    }

    pub(super) fn grant(&mut self, id: LeaseId, ttl_s: u64, effects: &mut Vec<Effect>) -> Result<(), Error> {
        if id == 0 {
            return Err(Error::LeaseExists);
        }
        let effect = self.put_lease(id, ttl_s, PutMode::Create).map_err(|refused| match refused {
            TreeError::NotADirectory { key, .. } => Error::Obstructed { key },
            _ => Error::LeaseExists,
        })?;
        effects.push(effect);
        Ok(())
    }

    /// Restarts the TTL of a lease, and returns that TTL in seconds. Returns `None` if the lease does not
    /// exist.
    pub(super) fn renew(&mut self, id: LeaseId, effects: &mut Vec<Effect>) -> Option<u64> {
        let Lease { ttl_s, .. } = lease(self.root(), id)?;
        effects.push(self.put_lease(id, ttl_s, PutMode::Update).ok()?);
        Some(ttl_s)
    }

    fn put_lease(&mut self, id: LeaseId, ttl_s: u64, mode: PutMode) -> Result<Effect, TreeError> {
        let value = Value::new(ttl_s.to_string().into_bytes());
        let ttl_ms = ttl_s.saturating_mul(1000);
        let refresh = mode == PutMode::Update;
        let effect = self.put(PutCommand {
            key: path_of(id),
            mode,
            value,
            ttl_ms: Some(ttl_ms),
            dir: false,
            refresh,
            // Members of 0.11 run this command, too, and must be able to read the snapshot.
            omits_value: false,
            facts: Facts::UNRECORDED,
        })?;
        self.protect(&effect.change.node, ttl_ms);
        Ok(effect)
    }

    /// Deletes a lease and all keys that are attached to it. If `writable` is set, fails unless all these
    /// keys are within its ranges.
    pub(super) fn revoke(
        &mut self,
        id: LeaseId,
        writable: Option<&[KeyRange]>,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Error> {
        let lease = self.get(&path_of(id)).ok().filter(|file| Lease::of(file).is_some());
        let lease = lease.ok_or(Error::LeaseNotFound)?.clone();
        let files = self.attached_files([id]);

        let is_writable =
            |key: &[u8]| writable.is_none_or(|ranges| ranges.iter().any(|range| range.contains(key)));
        if !files.iter().filter_map(|file| key_of(file.key())).all(|key| is_writable(&key)) {
            return Err(Error::NotWritable);
        }

        effects.push(self.remove(&lease, Action::Delete));
        self.delete_keys(&files, None, Action::Delete, self.revision() + 1, effects);
        Ok(())
    }

    /// Finds the leases that the changes in `effects[command_start..]` have ended, and deletes their keys in
    /// one revision. A lease usually ends because its file expires, but a write through the Rust API can also
    /// remove or replace the file.
    pub(super) fn end_leases(&mut self, effects: &mut Vec<Effect>, command_start: usize) {
        let mut ended = BTreeSet::new();
        for Effect { change, removed, .. } in &effects[command_start..] {
            if !change.key().starts_with("/_spinney") {
                continue;
            }
            let old_nodes = removed.iter().flat_map(Node::descendants_with_hidden).chain(&change.prev_node);
            for node in old_nodes {
                if node.key().starts_with(LEASES_DIR)
                    && let Some(id) = id_of(node.name())
                    && lease(self.root(), id).is_none()
                {
                    ended.insert(id);
                }
            }
        }

        if !ended.is_empty() {
            let action = if effects[command_start].change.action == Action::Expire {
                Action::Expire
            } else {
                Action::Delete
            };
            self.delete_keys(&self.attached_files(ended), None, action, self.revision() + 1, effects);
        }
    }
}
