//! The invariants of leases that the model checks.

use std::time::Duration;

use spinney::internals::codec::encode;
use spinney::internals::ledger::{CallId, CallResult, Input, LeaseId, LeaseKind, LeaseStatus};
use spinney::internals::tree::{Command, Transaction};
use spinney::locks::Loss;
use spinney::{Action, Change, Error, Key, Node};

use super::store::OTHER_VALUE;
use super::{Lease, TIME_STEP, World, key_of};

impl World {
    /// Each write fits into a transaction, also in the form for members of 0.11.
    pub(super) fn check_size(&self, transaction: &Transaction) {
        let command = Command::Transaction(transaction.clone());
        let older = command.clone().without_statements(|_| None);
        assert_eq!(older.protocol_version(), spinney::internals::tree::VERSION_WITH_BASIC_COMMANDS);
        assert!(
            encode(&command).len().max(encode(&older).len()) <= self.transaction_bytes,
            "too large: {command:?}"
        );
    }

    /// A call has one result, and fails only for a reason of its own.
    pub(super) fn check_result(&mut self, call: CallId, result: CallResult) {
        let (id, is_put) = self.calls.remove(&call).expect("a call that is done or cancelled has no result");
        let Some(lease) = self.leases.get_mut(&id) else { return };
        match result {
            Ok(Some(change)) => {
                let (_, key, value) =
                    lease.puts.iter().find(|put| put.0 == call).expect("puts keep their order");
                assert_eq!(change.node.value(), value);
                let key = key.clone();
                lease.puts.retain(|put| put.0 >= call || put.1 != key);
                lease.keys.insert(change.key().clone());
            }
            Ok(None) => assert!(!is_put),
            Err(Error::LeaseLost { .. }) => assert!(self.ledger.status(id, self.clocks).remaining.is_zero()),
            Err(Error::TooLarge { actual, limit, .. }) => assert!(actual > limit),
            Err(Error::Refused { .. }) if lease.is_refused => {}
            Err(Error::Busy | Error::Unavailable { .. }) if self.is_stormy => {}
            Err(error) => panic!("{call:?} of {id:?} has failed: {error}"),
        }
    }

    /// A lease keeps no key of another client alive, and deletes none. Only a copy can pass for its own.
    pub(super) fn check_change(&self, change: &Change) {
        let is_foreign = |node: &&Node| !node.is_dir() && self.store.foreign.contains(&node.created());
        let Some(previous) = change.prev_node.as_ref().filter(is_foreign) else { return };
        let is_copy = !previous.value().starts_with(OTHER_VALUE);
        let owner = self.leases.values().find(|lease| lease.keys.contains(change.key()));
        let is_allowed = match change.action {
            Action::Set => {
                owner.is_none_or(|lease| lease.kind == LeaseKind::Keys) || (is_copy && self.is_stormy)
            }
            Action::CompareAndDelete => is_copy,
            _ => is_copy && self.is_stormy,
        };
        assert!(is_allowed, "a lease has changed the key of another client: {change:?}");
    }

    pub(super) fn check_leases(&mut self) {
        for id in self.leases.keys().copied().collect::<Vec<_>>() {
            let LeaseStatus { loss, remaining } = self.ledger.status(id, self.clocks);
            let lease = &self.leases[&id];
            match (&lease.loss, &loss) {
                (None, Some(loss)) => self.check_loss(id, lease, loss),
                (Some(Loss::Deleted { .. }), _) if lease.kind == LeaseKind::Registration => {}
                (before, after) => assert_eq!(before, after, "a loss is final"),
            }
            assert!(!lease.is_released || (loss.is_some() && remaining.is_zero()));
            if loss.is_none() && lease.kind != LeaseKind::Registration && !lease.keys.is_empty() {
                let tick = self.ledger.time_left(self.clocks);
                assert!(tick.is_some_and(|tick| tick <= remaining), "no tick tells {id:?} of its expiry");
            }
            if !remaining.is_zero() {
                self.check_keys(id, lease, remaining);
            }
            if lease.is_working {
                self.check_working(id, lease);
            }
            self.leases.get_mut(&id).unwrap().loss = loss;
        }
    }

    /// A lease ends only for its own reasons, and its holder is notified.
    fn check_loss(&self, id: LeaseId, lease: &Lease, loss: &Loss) {
        assert!(lease.was_woken, "the holder of {id:?} was not woken");
        let is_disturbed = lease.disturbed.is_some_and(|time| self.store.time().since(time) < lease.ttl);
        let has_reason = match loss {
            Loss::Expired => {
                lease.kind != LeaseKind::Registration && (self.is_stormy || lease.is_refused || is_disturbed)
            }
            Loss::Deleted { key, .. } => self.store.taken.contains(key),
            _ => lease.is_released,
        };
        assert!(has_reason, "{id:?} has ended without a reason of its own: {loss}");
    }

    /// The keys outlast the lease by a tenth of the TTL, have their last values, and expire together.
    fn check_keys(&self, id: LeaseId, lease: &Lease, remaining: Duration) {
        let mut ttls = Vec::new();
        for key in lease.keys.iter().filter(|key| !self.store.taken.contains(*key)) {
            let Some(node) = self.store.get(key) else {
                panic!("{id:?} lasts for {remaining:?} without {key}")
            };
            let ttl = node.ttl_at(self.store.time()).unwrap();
            assert!(ttl >= remaining + lease.ttl / 10, "{id:?} lasts for {remaining:?}, {key} for {ttl:?}");
            if lease.kind != LeaseKind::Contender {
                let is_expected = lease.puts.iter().any(|put| put.1 == *key && put.2 == node.value());
                assert!(is_expected, "{key} has an old value");
                assert!(node.modified() > node.created(), "a revert would take {key} for a plain key");
            }
            ttls.push(ttl);
        }
        if let (Some(first), Some(last)) = (ttls.iter().min(), ttls.iter().max())
            && !self.is_stormy
            && lease.disturbed.is_none()
        {
            let gap_max = if lease.is_large { 2 * TIME_STEP } else { Duration::ZERO };
            assert!(*last - *first <= gap_max, "the keys of {id:?} expire {:?} apart", *last - *first);
        }
    }

    /// A lock stays until its work has returned, and a shutdown waits for that.
    fn check_working(&self, id: LeaseId, lease: &Lease) {
        assert!(lease.keys.iter().all(|key| self.store.get(key).is_some()), "{id:?} is free during its work");
        assert!(self.ledger.is_working());
    }

    /// While a registration lives, its key exists or it reports a problem. It can report another client's
    /// write only once the write has reached its view.
    pub(super) fn check_problem(&mut self, id: LeaseId) {
        self.step(Input::Check(id));
        let lease = &self.leases[&id];
        if lease.kind == LeaseKind::Registration && (lease.disturbed.is_none() || self.store.is_settled()) {
            let problem = self.ledger.problem(id, &key_of(id, 0), self.clocks);
            assert!(self.is_registered(id) || problem.is_some(), "{id:?} has no key and no problem");
        }
    }

    /// After a calm period, each registration has its key and no problem, whatever has happened before.
    pub(super) fn check_registrations(&self) {
        for (&id, lease) in &self.leases {
            let has_begun = lease.is_announced || !lease.keys.is_empty();
            if lease.kind == LeaseKind::Registration && has_begun && !lease.is_released && !lease.is_refused {
                assert!(self.is_registered(id), "the key of {id:?} is not back");
                assert_eq!(self.ledger.problem(id, &key_of(id, 0), self.clocks), None);
                assert_eq!(lease.loss, None);
            }
        }
    }

    /// Whether the key of a registration exists with its current value.
    fn is_registered(&self, id: LeaseId) -> bool {
        let lease = &self.leases[&id];
        let Some(node) = self.store.get(&key_of(id, 0)) else { return false };
        let has_first_value = lease.keys.is_empty() && node.value() == b"announced";
        has_first_value || lease.puts.iter().any(|put| put.2 == node.value())
    }

    /// A moment after its release, no key of a lease is left, also if the first deletion has failed.
    pub(super) fn check_deleted(&self, keys: &[Key]) {
        let left: Vec<_> = keys.iter().filter(|key| self.store.get(key).is_some()).collect();
        assert!(left.is_empty(), "not deleted: {left:?}");
    }

    /// When all leases are released, each call is done, and no key and no directory of a lock waits for its expiry.
    pub(super) fn check_released(&self) {
        assert!(self.calls.is_empty(), "calls without a result: {:?}", self.calls);
        if !self.is_stormy && !self.is_disturbed {
            let is_left = |node: &&Node| !node.is_dir() || node.key().starts_with("/locks");
            let left: Vec<&Key> = self.store.root().descendants().filter(is_left).map(Node::key).collect();
            assert!(left.is_empty(), "left behind: {left:?}");
        }
    }
}
