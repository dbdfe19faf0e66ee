//! [`Account`]: the keys of one lease, its write in progress, and the puts behind that.

use std::collections::{BTreeMap, VecDeque};
use std::iter::successors;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use super::operations::{self, OVERHEAD_BYTES};
use super::time::Timer;
use super::write::{Failure, Put, Write};
use super::{CallId, Kind, Now, Output, Status, Target, Time, is_same_file};
use crate::base::model::event::Change;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::error::Error;
use crate::locks::Loss;
use crate::state::tree::{Check, Expect, Transaction};

/// Maximum number of keys that a put renews, so that all have its deadline. In a larger lease that would cost too
/// much: the new key gets the rest of the TTL, and the next renewal makes the deadlines equal.
const KEYS_RENEWED_BY_PUT_MAX: usize = 32;

/// Maximum number of puts that wait in one lease. Each has a caller, so only a runaway program reaches it.
const WAITING_PUTS_MAX: usize = 65_536;

/// Maximum number of remembered puts with an unknown outcome. Each has taken a timeout, so few add up in one TTL.
const UNKNOWN_PUTS_MAX: usize = 64;

/// Bookkeeping of one lease.
#[derive(Debug)]
pub(super) struct Account {
    kind: Kind,
    pub(super) ttl: Duration,
    /// Nodes that the lease keeps alive, as they were last seen.
    keys: BTreeMap<Key, Node>,
    /// Upper bound of the size of their renewal.
    pub(super) renewal_bytes: usize,
    /// Whether the key of a registration has to be written again.
    is_missing: bool,
    /// Key of a contender, also after its loss. Its directories are still to be deleted.
    pub(super) contender: Option<Node>,
    /// Time before the last write that has renewed all keys. None expires earlier than one TTL after it.
    renewed: Time,
    next_renewal: Timer,
    /// Whether the last renewal was refused. The next one then shares its write with no other lease.
    was_refused: bool,
    /// Whether the last write was a renewal. Puts and renewals take turns while both are waiting.
    was_renewal: bool,
    write: Option<Write>,
    waiting: VecDeque<Put>,
    /// Whether a write since the last successful one has an unknown outcome. The indexes in `keys` may be old then.
    is_unsure: bool,
    /// The puts among those writes, oldest first.
    unknown: VecDeque<Write>,
    loss: Option<Loss>,
    /// Whether nothing is renewed or put any more. It implies a loss.
    has_ended: bool,
    /// Whether there is a loss or a new key that the driver has not heard of.
    pub(super) has_news: bool,
}

/// Time and losses.
impl Account {
    pub(super) fn new(kind: Kind, ttl: Duration) -> Self {
        Self {
            kind,
            ttl,
            keys: BTreeMap::new(),
            renewal_bytes: 0,
            is_missing: false,
            contender: None,
            renewed: Time::default(),
            next_renewal: Timer::default(),
            was_refused: false,
            was_renewal: false,
            write: None,
            waiting: VecDeque::new(),
            is_unsure: false,
            unknown: VecDeque::new(),
            loss: None,
            has_ended: false,
            has_news: false,
        }
    }

    pub(super) fn status(&self, now: Time) -> Status {
        let renewed = if self.keys.is_empty() { now } else { self.renewed };
        let remaining = if self.has_ended { Duration::ZERO } else { validity(renewed, self.ttl).left(now) };
        Status { loss: self.loss.clone(), remaining }
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.keys.keys()
    }

    /// Time until the lease expires, or has something to renew or look for.
    pub(super) fn time_left(&self, now: Time) -> Option<Duration> {
        self.time_to_expiry(now).into_iter().chain(self.time_to_renewal(now)).min()
    }

    fn time_to_expiry(&self, now: Time) -> Option<Duration> {
        let can_expire = self.is_alive() && self.kind != Kind::Registration;
        can_expire.then(|| validity(self.renewed, self.ttl).left(now))
    }

    fn time_to_renewal(&self, now: Time) -> Option<Duration> {
        let may_get_key = self.keys.is_empty() && !self.unknown.is_empty();
        (self.write.is_none() && (self.is_alive() || may_get_key)).then(|| self.next_renewal.left(now))
    }

    pub(super) fn is_due(&self, now: Time) -> bool {
        self.time_to_renewal(now) == Some(Duration::ZERO)
    }

    /// Whether there are keys to keep alive.
    fn is_alive(&self) -> bool {
        !self.has_ended && !self.keys.is_empty()
    }

    /// Whether a renewal can be sent now, in one write with those of other leases.
    pub(super) fn can_share_renewal(&self) -> bool {
        self.is_alive() && self.write.is_none() && !self.was_refused && !self.is_missing
    }

    pub(super) fn is_writing(&self) -> bool {
        self.write.is_some()
    }

    /// Whether a key of this lease may still appear.
    pub(super) fn expects_key(&self) -> bool {
        self.write.is_some() || !self.unknown.is_empty()
    }

    /// Ends the lease if it was not renewed in time.
    pub(super) fn check_time(&mut self, now: Time) {
        if self.time_to_expiry(now) == Some(Duration::ZERO) {
            self.end(Loss::Expired);
        }
    }

    /// Ends the lease because the store was restored or recovered. Its keys may have gone back to an earlier state. A
    /// registration promises nothing, and writes its key again.
    pub(super) fn end_with_cluster(&mut self) {
        if self.kind != Kind::Registration {
            self.end(Loss::Expired);
        }
    }

    pub(super) fn end(&mut self, loss: Loss) {
        self.has_ended = true;
        self.lose(loss);
    }

    fn lose(&mut self, loss: Loss) {
        self.has_news |= self.loss.is_none();
        self.loss.get_or_insert(loss);
    }
}

/// Writes and their answers.
impl Account {
    pub(super) fn add_put(
        &mut self,
        call: CallId,
        target: Target,
        value: Vec<u8>,
        outputs: &mut Vec<Output>,
    ) {
        if self.waiting.len() < WAITING_PUTS_MAX {
            self.waiting.push_back(Put { call: Some(call), target, value });
        } else {
            outputs.push(Output::Done(call, Err(Error::Busy)));
        }
    }

    pub(super) fn cancel(&mut self, call: CallId) {
        self.waiting.retain(|put| put.call != Some(call));
        if let Some(Write { put: Some(put), .. }) = &mut self.write {
            put.call.take_if(|other| *other == call);
        }
    }

    /// Returns the write of the next put, if it has its turn. Fails the puts that cannot be written.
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
        while let Some(put) = self.waiting.pop_front() {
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
            outputs.extend(put.call.map(|call| Output::Done(call, Err(error))));
        }
        None
    }

    /// Returns the write that renews the keys, or writes a missing one again. Call [`Account::observe`] first.
    pub(super) fn renewal(&mut self, now: &Now) -> Option<Transaction> {
        self.next_renewal = Timer::new(now.time, self.ttl / 10);
        let node = self.keys.values().next().filter(|_| !self.has_ended)?;
        let again =
            || Put { call: None, target: Target::Key(node.key().clone()), value: node.value().to_vec() };
        let put = self.is_missing.then(again);
        self.was_renewal = true;
        Some(self.start_write(put, now))
    }

    fn start_write(&mut self, put: Option<Put>, now: &Now) -> Transaction {
        let renews_all = put.is_none() || self.keys.len() <= KEYS_RENEWED_BY_PUT_MAX;
        let start = if renews_all { now.time } else { self.renewed };
        // The monotonic clock may show too little, which lengthens the TTL.
        let ttl = self.ttl.saturating_sub(now.time.running.saturating_sub(start.running));
        let mut transaction = Transaction::default();
        let own = put.as_ref().and_then(|put| self.keys.get(put.key()?));
        if let Some(put) = &put {
            transaction.operations = operations::put(&put.target, &put.value, ttl);
            transaction.checks.extend(own.map(|node| match self.is_missing {
                true => Check { key: node.key().clone(), expect: Expect::Absent },
                false => operations::unchanged(node),
            }));
        }
        if renews_all {
            let others = self.keys.values().filter(|node| own.is_none_or(|own| own.key() != node.key()));
            transaction.operations.extend(others.map(|node| operations::renew(node, ttl)));
        }
        let last_waiting = self.waiting.back().and_then(|put| put.call);
        self.write =
            Some(Write { put, start, index: now.index, renews_all, is_outdated: false, last_waiting });
        transaction
    }

    /// Records that the write was applied. `changes` are those of this lease.
    pub(super) fn succeed(&mut self, changes: &[Arc<Change>], now: &Now, outputs: &mut Vec<Output>) {
        if mem::take(&mut self.is_unsure) {
            // The tree now has each earlier write that will ever be applied.
            self.observe(now);
            self.unknown.clear();
        }
        let Write { put, start, renews_all, .. } = self.write.take().expect("an answer follows a write");
        if put.is_some() {
            self.insert(changes[0].node.clone());
        }
        for Change { node, .. } in changes.iter().map(Arc::as_ref) {
            if let Some(known) =
                self.keys.get_mut(node.key()).filter(|known| known.modified() < node.modified())
            {
                *known = node.clone();
            }
        }
        if renews_all {
            (self.renewed, self.next_renewal) = (start, Timer::new(start, self.ttl / 3));
            self.was_refused = false;
        }
        self.check_time(now.time);
        if let Some(put @ Put { call: Some(call), .. }) = put {
            let result = self.lost_error(&put).map_or_else(|| Ok(Some(Arc::clone(&changes[0]))), Err);
            outputs.push(Output::Done(call, result));
        }
    }

    /// Fails the puts that have waited as long as the write, which has timed out. Otherwise each would add a timeout.
    pub(super) fn fail_waiting(&mut self, cause: &Arc<Error>, outputs: &mut Vec<Output>) {
        let last = self.write.as_ref().and_then(|write| write.last_waiting);
        let count = self.waiting.partition_point(|put| put.call <= last);
        let error = || Error::Unavailable { may_have_applied: false, cause: Arc::clone(cause) };
        outputs.extend(
            self.waiting.drain(..count).filter_map(|put| Some(Output::Done(put.call?, Err(error())))),
        );
    }

    /// Records that the write has failed. `was_shared` tells whether it also renewed other leases. Returns the call
    /// that gets the error.
    pub(super) fn fail(&mut self, error: &Error, was_shared: bool, now: &Now) -> Option<CallId> {
        let failure = Failure::of(error);
        let mut write = self.write.take().expect("an answer follows a write");
        let call = write.put.as_ref().and_then(|put| put.call);
        match failure {
            Failure::Conflict | Failure::Refused => {
                // A missing key may have come and gone, which the tree does not show.
                write.is_outdated |= failure == Failure::Conflict && self.is_missing;
                write.is_outdated |= self.observe(now);
                if let Error::CompareFailed { current: Some(current), .. } = error {
                    write.is_outdated |= self.learn(current, write.put.is_none(), now.index);
                }
                self.was_refused |= self.was_renewal;
                if self.was_renewal && (was_shared || write.is_outdated) {
                    self.next_renewal = Timer::default();
                }
                // The cause was another key, or the lease's own end.
                if (write.is_outdated || self.has_ended) && call.is_some() {
                    self.waiting.push_front(write.put?);
                    return None;
                }
            }
            Failure::Unknown => {
                self.is_unsure = true;
                if write.put.is_some() && self.unknown.len() < UNKNOWN_PUTS_MAX {
                    self.unknown.push_back(write);
                }
            }
            Failure::Final if !self.keys.is_empty() => self.end(Loss::Closed),
            Failure::Final | Failure::Unavailable => {}
        }
        call
    }

    /// Returns the deletions of all keys that the lease may have, and moves those that it knows to `nodes`.
    pub(super) fn deletions(&mut self, now: &Now, nodes: &mut Vec<Node>) -> Vec<(Key, Transaction)> {
        self.observe(now);
        let is_exact = self.write.is_none() && !self.is_unsure;
        let delete = |node: &Node| match is_exact {
            true => operations::delete(node),
            false => operations::delete_by_value(node.key(), node.value()),
        };
        let known =
            self.keys.iter().filter(|_| !self.is_missing).map(|(key, node)| (key.clone(), delete(node)));
        let puts = self.unknown.iter().chain(&self.write).filter_map(|write| write.put.as_ref());
        let possible = puts.filter_map(|put| {
            put.key().map(|key| (key.clone(), operations::delete_by_value(key, &put.value)))
        });
        let deletions = known.chain(possible).collect();
        nodes.extend(mem::take(&mut self.keys).into_values());
        // A key in order has no name yet. It is deleted when it appears.
        self.unknown.retain(|write| write.put.as_ref().is_some_and(|put| put.key().is_none()));
        deletions
    }

    fn lost_error(&self, put: &Put) -> Option<Error> {
        let loss = self.loss.clone().filter(|_| self.has_ended)?;
        Some(Error::LeaseLost { key: put.target.key().clone(), loss })
    }
}

/// Keys.
impl Account {
    /// Compares the keys with the tree, and records what other clients and unknown writes have done. Returns whether
    /// anything has changed.
    pub(super) fn observe(&mut self, now: &Now) -> bool {
        // A key that is missing after the lease's time is no other client's doing.
        self.check_time(now.time);
        let has_adopted = self.adopt(now);
        let writing = self.key_in_progress();
        let differs = |(key, known): (&Key, &Node)| {
            let found = now.root.descendant(key);
            // The tree of a mirror lacks the renewals.
            let is_current =
                |node: &Node| node.created() == known.created() && node.modified() <= known.modified();
            let is_known = found.map_or(self.is_missing, is_current);
            let is_comparable = Some(key) != writing && known.modified() <= now.index;
            (is_comparable && !is_known).then(|| (key.clone(), found.cloned()))
        };
        let changed: Vec<(Key, Option<Node>)> = self.keys.iter().filter_map(differs).collect();
        let has_changed = has_adopted || !changed.is_empty();
        changed.into_iter().for_each(|(key, found)| self.update(key, found, now.index));
        if let Some(write) = &mut self.write {
            write.is_outdated |= has_changed;
            write.renews_all &= !has_adopted;
        }
        has_changed
    }

    /// Takes the index of a key from a failed condition, because the tree of a mirror does not show renewals. Returns
    /// whether it is news. The keys must agree with the tree at `index`.
    ///
    /// A renewal with an unknown outcome has given the following keys the following indexes. Assuming so saves a
    /// refused renewal for each of them. A wrong guess up to `index` is safe: no later node has such an index.
    fn learn(&mut self, current: &Node, was_renewal: bool, index: Index) -> bool {
        let is_news = |known: &Node| is_same_file(known, current) && known.modified() != current.modified();
        if !self.keys.get(current.key()).is_some_and(is_news) {
            return false;
        }
        let count = if was_renewal && self.is_unsure { usize::MAX } else { 1 };
        let keys = self.keys.range_mut(current.key().clone()..).take(count);
        let indexes =
            successors(Some(current.modified()), |last| Some(last.next()).filter(|next| *next <= index));
        for ((_, known), modified) in
            keys.zip(indexes).filter(|((_, known), modified)| known.created() <= *modified)
        {
            known.make_mut().modified = modified;
        }
        true
    }

    /// Key of the put in progress. Only its answer tells which write has made a new node there.
    fn key_in_progress(&self) -> Option<&Key> {
        self.write.as_ref()?.put.as_ref()?.key()
    }

    /// Adds the nodes that puts with an unknown outcome have written. Returns whether there are any.
    fn adopt(&mut self, now: &Now) -> bool {
        let mut unknown = mem::take(&mut self.unknown);
        // An overdue put is forgotten only with all later ones: one of them could take its node for its own.
        let is_overdue = |write: &Write| validity(write.start, self.ttl).left(now.time).is_zero();
        if self.keys.is_empty() && self.write.is_none() && unknown.iter().all(is_overdue) {
            unknown.clear();
        }
        let count = unknown.len();
        unknown.retain(|write| {
            let is_new =
                |node: &&Node| self.keys.get(node.key()).is_none_or(|old| old.created() < node.created());
            let is_comparable = |node: &&Node| Some(node.key()) != self.key_in_progress();
            let Some(node) = write.find(&now.root).filter(is_new).filter(is_comparable) else { return true };
            if self.keys.is_empty() {
                self.renewed = write.start;
            }
            self.next_renewal = Timer::default();
            self.insert(node.clone());
            false
        });
        self.unknown = unknown;
        self.unknown.len() < count
    }

    /// Records that `key` has the node `found` at `index`, which is not the known one.
    fn update(&mut self, key: Key, found: Option<Node>, index: Index) {
        let known = &self.keys[&key];
        match found {
            Some(node) if is_same_file(&node, known) => {
                self.keys.insert(key, node);
            }
            None if self.kind == Kind::Registration => self.is_missing = true,
            _ => {
                self.keys.remove(&key);
                self.renewal_bytes -= operations::bytes(&key);
                self.has_ended |= self.kind != Kind::Keys;
                self.lose(Loss::Deleted { key, index });
            }
        }
    }

    fn insert(&mut self, node: Node) {
        let key = node.key().clone();
        if self.kind == Kind::Contender {
            self.contender = Some(node.clone());
        }
        if !self.keys.contains_key(&key) {
            self.renewal_bytes += operations::bytes(&key);
            self.has_news = true;
        }
        self.keys.insert(key, node);
        self.is_missing = false;
    }
}

/// Period in which keys with this TTL are certain to last. The last tenth is for clocks that differ in speed, and for
/// the holder to stop its work.
fn validity(start: Time, ttl: Duration) -> Timer {
    Timer::new(start, ttl / 10 * 9)
}
