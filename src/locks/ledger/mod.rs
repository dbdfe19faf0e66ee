//! The ledger decides when the leases of this process are renewed, and when they are lost.
//!
//! It is a state machine without threads, a clock or a store, so tests can feed it events in any order. Its
//! caller, the *driver*, does the I/O. In production, the driver is the `Renewer`.
//!
//! ```text
//!   Open, Put, Release, …   ┌────────────────────┐   Write ──► store ──► Response
//!   Response, Tick ───────► │ step(now, input)   │ ► Done:     the result of a call
//!   now: clocks, local tree └────────────────────┘   Changed:  a loss, or a new key
//! ```
//!
//! A *put* writes one key of a lease, and a *renewal* resets the TTL of all its keys, like a keepalive in
//! etcd. Both are sent to the store as a *write*, which is a transaction. The store's result for a write is
//! its *response*. The *local tree* is this process's copy of the store's keys.
//!
//! Start with `interface.rs` for the inputs and outputs, then read [`Ledger::step`]. `tracked_lease.rs` contains
//! the rules for a single lease.
//!
//! # Requirements on the store
//!
//! The driver must submit the writes in order, but may report their responses in any order. The store must
//! support transactions, keep a local copy of the leased keys, and never apply a failed write after a later
//! one. A mirror meets these requirements too. However, its copy does not show renewals, so the ledger takes
//! the new modification index of a renewed key from the response.
//!
//! # Invariants
//!
//! - Each lease has at most one put or renewal in flight. Its responses therefore cannot be reordered, and
//!   the lease knows the modification index of each key. Writes are conditional on these indexes, so that a
//!   lease never renews or replaces a key that it has lost.
//! - A lease counts as held for nine tenths of its TTL, measured from just before it sent the last successful
//!   write that renewed all its keys. The process therefore learns of a loss before a key expires.
//! - A loss is final, even if the key later turns out to exist. A registration is the exception: until it
//!   ends, it yields to another client only while that client's key exists.
//! - While a registration lives, its key exists, or [`Ledger::problem`] says why not.
//! - The key of a lock is not deleted while its work runs. After its release, the deletion is retried until
//!   the store has processed it.
//! - Leases with the same TTL are renewed in one write. If the store refuses that write, each lease retries
//!   on its own immediately, so that the refusal harms only the lease that caused it.
//! - No write is larger than `transaction_bytes`. A put fails if it would make the lease too large to renew.

mod interface;
mod operations;
mod time;
mod tracked_lease;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::iter::successors;
use std::mem;
use std::time::Duration;

pub use interface::{
    CallId, CallResult, Input, LeaseId, LeaseKind, LeaseStatus, Now, Output, Target, WriteId, WriteResult,
};
pub use time::Time;

use super::Loss;
use crate::base::collections::SmallMap;
use crate::base::model::ids::{ClusterId, Index};
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::error::Error;
use crate::state::tree::Transaction;
use operations::OVERHEAD_BYTES;
use time::Timer;
use tracked_lease::TrackedLease;

/// Maximum size of a transaction that renews several leases together. A larger transaction would delay the
/// writes that are queued behind it.
const RENEWAL_BATCH_BYTES_MAX: usize = 128 << 10;

/// How long to wait before retrying a failed deletion. This is long enough for a full write queue to drain.
/// It is kept short because the next waiter for a lock is blocked until the key is deleted.
const DELETION_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum number of lock directories that are remembered for later deletion. Directories beyond this
/// limit are forgotten, and may be left behind empty.
const LOCK_DIRECTORIES_MAX: usize = 1_024;

/// The state machine that tracks all leases which this process holds in one store.
#[derive(Debug)]
pub struct Ledger {
    /// The size of the largest transaction that the store accepts.
    transaction_bytes: usize,
    /// A lease is large, and the map moves its values at each removal.
    leases: BTreeMap<LeaseId, Box<TrackedLease>>,
    /// The leases that were released, and whose keys are being deleted. Each is also still in `leases`.
    releases: BTreeMap<LeaseId, Release>,
    /// The writes that were sent to the store and have no response yet.
    writes: BTreeMap<WriteId, WritePurpose>,
    write_count: u64,
    directories: LockDirectories,
    /// When the next [`Input::Tick`] is due. It may fire early, but never after a lease needs attention.
    next_tick: Option<Timer>,
    /// The cluster id seen in the previous step. A different id means that the store was restored or
    /// recovered.
    cluster: Option<ClusterId>,
    is_closed: bool,
}

/// Why a write was sent, which determines how its response is handled.
#[derive(Debug)]
enum WritePurpose {
    /// A put of one lease, or a renewal of one or more. Each lease is listed with the number of operations
    /// that it contributed to the transaction.
    Update(Vec<(LeaseId, usize)>),
    DeleteKey(LeaseId, Key),
    /// The deletion of a lock's directory. The index is the directory's creation index.
    DeleteDirectory(LeaseId, Key, Index),
}

/// The renewals of several leases, collected to be sent as one transaction.
#[derive(Default)]
struct RenewalBatch {
    /// Each lease, with the number of operations that it contributed to `transaction`.
    leases: Vec<(LeaseId, usize)>,
    transaction: Transaction,
    bytes: usize,
}

impl Ledger {
    /// Creates a ledger for a store that accepts transactions up to this size.
    #[must_use]
    pub fn new(transaction_bytes: usize) -> Self {
        Self {
            transaction_bytes,
            leases: BTreeMap::new(),
            releases: BTreeMap::new(),
            writes: BTreeMap::new(),
            write_count: 0,
            directories: LockDirectories::default(),
            next_tick: None,
            cluster: None,
            is_closed: false,
        }
    }

    /// Handles one input, and appends the actions that the caller must carry out to `outputs`.
    ///
    /// # Panics
    ///
    /// If the input refers to a lease that was never opened or is already forgotten, or to a write that
    /// already got its response.
    pub fn step(&mut self, now: &Now, input: Input, outputs: &mut Vec<Output>) {
        // A new cluster id means that the store was restored or recovered, so keys may have been rolled back.
        let previous_cluster = self.cluster.replace(now.cluster);
        if previous_cluster.is_some_and(|previous| previous != now.cluster) {
            for lease in self.leases.keys().copied().collect::<Vec<_>>() {
                self.lease_mut(lease).handle_restore();
                self.advance(now, lease, outputs);
            }
        }

        let lease = match input {
            Input::Tick => return self.tick(now, outputs),
            Input::Response(write, response) => return self.handle_response(now, write, response, outputs),
            Input::Close => return self.close(now, outputs),
            Input::Open(lease, kind, ttl) => {
                self.leases.insert(lease, Box::new(TrackedLease::new(kind, ttl)));
                if self.is_closed {
                    self.lease_mut(lease).end(Loss::Closed);
                }
                lease
            }
            Input::Put(lease, call, target, value) => {
                self.lease_mut(lease).add_put(call, target, value, outputs);
                lease
            }
            Input::Join(lease, call, target, value, claim) => {
                let tracked = self.lease_mut(lease);
                tracked.attached = Some(claim);
                tracked.add_put(call, target, value, outputs);
                lease
            }
            Input::Announce(lease, key, value) => {
                if let Some(put) = self.lease_mut(lease).announce(key, value, now) {
                    self.send_alone(lease, put, outputs);
                }
                lease
            }
            Input::Cancel(lease, call) => return self.lease_mut(lease).cancel(call),
            Input::Check(lease) if self.is_released(lease) => return,
            Input::Check(lease) => {
                self.lease_mut(lease).observe(now);
                lease
            }
            Input::Work(lease) => {
                self.lease_mut(lease).is_working = !self.is_released(lease);
                lease
            }
            Input::Stop(lease) => {
                self.lease_mut(lease).end(Loss::Closed);
                lease
            }
            Input::Release(lease, call) => {
                self.release(now, lease, Loss::Released, outputs).calls.extend(call);
                lease
            }
            Input::Forget(lease) => {
                self.release(now, lease, Loss::Released, outputs).is_forgotten = true;
                lease
            }
        };
        self.advance(now, lease, outputs);
    }

    /// Returns the time until the next [`Input::Tick`] is due, or `None` if nothing is scheduled. Call it
    /// again after each step, because a step can bring the tick forward.
    #[must_use]
    pub fn time_left(&self, now: Time) -> Option<Duration> {
        self.next_tick.map(|timer| timer.left(now))
    }

    /// Returns the status of `lease`. To notice a deleted key, first step the ledger with [`Input::Check`]
    /// at the same time `now`.
    #[must_use]
    pub fn status(&self, lease: LeaseId, now: Time) -> LeaseStatus {
        self.leases[&lease].status(now)
    }

    /// Returns the keys of `lease` in sorted order.
    pub fn keys(&self, lease: LeaseId) -> impl Iterator<Item = &Key> {
        self.leases[&lease].keys()
    }

    /// Returns why the registration `lease` is not certain to have its `key` in the store, or `None` if it is.
    /// Step the ledger first, as for [`Ledger::status`].
    #[must_use]
    pub fn problem(&self, lease: LeaseId, key: &Key, now: Time) -> Option<String> {
        self.leases[&lease].problem(key, now)
    }

    /// Returns true if a lock still protects running work: see [`Input::Work`].
    #[must_use]
    pub fn is_working(&self) -> bool {
        self.leases.values().any(|tracked| tracked.is_working)
    }

    /// Returns true if a write is in flight, or a failed deletion will be retried.
    #[must_use]
    pub fn is_writing(&self) -> bool {
        !self.writes.is_empty() || self.releases.values().any(Release::will_retry)
    }

    /// Returns the keys whose deletion is in flight. The store applies these deletions
    /// before any write that is submitted from now on.
    pub fn released_keys(&self) -> impl Iterator<Item = &Key> {
        self.writes.values().filter_map(|purpose| match purpose {
            WritePurpose::DeleteKey(_, key) => Some(key),
            WritePurpose::Update(_) | WritePurpose::DeleteDirectory(..) => None,
        })
    }

    /// Returns true if the ledger tracks no leases and waits for no responses.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.leases.is_empty() && self.releases.is_empty() && self.writes.is_empty()
    }

    /// Sends the renewals and deletion retries that are due.
    ///
    /// When a lease is due, other leases with the same TTL are renewed early in the same write. From then on
    /// they fall due together, which saves writes.
    fn tick(&mut self, now: &Now, outputs: &mut Vec<Output>) {
        let is_due = |tracked: &&TrackedLease| tracked.is_due(now.time) && tracked.can_batch_renewal();
        let due_ttls: HashSet<Duration> =
            self.leases.values().map(Box::as_ref).filter(is_due).map(|tracked| tracked.ttl).collect();
        let limit = self.transaction_bytes.min(RENEWAL_BATCH_BYTES_MAX).saturating_sub(OVERHEAD_BYTES);
        let leases: Vec<LeaseId> = self.leases.keys().copied().collect();
        let mut batch = RenewalBatch::default();

        for &lease in &leases {
            self.retry_deletions(now, lease, outputs);
            let tracked = self.lease_mut(lease);
            let renews_early = tracked.can_batch_renewal() && due_ttls.contains(&tracked.ttl);
            if !tracked.is_due(now.time) && !renews_early {
                continue;
            }

            tracked.observe(now);
            let is_batched = tracked.can_batch_renewal();
            let bytes = tracked.renewal_bytes;
            match tracked.renewal(now) {
                Some(renewal) if is_batched => {
                    if batch.bytes + bytes > limit {
                        self.send_batch(mem::take(&mut batch), outputs);
                    }
                    batch.bytes += bytes;
                    batch.leases.push((lease, renewal.operations.len()));
                    batch.transaction.operations.extend(renewal.operations);
                }
                Some(renewal) => self.send_alone(lease, renewal, outputs),
                None => self.delete_keys(now, lease, outputs),
            }
        }

        self.send_batch(batch, outputs);

        // Schedule the next tick from scratch. `advance` moves it to the earliest time that a lease needs.
        self.next_tick = None;
        for lease in leases {
            self.advance(now, lease, outputs);
        }
    }

    /// Handles the store's result for `write`.
    fn handle_response(
        &mut self,
        now: &Now,
        write: WriteId,
        response: WriteResult,
        outputs: &mut Vec<Output>,
    ) {
        let (lease, is_key) = match self.writes.remove(&write).expect("each write has one response") {
            WritePurpose::Update(leases) => {
                return self.handle_update_response(now, &leases, response, outputs);
            }
            WritePurpose::DeleteKey(lease, _) => (lease, true),
            WritePurpose::DeleteDirectory(lease, key, created) => {
                if matches!(response, Ok(_) | Err(Error::CompareFailed { .. })) {
                    self.directories.remove(&key, created);
                }
                (lease, false)
            }
        };

        let release = self.releases.get_mut(&lease).expect("a release outlasts its deletions");
        release.record_response(now, response.as_ref().err());
        // Remember the first failure to delete a key. An error that carries an index does not count: it means
        // that the key is already gone or was changed, so there is nothing to delete.
        if is_key
            && let Err(error) = response
            && error.index().is_none()
        {
            release.error.get_or_insert(error);
        }

        self.retry_deletions(now, lease, outputs);
        self.advance(now, lease, outputs);
    }

    /// Passes the result of a put or renewal to each of the `leases` that contributed operations to it.
    fn handle_update_response(
        &mut self,
        now: &Now,
        leases: &[(LeaseId, usize)],
        response: WriteResult,
        outputs: &mut Vec<Output>,
    ) {
        match response {
            Ok(changes) => {
                let mut rest = &changes[..];
                for &(lease, count) in leases {
                    let own = rest.split_off(..count).expect("each operation makes a change");
                    self.lease_mut(lease).handle_success(own, now, outputs);
                }
            }
            Err(error) => {
                let was_batched = leases.len() > 1;
                // At most one caller waits for this write, because only puts have callers, and a put is never
                // batched with other leases.
                let mut call = None;
                for &(lease, _) in leases {
                    if let Error::Unavailable { cause, .. } = &error {
                        self.lease_mut(lease).fail_queued_puts(cause, outputs);
                    }
                    call = self.lease_mut(lease).handle_failure(&error, was_batched, now);
                }
                if let Some(call) = call {
                    outputs.push(Output::Done(call, Err(error)));
                }
            }
        }

        // If a lease was released while the write was in flight, delete any key that the write has created.
        for &(lease, _) in leases {
            self.delete_keys(now, lease, outputs);
            self.advance(now, lease, outputs);
        }
    }

    fn close(&mut self, now: &Now, outputs: &mut Vec<Output>) {
        self.is_closed = true;
        // Release the newest leases first, so that a waiter for a lock is removed before the holder it waits
        // for.
        for lease in self.leases.keys().rev().copied().collect::<Vec<_>>() {
            if self.lease_mut(lease).is_working {
                // The loss tells the work to stop. The lock is still renewed, because stopping takes time.
                self.lease_mut(lease).lose(Loss::Closed);
            } else {
                self.release(now, lease, Loss::Closed, outputs);
            }
            self.advance(now, lease, outputs);
        }
    }

    /// Ends `lease` and starts deleting its keys, unless it was already released.
    ///
    /// The deletions are sent immediately, even if the lease still has a write in flight, so that they
    /// precede all later writes of this process.
    fn release(&mut self, now: &Now, lease: LeaseId, loss: Loss, outputs: &mut Vec<Output>) -> &mut Release {
        let tracked = self.lease_mut(lease);
        tracked.end(loss);
        tracked.is_working = false;
        if !self.is_released(lease) {
            self.releases.insert(lease, Release::default());
            self.delete_keys(now, lease, outputs);
        }
        self.releases.get_mut(&lease).expect("the lease is released")
    }

    /// If `lease` was released, sends deletions for the keys that it still owns. Otherwise does nothing.
    fn delete_keys(&mut self, now: &Now, lease: LeaseId, outputs: &mut Vec<Output>) {
        let (Some(release), Some(tracked)) = (self.releases.get_mut(&lease), self.leases.get_mut(&lease))
        else {
            return;
        };
        let keys = tracked.deletions(now, release).into_iter();
        let mut deletions: Vec<_> =
            keys.map(|(key, write)| (WritePurpose::DeleteKey(lease, key), write)).collect();

        // If the lease belonged to a lock, also delete the directories that were created for that lock.
        if let Some(contender) = tracked.contender.take() {
            for directory in self.directories.above(&contender, &now.root) {
                release.nodes.push(directory.without_children());
                deletions.push(deletion(lease, directory));
            }
        }

        release.deletions += deletions.len();
        for (purpose, write) in deletions {
            self.send(purpose, write, outputs);
        }
    }

    /// If deleting the keys of `lease` has failed and the retry is due, sends the deletions again.
    fn retry_deletions(&mut self, now: &Now, lease: LeaseId, outputs: &mut Vec<Output>) {
        let Some(release) = self.releases.get_mut(&lease) else { return };
        let Some(nodes) = release.take_due(now) else { return };
        let mut deletions: Vec<_> = nodes.iter().map(|node| deletion(lease, node)).collect();

        // If this process has registered the key again, a deletion by value could hit the new registration.
        release.unconfirmed.retain(|(key, _)| !self.leases.values().any(|tracked| tracked.uses(key)));
        for (key, value) in &release.unconfirmed {
            deletions
                .push((WritePurpose::DeleteKey(lease, key.clone()), operations::delete_by_value(key, value)));
        }

        release.deletions += deletions.len();
        for (purpose, write) in deletions {
            self.send(purpose, write, outputs);
        }
    }

    /// Does the follow-up work after any change to `lease`: sends its next queued put, reports a loss or a
    /// new key, schedules the next tick, and completes a release whose deletions are done.
    fn advance(&mut self, now: &Now, lease: LeaseId, outputs: &mut Vec<Output>) {
        let limit = self.transaction_bytes;
        let mut tracked = self.lease_mut(lease);
        tracked.check_expiry(now.time);
        if let Some(put) = tracked.next_put(now, limit, outputs) {
            self.send_alone(lease, put, outputs);
            tracked = self.lease_mut(lease);
        }

        if mem::take(&mut tracked.has_unreported_change) {
            outputs.push(Output::Changed(lease));
        }
        if let Some(message) = tracked.notice.take() {
            outputs.push(Output::Notice(message));
        }
        if tracked.warning() != tracked.posted_warning.as_deref() {
            tracked.posted_warning = tracked.warning().map(str::to_owned);
            outputs.push(Output::Warning(lease, tracked.posted_warning.clone()));
        }
        let is_writing = tracked.is_writing();
        let expects_key = tracked.expects_key();

        // Bring the next tick forward if this lease needs attention before then.
        let time_left = tracked.time_left(now.time);
        let retry = self.releases.get(&lease).and_then(|release| release.time_left(now.time));
        if let Some(left) = time_left.into_iter().chain(retry).min()
            && self.time_left(now.time).is_none_or(|earlier| left < earlier)
        {
            self.next_tick = Some(Timer::new(now.time, left));
        }

        // A release is complete once the lease has no write in flight.
        if let Some(release) = self.releases.get_mut(&lease)
            && release.deletions == 0
            && !is_writing
        {
            for call in release.calls.drain(..) {
                outputs.push(Output::Done(call, release.error.take().map_or(Ok(None), Err)));
            }
            if release.is_forgotten && !expects_key && retry.is_none() {
                self.releases.remove(&lease);
                self.leases.remove(&lease);
            }
        }
    }

    fn send_alone(&mut self, lease: LeaseId, update: Transaction, outputs: &mut Vec<Output>) {
        self.send(WritePurpose::Update(vec![(lease, update.operations.len())]), update, outputs);
    }

    fn send_batch(&mut self, batch: RenewalBatch, outputs: &mut Vec<Output>) {
        if !batch.leases.is_empty() {
            self.send(WritePurpose::Update(batch.leases), batch.transaction, outputs);
        }
    }

    fn send(&mut self, purpose: WritePurpose, transaction: Transaction, outputs: &mut Vec<Output>) {
        self.write_count += 1;
        self.writes.insert(WriteId(self.write_count), purpose);
        outputs.push(Output::Write(WriteId(self.write_count), transaction));
    }

    fn is_released(&self, lease: LeaseId) -> bool {
        self.releases.contains_key(&lease)
    }

    fn lease_mut(&mut self, lease: LeaseId) -> &mut TrackedLease {
        self.leases.get_mut(&lease).expect("the lease is open")
    }
}

/// Tracks the deletion of a released lease's keys. The deletion is retried for as long as the store is
/// unavailable, because keys can outlast their TTL in an outage.
#[derive(Debug, Default)]
struct Release {
    /// The nodes to delete, in order. The key of a lock is followed by the directories created for that lock.
    nodes: Vec<Node>,
    /// The keys and values that puts with an unknown outcome may have written.
    unconfirmed: BTreeSet<(Key, Vec<u8>)>,
    /// The number of deletions that were sent to the store and have no response yet.
    deletions: usize,
    /// The first error from deleting a key. It is returned to the caller without waiting for retries.
    error: Option<Error>,
    /// The calls that wait for the release to finish.
    calls: Vec<CallId>,
    /// True once nothing refers to the lease any more, so its state can be discarded after the release.
    is_forgotten: bool,
    retry: Option<Timer>,
}

impl Release {
    /// Records the result of one deletion, and schedules a retry if that could help. `error` is `None` on
    /// success.
    fn record_response(&mut self, now: &Now, error: Option<&Error>) {
        self.deletions -= 1;

        let backoff = match error {
            // The deletion may have used a stale index, because a mirror does not see renewals. If the file
            // is still ours, retry immediately with the index that the error reports.
            Some(Error::CompareFailed { current: Some(current), .. }) if !current.is_dir() => {
                let Some(known) = self.nodes.iter_mut().find(|known| is_same_file(known, current)) else {
                    return;
                };
                *known = current.clone();
                Duration::ZERO
            }
            Some(error)
                if matches!(WriteFailure::of(error), WriteFailure::Unavailable | WriteFailure::Unknown) =>
            {
                DELETION_RETRY_INTERVAL
            }
            Some(Error::Stopped { .. }) if now.is_mirror => DELETION_RETRY_INTERVAL,
            _ => return,
        };

        self.retry = Some(Timer::new(now.time, backoff));
    }

    fn will_retry(&self) -> bool {
        self.retry.is_some()
    }

    /// Returns the time until the deletions are retried. Returns `None` if no retry is needed, or if some
    /// deletions of the previous attempt are still in flight.
    fn time_left(&self, now: Time) -> Option<Duration> {
        if self.deletions > 0 {
            return None;
        }
        self.retry.map(|retry| retry.left(now))
    }

    /// If a retry is due, clears its timer and returns the nodes that still exist and must be deleted again.
    fn take_due(&mut self, now: &Now) -> Option<Vec<Node>> {
        if self.time_left(now.time) != Some(Duration::ZERO) {
            return None;
        }
        self.retry = None;

        let newest = |known: &Node| {
            let found = now.root.descendant(known.key()).filter(|found| is_same_file(found, known))?;
            Some(std::cmp::max_by_key(known, found, |node| node.modified()).without_children())
        };
        Some(self.nodes.iter().filter_map(newest).collect())
    }
}

/// The lock directories that have not been deleted yet, each with its creation index.
///
/// Without this cleanup, an application that takes one lock per user or per file would leave many empty
/// directories behind.
///
/// A directory cannot be deleted while it contains another lock. It is remembered here so that releasing that
/// other lock deletes it.
#[derive(Debug, Default)]
struct LockDirectories(SmallMap<Key, Index>);

impl LockDirectories {
    /// Returns the directories to delete when the key `contender` leaves a lock's queue, innermost first, and
    /// remembers them. These are the lock's own directory, and its ancestors that were created only for a
    /// lock.
    ///
    /// Every contender attempts the deletion, because the last few may leave at the same time, with none of
    /// them knowing that it is the last.
    fn above<'a>(&mut self, contender: &Node, root: &'a Node) -> Vec<&'a Node> {
        let mut found: Vec<&Node> = Vec::new();
        for key in successors(contender.key().parent(), Key::parent).filter(|key| !key.is_root()) {
            let Some(node) = root.descendant(&key) else { break };
            let is_for_locks = match found.last() {
                // This is the lock's own directory, unless it was replaced after the contender joined.
                None => node.is_dir() && node.created() <= contender.created(),
                // An ancestor counts if the same write created it, or if it is remembered from another lock.
                Some(below) => node.created() == below.created() || self.0.get(&key) == Some(&node.created()),
            };
            if !is_for_locks {
                break;
            }
            found.push(node);
            self.0.insert(key, node.created());
        }

        self.0.truncate(LOCK_DIRECTORIES_MAX);
        found
    }

    /// Forgets a directory that is gone.
    fn remove(&mut self, key: &Key, created: Index) {
        if self.0.get(key) == Some(&created) {
            self.0.remove(key);
        }
    }
}

/// Classifies the error of a failed write by how the lease must react to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WriteFailure {
    /// A condition of this write has failed.
    Conflict,
    /// The store refused this write for a reason other than a failed condition. Other writes may succeed.
    Refused,
    /// The store temporarily accepts no writes. This write was definitely not applied.
    Unavailable,
    /// The outcome is unknown: the write may have been applied, or may still be. However, it will never be
    /// applied after a write that was submitted later.
    Unknown,
    /// The store will never accept writes again, for example because it was closed.
    Permanent,
}

impl WriteFailure {
    fn of(error: &Error) -> Self {
        match (error, error.root_cause()) {
            (_, Error::Closed | Error::Stopped { .. } | Error::ReadOnly { .. } | Error::Forked) => {
                Self::Permanent
            }
            (Error::Unavailable { may_have_applied: true, .. }, _) => Self::Unknown,
            (Error::Unavailable { .. } | Error::Busy | Error::Contended | Error::NotConnected { .. }, _) => {
                Self::Unavailable
            }
            (Error::CompareFailed { .. }, _) => Self::Conflict,
            _ => Self::Refused,
        }
    }
}

/// Checks that the first put of a lease fits into a transaction of `limit` bytes.
pub(super) fn check_first_put(target: &Target, value: &[u8], limit: usize) -> Result<(), Error> {
    let actual = OVERHEAD_BYTES + operations::put_bytes(target, value);
    if actual > limit {
        return Err(Error::TooLarge { what: "lease", actual, limit, setting: "transaction_bytes" });
    }
    Ok(())
}

/// Builds the transaction that deletes `node`, a key or lock directory of `lease`, along with its purpose.
fn deletion(lease: LeaseId, node: &Node) -> (WritePurpose, Transaction) {
    let purpose = if node.is_dir() {
        WritePurpose::DeleteDirectory(lease, node.key().clone(), node.created())
    } else {
        WritePurpose::DeleteKey(lease, node.key().clone())
    };
    (purpose, operations::delete(node))
}

/// Returns true if both nodes are the same file with the same value. Its TTL may have been renewed in
/// between.
fn is_same_file(one: &Node, other: &Node) -> bool {
    one.key() == other.key() && one.created() == other.created() && one.value() == other.value()
}
