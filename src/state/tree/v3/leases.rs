//! Leases. Each is a file with a TTL, so timers, snapshots and backups cover it.
//!
//! The name of the file is the id in 16 hexadecimal digits, and its value is the granted TTL in seconds. The lease ends
//! when the file is removed, by any means.

use std::collections::BTreeSet;

use super::{Error, KeyRange, LeaseId, key_of};
use crate::base::model::event::Action;
use crate::base::model::ids::Timestamp;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::state::tree::{Effect, Put, PutMode, Tree, TreeError, Value};

/// Directory of the leases.
pub const LEASES: &str = "/_spinney/leases";

/// Lease in a view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// Id of the lease.
    pub id: LeaseId,
    /// Granted time to live in seconds.
    pub ttl_s: u64,
    /// Log time at which the lease ends, unless it is renewed.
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
    root.descendant(LEASES).into_iter().flat_map(Node::children).filter_map(Lease::of)
}

fn path_of(id: LeaseId) -> Key {
    Key::from_canonical(&format!("{LEASES}/{id:016x}"))
}

fn id_of(name: &str) -> Option<LeaseId> {
    let is_canonical =
        name.len() == 16 && name.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
    u64::from_str_radix(name, 16).ok().filter(|_| is_canonical).map(u64::cast_signed)
}

/// Paths of the files of each lease. Derived from the stamps, not stored.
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
        self.0.range((id, Key::root())..).map_while(move |(lease, path)| (*lease == id).then_some(path))
    }
}

impl Tree {
    /// Returns the keys that are attached to a lease, in byte order.
    pub fn lease_keys(&self, id: LeaseId) -> Vec<Vec<u8>> {
        self.files_of([id]).iter().filter_map(|file| Some(key_of(file.key())?.into_owned())).collect()
    }

    /// Returns the files of these leases, in the order of their keys.
    fn files_of(&self, ids: impl IntoIterator<Item = LeaseId>) -> Vec<Node> {
        let mut files = Vec::new();
        for id in ids {
            // The attachments lag behind the nodes until the edits are processed.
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
        effects.push(self.put_lease(id, ttl_s, PutMode::Create).map_err(|refused| match refused {
            TreeError::NotADirectory { key, .. } => Error::Obstructed { key },
            _ => Error::LeaseExists,
        })?);
        Ok(())
    }

    /// Renews a lease, and returns its TTL in seconds.
    pub(super) fn renew(&mut self, id: LeaseId, effects: &mut Vec<Effect>) -> Option<u64> {
        let Lease { ttl_s, .. } = lease(self.root(), id)?;
        effects.push(self.put_lease(id, ttl_s, PutMode::Update).ok()?);
        Some(ttl_s)
    }

    fn put_lease(&mut self, id: LeaseId, ttl_s: u64, mode: PutMode) -> Result<Effect, TreeError> {
        let (value, ttl_ms) = (Value::new(ttl_s.to_string().into_bytes()), Some(ttl_s.saturating_mul(1000)));
        let refresh = mode == PutMode::Update;
        self.put(Put { key: path_of(id), mode, value, ttl_ms, dir: false, refresh })
    }

    pub(super) fn revoke(
        &mut self,
        id: LeaseId,
        writable: Option<&[KeyRange]>,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Error> {
        let lease = self.get(&path_of(id)).ok().filter(|file| Lease::of(file).is_some());
        let (lease, files) = (lease.ok_or(Error::LeaseNotFound)?.clone(), self.files_of([id]));
        let is_writable =
            |key: &[u8]| writable.is_none_or(|ranges| ranges.iter().any(|range| range.contains(key)));
        if !files.iter().filter_map(|file| key_of(file.key())).all(|key| is_writable(&key)) {
            return Err(Error::NotWritable);
        }
        effects.push(self.remove(&lease, Action::Delete));
        self.delete_keys(&files, Action::Delete, self.revision() + 1, effects);
        Ok(())
    }

    /// Deletes the keys of the leases that the effects from `own` on have ended, in one revision. Usually the only effect
    /// is the expiry of a lease, but the library can remove or replace its file, too.
    pub(super) fn end_leases(&mut self, effects: &mut Vec<Effect>, own: usize) {
        let mut ended = BTreeSet::new();
        for Effect { change, removed, .. } in
            effects[own..].iter().filter(|one| one.change.key().starts_with("/_spinney"))
        {
            let nodes = removed.iter().flat_map(Node::descendants_with_hidden).chain(&change.prev_node);
            let files = nodes.filter(|node| node.key().starts_with(LEASES));
            ended.extend(
                files.filter_map(|file| id_of(file.name())).filter(|&id| lease(self.root(), id).is_none()),
            );
        }
        if !ended.is_empty() {
            let action =
                if effects[own].change.action == Action::Expire { Action::Expire } else { Action::Delete };
            self.delete_keys(&self.files_of(ended), action, self.revision() + 1, effects);
        }
    }
}
