//! The model: etcd's flat map, and the mapping of keys as the manual states it. It shares no logic with the tree.

use std::collections::BTreeMap;

use spinney::Node;
use spinney::internals::tree::v3::{
    self, Action, CommandOutput, Compare, Error, KeyRange, Op, OpResult, Relation, Target, Txn, V3Metadata,
};

pub(super) type Keys = BTreeMap<Vec<u8>, Entry>;

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Entry {
    pub(super) value: Vec<u8>,
    pub(super) metadata: V3Metadata,
    pub(super) deadline: Option<u64>,
}

impl Entry {
    pub(super) fn of(file: &Node) -> Self {
        Self {
            value: file.value().to_vec(),
            metadata: v3::metadata(file),
            deadline: file.deadline().map(|at| at.get()),
        }
    }
}

/// Result of an operation, with the revision after it.
#[derive(Debug, PartialEq)]
pub(super) enum FlatResponse {
    Read(Keys, i64),
    Put(Option<Entry>, i64),
    Delete(Vec<(Vec<u8>, Entry)>, i64),
    Txn(bool, Vec<FlatResponse>),
    Lease(u64),
}

impl FlatResponse {
    pub(super) fn of(action: &Action, output: &CommandOutput) -> Self {
        match action {
            Action::Txn(_) => Self::Txn(output.succeeded, output.results.iter().map(Self::of_op).collect()),
            _ => Self::Lease(output.ttl_s),
        }
    }

    fn of_op(result: &OpResult) -> Self {
        match result {
            OpResult::Read(root) => Self::Read(keys_in(root), v3::revision(root)),
            OpResult::Put { previous, revision } => Self::Put(previous.as_ref().map(Entry::of), *revision),
            OpResult::Delete { deleted, revision } => {
                Self::Delete(deleted.iter().map(pair).collect(), *revision)
            }
            OpResult::Txn { succeeded, results } => {
                Self::Txn(*succeeded, results.iter().map(Self::of_op).collect())
            }
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Flat {
    pub(super) revision: i64,
    pub(super) compacted: i64,
    pub(super) keys: Keys,
    /// TTL in seconds, and deadline.
    pub(super) leases: BTreeMap<i64, (u64, u64)>,
    /// Revision and key of each put and deletion of the current step, in order.
    pub(super) events: Vec<(i64, Vec<u8>)>,
}

impl Flat {
    pub(super) fn new() -> Self {
        Self { revision: 0, compacted: -1, keys: Keys::new(), leases: BTreeMap::new(), events: Vec::new() }
    }

    /// Runs `action`. `obstacle` returns the error for a key that a node of the library blocks.
    pub(super) fn apply(
        &mut self,
        now: u64,
        action: &Action,
        obstacle: &dyn Fn(&[u8]) -> Option<Error>,
    ) -> Result<FlatResponse, Error> {
        let mut ttl = 0;
        match *action {
            Action::Enable => self.revision = self.revision.max(1),
            _ if self.revision == 0 => return Err(Error::NotEnabled),
            Action::Txn(ref txn) => {
                let before = self.clone();
                before.check(txn, obstacle)?;
                return Ok(self.run(txn, &before));
            }
            Action::Grant { id, .. } if id == 0 || self.leases.contains_key(&id) => {
                return Err(Error::LeaseExists);
            }
            Action::Grant { id, ttl_s } => {
                self.leases.insert(id, (ttl_s, now + ttl_s * 1000));
                ttl = ttl_s;
            }
            Action::Renew { id } => {
                if let Some((ttl_s, deadline)) = self.leases.get_mut(&id) {
                    (ttl, *deadline) = (*ttl_s, now + *ttl_s * 1000);
                }
            }
            Action::Revoke { id, .. } if !self.leases.contains_key(&id) => return Err(Error::LeaseNotFound),
            Action::Revoke { id, ref writable } => {
                let is_denied = |key: &Vec<u8>| {
                    writable.as_ref().is_some_and(|all| !all.iter().any(|one| is_in(one, key)))
                };
                if self.keys_of(id).iter().any(is_denied) {
                    return Err(Error::NotWritable);
                }
                self.end_leases(|lease| lease == id);
            }
            Action::Compact { revision } if revision <= self.compacted => return Err(Error::Compacted),
            Action::Compact { revision } if revision > self.revision => return Err(Error::FutureRevision),
            Action::Compact { revision } => self.compacted = revision,
        }
        Ok(FlatResponse::Lease(ttl))
    }

    pub(super) fn keys_of(&self, lease: i64) -> Vec<Vec<u8>> {
        self.keys
            .iter()
            .filter(|(_, entry)| entry.metadata.lease == lease)
            .map(|(key, _)| key.clone())
            .collect()
    }

    pub(super) fn end_leases(&mut self, ends: impl Fn(i64) -> bool) {
        self.leases.retain(|&id, _| !ends(id));
        self.delete(self.revision + 1, |_, entry| entry.metadata.lease != 0 && ends(entry.metadata.lease));
    }

    pub(super) fn delete(
        &mut self,
        revision: i64,
        is_hit: impl Fn(&[u8], &Entry) -> bool,
    ) -> Vec<(Vec<u8>, Entry)> {
        let deleted: Vec<_> =
            self.keys.clone().into_iter().filter(|(key, entry)| is_hit(key, entry)).collect();
        for (key, _) in &deleted {
            self.keys.remove(key);
            self.note(revision, key);
        }
        deleted
    }

    pub(super) fn put(
        &mut self,
        revision: i64,
        key: &[u8],
        value: Vec<u8>,
        lease: i64,
        deadline: Option<u64>,
    ) {
        let old = self.keys.get(key).map(|entry| entry.metadata);
        let (create_revision, version) =
            old.map_or((revision, 1), |old| (old.create_revision, old.version + 1));
        let metadata = V3Metadata { create_revision, mod_revision: revision, version, lease };
        let metadata = if self.revision == 0 { V3Metadata::INITIAL } else { metadata };
        self.keys.insert(key.to_vec(), Entry { value, metadata, deadline });
        self.note(revision, key);
    }

    fn note(&mut self, revision: i64, key: &[u8]) {
        if self.revision != 0 {
            self.revision = revision;
            self.events.push((revision, key.to_vec()));
        }
    }

    fn check(&self, txn: &Txn, obstacle: &dyn Fn(&[u8]) -> Option<Error>) -> Result<(), Error> {
        let ops = self.chosen(txn);
        for op in &ops {
            let Op::Put(put) = op else { continue };
            if (put.value.is_none() || put.lease.is_none()) && !self.keys.contains_key(&put.key) {
                return Err(Error::KeyNotFound);
            }
            if put.lease.is_some_and(|id| id != 0 && !self.leases.contains_key(&id)) {
                return Err(Error::LeaseNotFound);
            }
            obstacle(&put.key).map_or(Ok(()), Err)?;
        }
        ops.iter().try_for_each(|op| match **op {
            Op::Read { revision } if revision > self.revision => Err(Error::FutureRevision),
            Op::Read { revision } if revision > 0 && revision < self.compacted => Err(Error::Compacted),
            Op::Read { revision } if revision > 0 && revision < self.revision => Err(Error::PastRead),
            _ => Ok(()),
        })
    }

    fn chosen<'a>(&self, txn: &'a Txn) -> Vec<&'a Op> {
        let branch = if self.holds(txn) { &txn.success } else { &txn.failure };
        branch
            .iter()
            .flat_map(|op| if let Op::Txn(nested) = op { self.chosen(nested) } else { vec![op] })
            .collect()
    }

    fn run(&mut self, txn: &Txn, before: &Self) -> FlatResponse {
        let (succeeded, next) = (before.holds(txn), before.revision + 1);
        let run_op = |op: &Op| match op {
            Op::Read { revision: 0 } => FlatResponse::Read(self.keys.clone(), self.revision),
            Op::Read { .. } => FlatResponse::Read(before.keys.clone(), before.revision),
            Op::Put(put) => {
                let old = self.keys.get(&put.key).cloned();
                let kept = old.clone().unwrap_or(Entry {
                    value: Vec::new(),
                    metadata: V3Metadata::MISSING,
                    deadline: None,
                });
                let (lease, deadline) =
                    put.lease.map_or((kept.metadata.lease, kept.deadline), |id| (id, None));
                let value = put.value.as_ref().map_or(kept.value, |value| value.0.to_vec());
                self.put(next, &put.key, value, lease, deadline);
                FlatResponse::Put(old, next)
            }
            Op::Delete(range) => {
                FlatResponse::Delete(self.delete(next, |key, _| is_in(range, key)), self.revision)
            }
            Op::Txn(nested) => self.run(nested, before),
        };
        FlatResponse::Txn(
            succeeded,
            if succeeded { &txn.success } else { &txn.failure }.iter().map(run_op).collect(),
        )
    }

    fn holds(&self, txn: &Txn) -> bool {
        txn.compares.iter().all(|Compare { range, relation, target }| {
            let found = self.keys.iter().filter(|(key, _)| is_in(range, key));
            let mut found: Vec<_> = found.map(|(_, entry)| (&entry.value[..], entry.metadata)).collect();
            if found.is_empty() {
                if matches!(target, Target::Value(_)) {
                    return false;
                }
                found.push((&[], V3Metadata::MISSING));
            }
            found.into_iter().all(|(value, metadata)| {
                let order = match target {
                    Target::Version(other) => metadata.version.cmp(other),
                    Target::Create(other) => metadata.create_revision.cmp(other),
                    Target::Mod(other) => metadata.mod_revision.cmp(other),
                    Target::Lease(other) => metadata.lease.cmp(other),
                    Target::Value(other) => value.cmp(&other.0),
                };
                match relation {
                    Relation::Equal => order.is_eq(),
                    Relation::Greater => order.is_gt(),
                    Relation::Less => order.is_lt(),
                    Relation::NotEqual => order.is_ne(),
                }
            })
        })
    }
}

pub(super) fn is_in(range: &KeyRange, key: &[u8]) -> bool {
    match &range.end[..] {
        [] => key == range.key,
        [0] => key >= &range.key[..],
        end => key >= &range.key[..] && key < end,
    }
}

/// Returns the path of a key.
pub(super) fn encode(key: &[u8]) -> String {
    let is_absolute = key[0] == b'/';
    let mut path = String::from(if is_absolute { "" } else { "/~" });
    for part in key[usize::from(is_absolute)..].split(|&byte| byte == b'/') {
        let is_reserved = path.is_empty() && (part == b"~" || part == b"_spinney");
        let is_odd = matches!(part, b"" | b"." | b"..") || part.contains(&0) || part.starts_with(b"_%");
        path.push('/');
        match std::str::from_utf8(part) {
            Ok(name) if !is_odd && !is_reserved => path.push_str(name),
            _ => path.extend(
                std::iter::once("_%".to_owned()).chain(part.iter().map(|byte| format!("{byte:02x}"))),
            ),
        }
    }
    path
}

/// Returns the key of a file: its path decodes to a key that encodes to that path again.
pub(super) fn decode(path: &str) -> Option<Vec<u8>> {
    let path = path.trim_suffix("/_%value");
    let part = |name: &str| match name.strip_prefix("_%") {
        Some(hex) => {
            (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok()).collect()
        }
        None => Some(name.as_bytes().to_vec()),
    };
    let parts: Vec<_> = path.trim_prefix("/~/").split('/').map(part).collect::<Option<_>>()?;
    Some(parts.join(&b'/')).filter(|key| !key.is_empty() && encode(key) == path)
}

pub(super) fn pair(file: &Node) -> (Vec<u8>, Entry) {
    (decode(file.key()).unwrap_or_else(|| panic!("{file:?} has no key")), Entry::of(file))
}

/// Returns the keys at and below `node`, by visiting each file.
pub(super) fn keys_in(node: &Node) -> Keys {
    let mut keys = Keys::new();
    for file in std::iter::once(node).chain(node.descendants_with_hidden()).filter(|node| !node.is_dir()) {
        assert_eq!(v3::key_of(file.key()).as_deref(), decode(file.key()).as_deref(), "{file:?}");
        if let Some(key) = decode(file.key()) {
            assert_eq!(keys.insert(key, Entry::of(file)), None, "another file has the key of {file:?}");
        }
    }
    keys
}
