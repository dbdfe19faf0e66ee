//! [`TrackedLease`] tracks a single lease: its keys, its write in flight, and the puts queued behind that write.
//!
//! Much of this file deals with writes whose outcome is unknown, for example after a timeout. Such a write
//! may have created or renewed keys. The lease finds out by checking the local tree, and from the errors of
//! later writes.

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use super::operations::{self, OVERHEAD_BYTES};
use super::time::Timer;
use super::{CallId, LeaseKind, LeaseStatus, Now, Output, Release, Target, Time, WriteFailure, is_same_file};
use crate::base::model::event::Change;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::error::Error;
use crate::locks::Loss;
use crate::state::tree::{Check, Expect, Purpose, Transaction, Value};

/// In a lease with up to this many keys, a put also renews all other keys, so that they share one deadline.
///
/// That would be too expensive in a larger lease. There, the new key gets the lease's remaining TTL, and the
/// next renewal aligns the deadlines.
const KEYS_RENEWED_BY_PUT_MAX: usize = 32;

/// Maximum number of puts that can be queued in one lease. A caller waits for each of them, so only a runaway
/// application reaches this limit.
const QUEUED_PUTS_MAX: usize = 65_536;

/// Maximum number of puts with an unknown outcome that a lease remembers. Puts are sent one at a time, and
/// each of these ran into a timeout, so only a few accumulate within one TTL.
const UNKNOWN_PUTS_MAX: usize = 64;

/// Longest backoff between two attempts of a registration to get its key. Without this limit, a service with a
/// long TTL would stay invisible for a long time after the cluster has returned or the key has become free.
const REGISTRATION_RETRY_MAX: Duration = Duration::from_secs(1);

/// The state of one lease: its keys, its timers and its pending writes.
#[derive(Debug)]
pub(super) struct TrackedLease {
    kind: LeaseKind,
    pub(super) ttl: Duration,
    /// Nodes that the lease keeps alive, as they were last seen.
    keys: BTreeMap<Key, Node>,
    /// An upper bound of the encoded size of the operations that renew all `keys`.
    pub(super) renewal_bytes: usize,
    /// The state of the key in the store, if the lease is a registration.
    presence: KeyPresence,
    /// The index at which `presence` was last seen to change.
    presence_index: Index,
    /// The key and value of a registration that has never been written. Each renewal tries to write them,
    /// until the lease owns a key.
    announced: Option<(Key, Vec<u8>)>,
    /// Set while the store refuses the background writes of a registration, or another client has its key. No
    /// caller waits for these writes, so the problem would otherwise go unnoticed.
    warning: Option<String>,
    /// A change of `warning` that still has to be reported with [`Output::Notice`].
    pub(super) notice: Option<String>,
    /// The content of the last [`Output::Warning`].
    pub(super) posted_warning: Option<String>,
    /// If the lease belongs to a lock, its key in the lock's queue. This is kept even after the key is lost,
    /// because the release still has to delete the directories above it.
    pub(super) contender: Option<Node>,
    /// True from [`Input::Work`](super::Input::Work) until the lease is released.
    pub(super) is_working: bool,
    /// When the last successful renewal of all keys was sent. No key expires earlier than one TTL after this
    /// time.
    renewed: Time,
    next_renewal: Timer,
    /// True if the store refused the last renewal. The next renewal is then sent on its own, so that it
    /// cannot make the renewals of other leases fail.
    was_refused: bool,
    /// True if the last write was a renewal. When both a put and a renewal are ready, they alternate, so that
    /// neither starves.
    was_renewal: bool,
    /// The write in flight. A lease sends only one put or renewal at a time.
    write: Option<SentWrite>,
    /// The puts that have not been sent yet, oldest first.
    queued_puts: VecDeque<LeasePut>,
    /// See [`Input::Join`](super::Input::Join). That put is sent only once, because a worker has no key that could be stale.
    pub(super) attached: Option<Transaction>,
    /// True if a write has ended with an unknown outcome, and none has succeeded since. That write may have
    /// been applied, so the modification indexes in `keys` may be stale.
    has_unknown_outcome: bool,
    /// The puts whose outcome is unknown, oldest first. Their keys may still appear in the store.
    unknown_puts: VecDeque<SentWrite>,
    /// True if an overdue put was dropped from `unknown_puts`, and no write has succeeded since.
    has_forgotten_put: bool,
    /// Why the lease or one of its keys was first lost.
    loss: Option<Loss>,
    /// True once the lease has stopped renewing and writing keys for good. `loss` is always set then.
    has_ended: bool,
    /// True if a loss or a new key still has to be reported with [`Output::Changed`].
    pub(super) has_unreported_change: bool,
}

/// Tracking when the lease must be renewed, and when it is lost.
impl TrackedLease {
    pub(super) fn new(kind: LeaseKind, ttl: Duration) -> Self {
        Self {
            kind,
            ttl,
            keys: BTreeMap::new(),
            renewal_bytes: 0,
            presence: KeyPresence::Present,
            presence_index: Index::default(),
            announced: None,
            warning: None,
            notice: None,
            posted_warning: None,
            contender: None,
            is_working: false,
            renewed: Time::default(),
            next_renewal: Timer::default(),
            was_refused: false,
            was_renewal: false,
            write: None,
            queued_puts: VecDeque::new(),
            attached: None,
            has_unknown_outcome: false,
            unknown_puts: VecDeque::new(),
            has_forgotten_put: false,
            loss: None,
            has_ended: false,
            has_unreported_change: false,
        }
    }

    pub(super) fn status(&self, now: Time) -> LeaseStatus {
        let renewed = if self.keys.is_empty() { now } else { self.renewed };
        let remaining = if self.is_usable() { validity(renewed, self.ttl).left(now) } else { Duration::ZERO };
        LeaseStatus { loss: self.current_loss(), remaining }
    }

    /// Returns the lease's final loss, or else the temporary loss of a registration whose key is taken.
    fn current_loss(&self) -> Option<Loss> {
        if self.loss.is_none() && self.presence == KeyPresence::Taken {
            return Some(Loss::Deleted { key: self.keys().next()?.clone(), index: self.presence_index });
        }
        self.loss.clone()
    }

    /// Returns true if the holder may rely on the lease, and write through it.
    fn is_usable(&self) -> bool {
        !self.has_ended && self.loss != Some(Loss::Closed) && self.presence != KeyPresence::Taken
    }

    /// Returns true if the lease is running, and has `key` or is writing it.
    pub(super) fn uses(&self, key: &Key) -> bool {
        !self.has_ended && (self.keys.contains_key(key) || self.key_in_progress() == Some(key))
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.keys.keys()
    }

    /// Returns the time until the lease expires or its renewal timer fires, whichever comes first. Returns
    /// `None` if neither is scheduled.
    pub(super) fn time_left(&self, now: Time) -> Option<Duration> {
        self.time_to_expiry(now).into_iter().chain(self.time_to_renewal(now)).min()
    }

    /// Returns the time until the lease counts as expired. Returns `None` if it has ended, holds no keys, or
    /// is a registration, which writes its key again instead of expiring.
    fn time_to_expiry(&self, now: Time) -> Option<Duration> {
        if !self.is_alive() || self.kind == LeaseKind::Registration {
            return None;
        }
        Some(validity(self.renewed, self.ttl).left(now))
    }

    /// Returns the time until the next renewal, or `None` if a write is in flight or there is nothing to
    /// renew.
    fn time_to_renewal(&self, now: Time) -> Option<Duration> {
        // A put with an unknown outcome may still create the first key, so keep the timer running to check
        // for that key.
        let may_get_key = self.keys.is_empty() && !self.unknown_puts.is_empty();
        if self.write.is_none() && (self.is_alive() || may_get_key || self.announced.is_some()) {
            Some(self.next_renewal.left(now))
        } else {
            None
        }
    }

    pub(super) fn is_due(&self, now: Time) -> bool {
        self.time_to_renewal(now) == Some(Duration::ZERO)
    }

    /// Returns true if the lease has not ended and holds at least one key.
    fn is_alive(&self) -> bool {
        !self.has_ended && !self.keys.is_empty()
    }

    /// Returns true if the lease can be renewed right now in the same transaction as other leases.
    pub(super) fn can_batch_renewal(&self) -> bool {
        self.is_alive() && self.write.is_none() && !self.was_refused && self.presence == KeyPresence::Present
    }

    pub(super) fn is_writing(&self) -> bool {
        self.write.is_some()
    }

    /// Returns true if a key of this lease may still appear in the store, because a write is in flight or the
    /// outcome of a put is unknown.
    pub(super) fn expects_key(&self) -> bool {
        self.write.is_some() || !self.unknown_puts.is_empty()
    }

    /// Ends the lease if it was not renewed in time.
    pub(super) fn check_expiry(&mut self, now: Time) {
        if self.time_to_expiry(now) == Some(Duration::ZERO) {
            self.end(Loss::Expired);
        }
    }

    /// Ends the lease because the store was restored or recovered, which may have rolled its keys back.
    ///
    /// A service registration continues, because it guarantees no exclusive ownership and can simply write
    /// its key again.
    pub(super) fn handle_restore(&mut self) {
        // The write in flight may have failed because of a change that the restored tree no longer shows.
        if let Some(write) = &mut self.write {
            write.is_stale = true;
        }

        if self.kind == LeaseKind::Registration {
            self.next_renewal = Timer::default();
        } else {
            self.end(Loss::Expired);
        }
    }

    pub(super) fn end(&mut self, loss: Loss) {
        self.has_ended = true;
        self.announced = None;
        self.lose(loss);
    }

    /// Records `loss` unless an earlier loss is already recorded. This alone does not end the lease.
    pub(super) fn lose(&mut self, loss: Loss) {
        if self.loss.is_none() {
            self.loss = Some(loss);
            self.has_unreported_change = true;
        }
    }
}

/// Reporting why a registration lacks its key.
impl TrackedLease {
    /// Returns why this registration is not certain to have `key` in the store, or `None` if it is.
    pub(super) fn problem(&self, key: &Key, now: Time) -> Option<String> {
        if let Some(warning) = self.warning() {
            return Some(warning.to_owned());
        }

        if self.has_ended {
            Some(format!("{key} is no longer registered: the store is closed or has stopped"))
        } else if self.keys.is_empty() || self.presence != KeyPresence::Present {
            Some(format!("{key} is not registered: waiting for the store to write it"))
        } else if validity(self.renewed, self.ttl).left(now).is_zero() {
            Some(format!("{key} may have expired: waiting for the store to renew it"))
        } else {
            None
        }
    }

    /// Returns the problem if it may need an operator. An outage is left out, because the store reports
    /// outages itself.
    pub(super) fn warning(&self) -> Option<&str> {
        if self.has_ended { None } else { self.warning.as_deref() }
    }

    /// Remembers that the store has refused a background write with `error`, if this lease is a registration.
    fn record_refusal(&mut self, error: &Error) {
        let announced = self.announced.as_ref().map(|(key, _)| key);
        if self.kind == LeaseKind::Registration
            && let Some(key) = announced.or(self.keys.keys().next())
        {
            self.warn(format!("{key} cannot be registered: {error:#}"));
        }
    }

    fn warn(&mut self, message: String) {
        if self.has_ended || self.warning.as_ref() == Some(&message) {
            return;
        }

        self.notice = Some(message.clone());
        self.warning = Some(message);
    }

    /// Forgets an earlier warning, because the store has accepted a write.
    fn clear_warning(&mut self) {
        if self.warning.take().is_some()
            && !self.has_ended
            && let Some(key) = self.keys.keys().next()
        {
            self.notice = Some(format!("{key} is registered now"));
        }
    }
}

/// Building writes, and handling their results.
impl TrackedLease {
    /// Queues a put, or fails it with [`Error::Busy`] if the queue is full.
    pub(super) fn add_put(
        &mut self,
        call: CallId,
        target: Target,
        value: Vec<u8>,
        outputs: &mut Vec<Output>,
    ) {
        if self.queued_puts.len() < QUEUED_PUTS_MAX {
            self.queued_puts.push_back(LeasePut { call: Some(call), target, value });
        } else {
            outputs.push(Output::Done(call, Err(Error::Busy)));
        }
    }

    /// Starts the first write of a registration, and returns its transaction. If that write fails, the
    /// renewals retry it. Returns `None` if the lease has ended.
    pub(super) fn announce(&mut self, key: Key, value: Vec<u8>, now: &Now) -> Option<Transaction> {
        if self.has_ended {
            return None;
        }
        self.announced = Some((key, value));
        self.renewal(now)
    }

    /// Drops the put of `call` if it is still queued. If it was already sent, only its result is discarded.
    pub(super) fn cancel(&mut self, call: CallId) {
        self.queued_puts.retain(|put| put.call != Some(call));
        if let Some(SentWrite { put: Some(put), .. }) = &mut self.write {
            put.call.take_if(|other| *other == call);
        }
    }

    /// Starts the next queued put, and returns its transaction. Returns `None` if no put is left, a write is
    /// in flight, or a renewal must go first.
    ///
    /// A put fails with an error in `outputs` if the lease has ended or would grow beyond `limit` bytes.
    pub(super) fn next_put(
        &mut self,
        now: &Now,
        limit: usize,
        outputs: &mut Vec<Output>,
    ) -> Option<Transaction> {
        let is_renewal_next = self.is_due(now.time) && !self.was_renewal && !self.keys.is_empty();
        if !self.has_ended && (self.write.is_some() || is_renewal_next) {
            return None;
        }

        while let Some(put) = self.queued_puts.pop_front() {
            let actual = OVERHEAD_BYTES + self.renewal_bytes + operations::put_bytes(&put.target, &put.value);
            let error = match self.lost_error(&put) {
                Some(error) => error,
                None if actual > limit => {
                    Error::TooLarge { what: "lease", actual, limit, setting: "transaction_bytes" }
                }
                None => {
                    self.was_renewal = false;
                    return Some(self.start_write(Some(put), now));
                }
            };
            if let Some(call) = put.call {
                outputs.push(Output::Done(call, Err(error)));
            }
        }
        None
    }

    /// Starts a renewal, and returns its transaction. If the key of a registration has disappeared or was
    /// never written, the transaction writes it. Returns `None` if the lease has ended or has nothing to renew.
    ///
    /// Call [`TrackedLease::observe`] first, so that the transaction is based on the current state of the keys.
    pub(super) fn renewal(&mut self, now: &Now) -> Option<Transaction> {
        // Schedule a retry in case this renewal fails. A success replaces it with the regular interval.
        self.next_renewal = Timer::new(now.time, self.ttl / 10);
        if self.has_ended {
            return None;
        }
        if self.announced.is_some() || self.presence != KeyPresence::Present {
            self.next_renewal = Timer::new(now.time, REGISTRATION_RETRY_MAX.min(self.ttl / 10));
        }

        if let Some((key, value)) = self.announced.clone() {
            let put = LeasePut { call: None, target: Target::Key(key), value };
            return Some(self.start_write(Some(put), now));
        }

        let node = self.keys.values().next()?;
        let put = match self.presence {
            KeyPresence::Present => None,
            KeyPresence::Missing | KeyPresence::RolledBack(_) => Some(LeasePut {
                call: None,
                target: Target::Key(node.key().clone()),
                value: node.value().to_vec(),
            }),
            KeyPresence::Taken => return None,
        };
        self.was_renewal = true;
        Some(self.start_write(put, now))
    }

    /// Builds the transaction for `put`, or for a plain renewal if `put` is `None`, and records it as in
    /// flight.
    fn start_write(&mut self, put: Option<LeasePut>, now: &Now) -> Transaction {
        let renews_all = put.is_none() || self.keys.len() <= KEYS_RENEWED_BY_PUT_MAX;
        let start = if renews_all { now.time } else { self.renewed };
        // Subtract the part of the TTL that has already passed. If the monotonic clock understates that time,
        // the key only lives longer, which is safe.
        let ttl = self.ttl.saturating_sub(now.time.monotonic.saturating_sub(start.monotonic));

        let mut transaction = Transaction::default();
        let replaced = put.as_ref().and_then(|put| self.keys.get(put.key()?));
        if let Some(put) = &put {
            transaction.operations = operations::put(&put.target, &put.value, ttl);
            if let Some(attached) = self.attached.take() {
                transaction.checks = attached.checks;
                transaction.operations.extend(attached.operations);
            }
        }
        // When the put rewrites a key of this lease, require that no other client has written it meanwhile.
        if let Some(node) = replaced {
            transaction.checks.push(self.presence.check(node));
        }
        if renews_all {
            let others = self.keys.values().filter(|node| replaced.map(Node::key) != Some(node.key()));
            transaction.operations.extend(others.map(|node| operations::renew(node, ttl)));
        }
        transaction.purpose = match self.kind {
            // Other leases need no grace period, because their holders give them up when the TTL has passed.
            LeaseKind::Registration => Purpose::Registration,
            LeaseKind::Worker => Purpose::Claim,
            LeaseKind::Keys | LeaseKind::Contender => Purpose::Edit,
        };

        let last_queued = self.queued_puts.back().and_then(|put| put.call);
        self.write =
            Some(SentWrite { put, start, index: now.index, renews_all, is_stale: false, last_queued });
        transaction
    }

    /// Records that the write in flight was applied, and reports the result to a waiting caller. `changes`
    /// contains only the changes to this lease's keys.
    pub(super) fn handle_success(&mut self, changes: &[Arc<Change>], now: &Now, outputs: &mut Vec<Output>) {
        if mem::take(&mut self.has_unknown_outcome) {
            // No write is applied after a later one, so this success settles all earlier writes with an
            // unknown outcome: either the local tree shows them now, or they will never be applied.
            self.observe(now);
            self.unknown_puts.clear();
            self.has_forgotten_put = false;
        }

        let SentWrite { put, start, renews_all, .. } = self.write.take().expect("a response follows a write");
        if put.is_some() {
            self.insert(changes[0].node.clone());
        }
        for Change { node, .. } in changes.iter().map(Arc::as_ref) {
            if let Some(known) = self.keys.get_mut(node.key())
                && known.modified() < node.modified()
            {
                *known = node.clone();
            }
        }
        // The key of a registration may have changed while this response was in flight.
        if renews_all && self.presence == KeyPresence::Present {
            self.renewed = start;
            self.next_renewal = Timer::new(start, self.ttl / 3);
            self.was_refused = false;
            self.clear_warning();
        }

        self.check_expiry(now.time);
        if let Some(put @ LeasePut { call: Some(call), .. }) = put {
            let result = match self.lost_error(&put) {
                Some(error) => Err(error),
                None => Ok(Some(Arc::clone(&changes[0]))),
            };
            outputs.push(Output::Done(call, result));
        }
    }

    /// After the write in flight has timed out, fails the puts that were already queued when it was sent.
    /// They have waited just as long. If they were sent one by one, each would add another timeout to the
    /// wait.
    pub(super) fn fail_queued_puts(&mut self, cause: &Arc<Error>, outputs: &mut Vec<Output>) {
        let last = self.write.as_ref().and_then(|write| write.last_queued);
        let count = self.queued_puts.partition_point(|put| put.call <= last);
        for put in self.queued_puts.drain(..count) {
            if let Some(call) = put.call {
                let error = Error::Unavailable { may_have_applied: false, cause: Arc::clone(cause) };
                outputs.push(Output::Done(call, Err(error)));
            }
        }
    }

    /// Records that the write in flight has failed. `was_batched` is true if it also renewed other leases.
    ///
    /// Returns the call that should receive the error, or `None` if no caller waits or the put was queued
    /// again.
    pub(super) fn handle_failure(&mut self, error: &Error, was_batched: bool, now: &Now) -> Option<CallId> {
        let failure = WriteFailure::of(error);
        let mut write = self.write.take().expect("a response follows a write");
        let call = write.put.as_ref().and_then(|put| put.call);

        match failure {
            WriteFailure::Conflict | WriteFailure::Refused => {
                // Find out whether the write was based on stale state. For a missing key, assume so after any
                // conflict: another client may have created and deleted the key, which leaves no trace in the
                // tree.
                write.is_stale |= failure == WriteFailure::Conflict && self.presence != KeyPresence::Present;
                write.is_stale |= self.observe(now);
                if let Error::CompareFailed { current: Some(current), .. } = error {
                    write.is_stale |= self.correct_indexes(current, write.put.is_none(), now.index);
                }

                // Retry a renewal immediately if another lease or stale state may have caused the refusal.
                self.was_refused |= self.was_renewal;
                if self.was_renewal && (was_batched || write.is_stale) {
                    self.next_renewal = Timer::default();
                }

                if failure == WriteFailure::Refused && call.is_none() && !was_batched && !write.is_stale {
                    self.record_refusal(error);
                }

                // If a key has changed or the lease has ended, the put itself is not at fault. Queue it
                // again, so that `next_put` either retries it or reports the loss.
                if (write.is_stale || self.has_ended) && call.is_some() {
                    self.queued_puts.push_front(write.put?);
                    return None;
                }
            }
            WriteFailure::Unknown => {
                self.has_unknown_outcome = true;
                if write.put.is_some() && self.unknown_puts.len() < UNKNOWN_PUTS_MAX {
                    self.unknown_puts.push_back(write);
                }
            }
            WriteFailure::Permanent if !self.keys.is_empty() || self.announced.is_some() => {
                self.end(Loss::Closed)
            }
            WriteFailure::Permanent | WriteFailure::Unavailable => {}
        }
        call
    }

    /// Returns a delete transaction for every key that the lease may own, including the keys of unconfirmed
    /// puts. Hands the keys over to `release`, so that their deletion can be retried.
    pub(super) fn deletions(&mut self, now: &Now, release: &mut Release) -> Vec<(Key, Transaction)> {
        self.observe(now);

        // An unconfirmed write may have changed the indexes of the keys. In that case, identify them by
        // value.
        let knows_indexes = self.write.is_none() && !self.has_unknown_outcome;
        let mut deletions = Vec::new();
        if self.presence == KeyPresence::Present {
            for (key, node) in &self.keys {
                let delete = if knows_indexes {
                    operations::delete(node)
                } else {
                    operations::delete_by_value(node.key(), node.value())
                };
                deletions.push((key.clone(), delete));
            }
        }
        for write in self.unknown_puts.iter().chain(&self.write) {
            if let Some(put) = &write.put
                && let Some(key) = put.key()
            {
                deletions.push((key.clone(), operations::delete_by_value(key, &put.value)));
            }
        }

        // The key of a registration would get a grace period after an outage, so it must not be left to expire.
        if self.kind == LeaseKind::Registration {
            let puts = self.unknown_puts.iter().filter_map(|write| write.put.as_ref());
            release.unconfirmed.extend(puts.map(|put| (put.target.key().clone(), put.value.clone())));
        }
        release.nodes.extend(mem::take(&mut self.keys).into_values());
        // The store chooses the name of a sequential key, so an unconfirmed one cannot be deleted yet. Keep
        // its put, so that the key is deleted when it appears.
        self.unknown_puts.retain(|write| write.put.as_ref().is_some_and(|put| put.key().is_none()));
        deletions
    }

    /// Returns the error with which `put` fails, or `None` if the lease can be used.
    fn lost_error(&self, put: &LeasePut) -> Option<Error> {
        if self.is_usable() {
            return None;
        }
        let loss = self.current_loss()?;
        Some(Error::LeaseLost { key: put.target.key().clone(), loss })
    }
}

/// Keeping the lease's record of its keys in line with the store.
impl TrackedLease {
    /// Compares the lease's keys with the local tree, and records the changes made by other clients and by
    /// our own writes with an unknown outcome. Returns true if anything has changed.
    pub(super) fn observe(&mut self, now: &Now) -> bool {
        // Check the clock first, so that an expired key is not reported as deleted by another client.
        self.check_expiry(now.time);
        let has_adopted = self.adopt_unknown_puts(now);
        let changed = self.changed_keys(now);
        let has_changed = has_adopted || !changed.is_empty();
        for (key, found) in changed {
            self.update(key, found, now.index);
        }

        if let Some(write) = &mut self.write {
            write.is_stale |= has_changed;
            write.renews_all &= !has_adopted;
        }
        has_changed
    }

    /// Returns the keys whose state in the local tree differs from what the lease has recorded. Each comes
    /// with its current node, or with `None` if the key is gone.
    fn changed_keys(&self, now: &Now) -> Vec<(Key, Option<Node>)> {
        let writing = self.key_in_progress();
        let mut changed = Vec::new();
        for (key, known) in &self.keys {
            // A key cannot be compared while we are writing it, or while the tree is older than our record.
            if Some(key) == writing || known.modified() > now.index {
                continue;
            }

            let found = now.root.descendant(key);
            let presence = KeyPresence::of(known, found);
            // An older modification index is fine, because a mirror does not see renewals.
            let was_renewed = presence == KeyPresence::Present
                && found.is_some_and(|node| node.modified() > known.modified());
            if presence != self.presence || was_renewed {
                changed.push((key.clone(), found.cloned()));
            }
        }
        changed
    }

    /// Corrects the recorded modification index of a key from `current`, the node that the store returned for
    /// a failed condition. A mirror has no other way to learn that index, because it does not see
    /// renewals.
    ///
    /// Returns true if the recorded index was wrong. The caller must first have compared the keys with the
    /// local tree, whose latest change is `index`.
    fn correct_indexes(&mut self, current: &Node, was_renewal: bool, index: Index) -> bool {
        let is_stale = |known: &Node| is_same_file(known, current) && known.modified() != current.modified();
        if !self.keys.get(current.key()).is_some_and(is_stale) {
            return false;
        }

        // If a renewal with an unknown outcome was applied, it gave the keys consecutive indexes. So guess
        // the indexes of the following keys too, which saves one refused renewal per key. A wrong guess is
        // safe as long as it does not exceed `index`, because no node written later can match it.
        let count = if was_renewal && self.has_unknown_outcome { usize::MAX } else { 1 };
        let mut modified = current.modified();
        for (_, known) in self.keys.range_mut(current.key().clone()..).take(count) {
            if known.created() <= modified {
                known.make_mut().modified = modified;
            }
            modified = modified.next();
            if modified > index {
                break;
            }
        }
        true
    }

    /// Returns the key that the put in flight is writing. Until the store responds, the lease cannot tell
    /// whether a new node at this key comes from that put or from another write.
    fn key_in_progress(&self) -> Option<&Key> {
        self.write.as_ref()?.put.as_ref()?.key()
    }

    /// Searches the local tree for keys that were created by puts with an unknown outcome, and adds them to
    /// the lease. Returns true if it found any.
    fn adopt_unknown_puts(&mut self, now: &Now) -> bool {
        let mut unknown_puts = mem::take(&mut self.unknown_puts);
        // Give up on these puts only when all of them are too old to yield a valid key. If an older put were
        // dropped alone, a newer one could mistake the older put's node for its own.
        let is_overdue = |write: &SentWrite| validity(write.start, self.ttl).left(now.time).is_zero();
        if self.keys.is_empty() && self.write.is_none() && unknown_puts.iter().all(is_overdue) {
            self.has_forgotten_put |= !unknown_puts.is_empty();
            unknown_puts.clear();
        }

        let mut has_adopted = false;
        unknown_puts.retain(|write| {
            let Some(node) = write.find(&now.root) else { return true };
            let is_new = self.keys.get(node.key()).is_none_or(|old| old.created() < node.created());
            if !is_new || Some(node.key()) == self.key_in_progress() {
                return true;
            }

            // Take over the key, and renew it immediately.
            if self.keys.is_empty() {
                self.renewed = write.start;
            }
            self.next_renewal = Timer::default();
            self.insert(node.clone());
            has_adopted = true;

            // The node may come from a forgotten put with the same key and value, and this put may still replace
            // that node. Only the value of a sequential key identifies its put.
            self.has_forgotten_put && write.put.as_ref().is_some_and(|put| put.key().is_some())
        });
        self.unknown_puts = unknown_puts;
        has_adopted
    }

    /// Handles a `key` whose state in the store differs from the lease's record. `found` is its node as of
    /// `index`, or `None` if it is gone.
    ///
    /// The key is lost, unless it was merely renewed or belongs to a registration.
    fn update(&mut self, key: Key, found: Option<Node>, index: Index) {
        let presence = KeyPresence::of(&self.keys[&key], found.as_ref());
        if self.kind == LeaseKind::Registration && presence != self.presence {
            if presence == KeyPresence::Taken {
                self.has_unreported_change = true;
                self.warn(format!("another client has written {key}; waiting until the key is free"));
            }
            self.presence = presence.clone();
            self.presence_index = index;
            self.next_renewal = Timer::default();
        }

        match found {
            Some(node) if presence == KeyPresence::Present => {
                self.keys.insert(key, node);
            }
            _ if self.kind == LeaseKind::Registration => {}
            _ => {
                self.keys.remove(&key);
                self.renewal_bytes -= operations::bytes(&key);
                self.has_ended |= self.kind != LeaseKind::Keys;
                self.lose(Loss::Deleted { key, index });
            }
        }
    }

    fn insert(&mut self, node: Node) {
        let key = node.key().clone();
        if self.kind == LeaseKind::Contender {
            self.contender = Some(node.clone());
        }
        if !self.keys.contains_key(&key) {
            self.renewal_bytes += operations::bytes(&key);
            self.has_unreported_change = true;
        }
        self.keys.insert(key, node);
        self.presence = KeyPresence::Present;
        self.announced = None;
    }
}

/// A request to write one key of a lease.
#[derive(Debug)]
struct LeasePut {
    /// The call that receives the result, or `None` if no caller is waiting.
    call: Option<CallId>,
    target: Target,
    value: Vec<u8>,
}

impl LeasePut {
    /// Returns the key to write, or `None` for a sequential key, whose name is chosen by the store.
    fn key(&self) -> Option<&Key> {
        match &self.target {
            Target::Key(key) => Some(key),
            Target::InOrder(_) => None,
        }
    }
}

/// A put or renewal that was sent to the store, and whose outcome is not known yet.
#[derive(Debug)]
struct SentWrite {
    /// The key and value being written, or `None` if this write only renews existing keys.
    put: Option<LeasePut>,
    /// The keys in this write last for at least the lease's TTL, counted from this time.
    start: Time,
    /// The index of the latest change that this process had seen when the write was sent.
    index: Index,
    /// True if the write resets every key of the lease to the full TTL.
    renews_all: bool,
    /// True if a key of the lease was seen to change after the write was sent. If the store then refuses the
    /// write, its conditions were probably stale, so it is worth retrying.
    is_stale: bool,
    /// The newest put that was already queued when this write was sent. If the write times out, the queued
    /// puts up to this one fail with it.
    last_queued: Option<CallId>,
}

impl SentWrite {
    /// Looks below `root` for the file that this write has created. Returns `None` if the file is not there,
    /// or if the write was only a renewal.
    fn find<'a>(&self, root: &'a Node) -> Option<&'a Node> {
        let put = self.put.as_ref()?;
        let is_written = |node: &&Node| {
            node.created() > self.index
                && !node.is_dir()
                && node.deadline().is_some()
                && node.value() == put.value
        };

        let node = root.descendant(put.target.key())?;
        match put.target {
            Target::Key(_) => Some(node).filter(is_written),
            Target::InOrder(_) => node.children().find(is_written),
        }
    }
}

/// The state of a registration's key in the store. None of these states is final, so a registration outlasts
/// whatever happens to its key. Other leases give up a key that has changed, so their keys are always
/// `Present`.
#[derive(Clone, Debug, PartialEq, Eq)]
enum KeyPresence {
    /// The key holds the node that the registration has written.
    Present,
    /// The key does not exist, so the registration writes it again.
    Missing,
    /// A restore has brought back an earlier file with this value. The registration overwrites that file.
    RolledBack(Vec<u8>),
    /// Another client has written the key. The registration waits until that client's node is gone.
    Taken,
}

impl KeyPresence {
    /// Compares the node that a registration has `written` with the node that is `found` at its key later.
    fn of(written: &Node, found: Option<&Node>) -> Self {
        match found {
            None => Self::Missing,
            Some(node) if is_same_file(node, written) => Self::Present,
            Some(node) if !node.is_dir() && node.created() < written.created() => {
                Self::RolledBack(node.value().to_vec())
            }
            Some(_) => Self::Taken,
        }
    }

    /// Returns the check that keeps a new put of the key of `written` from overwriting another client's write.
    fn check(&self, written: &Node) -> Check {
        let expect = match self {
            Self::Present => return operations::unchanged(written),
            Self::Missing | Self::Taken => Expect::Absent,
            // The index is of no use here, because a mirror would not see a renewal that changes it.
            Self::RolledBack(value) => Expect::Value(Value::new(value.as_slice())),
        };
        Check { key: written.key().clone(), expect }
    }
}

/// Returns a timer for the period in which keys written at `start` are certain to exist: nine tenths of
/// `ttl`. The last tenth is a margin for clock drift, and gives the holder time to stop its work.
fn validity(start: Time, ttl: Duration) -> Timer {
    Timer::new(start, ttl / 10 * 9)
}
