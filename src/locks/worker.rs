//! [`Worker`]: the contender that keeps a claim of a queue's task alive.

use std::time::Duration;

use super::ledger::{LeaseKind, Target};
use super::lock::new_id;
use super::{Lease, Lock, service};
use crate::base::model::key::Key;
use crate::base::node::contender::{LockMode, encode_contender};
use crate::error::Error;
use crate::state::tree::Transaction;
use crate::store::Store;

/// A contender that has yet to be written. Dropping it deletes its key, unless it has become a [`Lock`].
pub(crate) struct Worker {
    lease: Lease,
    dir: Key,
    id: u128,
    value: Vec<u8>,
}

impl Worker {
    /// Fails if `ttl` is too short for the workers in `dir`.
    pub(crate) fn check_ttl(store: &Store, dir: &Key, ttl: Duration) -> Result<(), Error> {
        service::check_ttl(store, ttl, Some(dir))
    }

    /// Returns the contenders in `dir` whose deletion is in flight. It is applied before any later write of this store.
    pub(crate) fn released(store: &Store, dir: &Key) -> Vec<Key> {
        service::released(store, dir)
    }

    pub(crate) fn new(store: &Store, dir: &Key, ttl: Duration, name: &str) -> Result<Self, Error> {
        let lease = Lease::start(store, ttl, LeaseKind::Worker, Some(dir))?;
        let id = new_id(store.now());
        let value = encode_contender(LockMode::Shared, id, name.as_bytes());
        Ok(Self { lease, dir: dir.clone(), id, value })
    }

    /// The random id in the contender's value.
    pub(crate) fn id(&self) -> u128 {
        self.id
    }

    /// Creates the contender, and then runs the operations of `claim`, in one write that has the conditions of `claim`.
    pub(crate) async fn join(&self, claim: Transaction) -> Result<Lock, Error> {
        let write = self.lease.join(Target::InOrder(self.dir.clone()), self.value.clone(), claim)?;
        let change = write.await?.expect("a put makes a change");
        Ok(Lock::of_contender(self.lease.clone(), &change.node))
    }
}
