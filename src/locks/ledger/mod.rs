//! Bookkeeping of all leases of one process: a state machine without threads, clock or store.
//!
//! ```text
//!   Open, Put, Release, …   ┌────────────────────┐   Write ──► store ──► Answer
//!   Answer, Tick ─────────► │ step(now, input)   │ ► Done:     the result of a call
//!   now: clocks, local tree └────────────────────┘   Changed:  a loss, or a new key
//! ```
//! The driver submits the writes in order, and reports their answers in any order. It can be a mirror: the ledger relies
//! on transactions, on a copy of the leased keys, and on the rule that a failed write is not applied after a later one.
//! The copy may lack renewals, so the indexes that these give to the keys come from the answers.
//!
//! Invariants:
//! - A lease has one put or renewal in progress. So the order of answers cannot confuse it, and it knows the index of
//!   each key. Each write is conditional on these indexes: a lease never renews or replaces a key that it has lost.
//! - A lease counts as held for nine tenths of its TTL, from the moment before the last write that has renewed all its
//!   keys. So the process learns of a loss before a key expires.
//! - A loss is final, even if the key turns out to exist.
//! - Leases with the same TTL are renewed by one write. If that is refused, each is renewed alone at once, so a
//!   refusal harms only the lease that causes it.
//! - No write is larger than `transaction_bytes`. The put that would make a lease too large for its renewal fails.

mod account;
mod directories;
mod interface;
mod operations;
mod release;
mod time;
mod write;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;

pub use interface::{Answer, CallId, CallResult, Input, Kind, LeaseId, Now, Output, Status, Target, WriteId};
pub use time::Time;

use super::Loss;
use crate::base::model::ids::{ClusterId, Index};
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::error::Error;
use crate::state::tree::Transaction;
use account::Account;
use directories::Directories;
use operations::OVERHEAD_BYTES;
use release::Release;
use time::Timer;

/// Maximum size of a renewal of several leases. A larger one would delay the writes behind it.
const SHARED_RENEWAL_BYTES_MAX: usize = 128 << 10;

/// Leases of one process in one store.
#[derive(Debug)]
pub struct Ledger {
    transaction_bytes: usize,
    accounts: BTreeMap<LeaseId, Account>,
    /// Leases among `accounts` whose keys are to be deleted.
    releases: BTreeMap<LeaseId, Release>,
    /// Writes without an answer.
    writes: BTreeMap<WriteId, Purpose>,
    write_count: u64,
    directories: Directories,
    /// Never later than the next time at which a lease has something to do.
    next_tick: Option<Timer>,
    /// Cluster at the last step.
    cluster: Option<ClusterId>,
    is_closed: bool,
}

#[derive(Debug)]
enum Purpose {
    /// A put or the renewals of these leases, each with the number of its operations.
    Update(Vec<(LeaseId, usize)>),
    DeleteKey(LeaseId, Key),
    /// The deletion of a lock's directory, which was created at this index.
    DeleteDirectory(LeaseId, Key, Index),
}

/// Updates of leases that one write will carry.
#[derive(Default)]
struct Batch {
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
            accounts: BTreeMap::new(),
            releases: BTreeMap::new(),
            writes: BTreeMap::new(),
            write_count: 0,
            directories: Directories::default(),
            next_tick: None,
            cluster: None,
            is_closed: false,
        }
    }

    /// Handles one input, and adds what follows from it to `outputs`.
    ///
    /// # Panics
    ///
    /// If the input names a lease that was not opened or is forgotten, or a write that has its answer.
    pub fn step(&mut self, now: &Now, input: Input, outputs: &mut Vec<Output>) {
        if self.cluster.replace(now.cluster).is_some_and(|before| before != now.cluster) {
            for lease in self.accounts.keys().copied().collect::<Vec<_>>() {
                self.account(lease).end_with_cluster();
                self.advance(now, lease, outputs);
            }
        }
        let lease = match input {
            Input::Tick => return self.tick(now, outputs),
            Input::Answer(write, answer) => return self.answer(now, write, answer, outputs),
            Input::Close => return self.close(now, outputs),
            Input::Open(lease, kind, ttl) => {
                self.accounts.insert(lease, Account::new(kind, ttl));
                if self.is_closed {
                    self.account(lease).end(Loss::Closed);
                }
                lease
            }
            Input::Put(lease, call, target, value) => {
                self.account(lease).add_put(call, target, value, outputs);
                lease
            }
            Input::Cancel(lease, call) => return self.account(lease).cancel(call),
            Input::Check(lease) if self.is_released(lease) => return,
            Input::Check(lease) => {
                self.account(lease).observe(now);
                lease
            }
            Input::Stop(lease) => {
                self.account(lease).end(Loss::Closed);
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

    /// Time until the next [`Input::Tick`]. `None` if there is nothing to renew. Each step can shorten it.
    #[must_use]
    pub fn time_left(&self, now: Time) -> Option<Duration> {
        self.next_tick.map(|timer| timer.left(now))
    }

    /// State of `lease`. It is current after [`Input::Check`] at the same time.
    #[must_use]
    pub fn status(&self, lease: LeaseId, now: Time) -> Status {
        self.accounts[&lease].status(now)
    }

    /// Keys of `lease`, in order.
    pub fn keys(&self, lease: LeaseId) -> impl Iterator<Item = &Key> {
        self.accounts[&lease].keys()
    }

    /// Keys whose deletion is in progress. It is applied before any write that is submitted from now on.
    pub fn released_keys(&self) -> impl Iterator<Item = &Key> {
        self.writes.values().filter_map(|purpose| match purpose {
            Purpose::DeleteKey(_, key) => Some(key),
            Purpose::Update(_) | Purpose::DeleteDirectory(..) => None,
        })
    }

    /// Whether nothing is left of any lease.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.accounts.is_empty() && self.releases.is_empty() && self.writes.is_empty()
    }

    /// Sends the renewals that are due. Other leases with the same TTL join them, and are due together from then on.
    fn tick(&mut self, now: &Now, outputs: &mut Vec<Output>) {
        let is_due = |account: &&Account| account.is_due(now.time) && account.can_share_renewal();
        let due: BTreeSet<Duration> =
            self.accounts.values().filter(is_due).map(|account| account.ttl).collect();
        let limit = self.transaction_bytes.min(SHARED_RENEWAL_BYTES_MAX).saturating_sub(OVERHEAD_BYTES);
        let leases: Vec<LeaseId> = self.accounts.keys().copied().collect();
        let mut batch = Batch::default();
        for &lease in &leases {
            self.delete_again(now, lease, outputs);
            let account = self.account(lease);
            if !(account.is_due(now.time) || account.can_share_renewal() && due.contains(&account.ttl)) {
                continue;
            }
            account.observe(now);
            let (is_shared, bytes) = (account.can_share_renewal(), account.renewal_bytes);
            match account.renewal(now) {
                Some(renewal) if is_shared => {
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
        self.next_tick = None;
        leases.into_iter().for_each(|lease| self.advance(now, lease, outputs));
    }

    fn answer(&mut self, now: &Now, write: WriteId, answer: Answer, outputs: &mut Vec<Output>) {
        let (lease, is_key) = match self.writes.remove(&write).expect("each write has one answer") {
            Purpose::Update(leases) => return self.updated(now, &leases, answer, outputs),
            Purpose::DeleteKey(lease, _) => (lease, true),
            Purpose::DeleteDirectory(lease, key, created) => {
                if matches!(answer, Ok(_) | Err(Error::CompareFailed { .. })) {
                    self.directories.remove(&key, created);
                }
                (lease, false)
            }
        };
        let release = self.releases.get_mut(&lease).expect("a release outlasts its deletions");
        release.answer(now.time, answer.as_ref().err());
        // A key that is gone or has changed needs no deletion.
        let error = answer.err().filter(|error| is_key && error.index().is_none());
        release.error = release.error.take().or(error);
        self.delete_again(now, lease, outputs);
        self.advance(now, lease, outputs);
    }

    fn updated(&mut self, now: &Now, leases: &[(LeaseId, usize)], answer: Answer, outputs: &mut Vec<Output>) {
        match answer {
            Ok(changes) => {
                let mut rest = &changes[..];
                for &(lease, count) in leases {
                    let own = rest.split_off(..count).expect("each operation makes a change");
                    self.account(lease).succeed(own, now, outputs);
                }
            }
            Err(error) => {
                let was_shared = leases.len() > 1;
                // Only a put has a call, and it shares its write with no other lease.
                let mut call = None;
                for &(lease, _) in leases {
                    if let Error::Unavailable { cause, .. } = &error {
                        self.account(lease).fail_waiting(cause, outputs);
                    }
                    call = self.account(lease).fail(&error, was_shared, now);
                }
                outputs.extend(call.map(|call| Output::Done(call, Err(error))));
            }
        }
        for &(lease, _) in leases {
            self.delete_keys(now, lease, outputs);
            self.advance(now, lease, outputs);
        }
    }

    fn close(&mut self, now: &Now, outputs: &mut Vec<Output>) {
        self.is_closed = true;
        // Contenders go before the holders that they wait for.
        for lease in self.accounts.keys().rev().copied().collect::<Vec<_>>() {
            self.release(now, lease, Loss::Closed, outputs);
            self.advance(now, lease, outputs);
        }
    }

    /// Ends `lease` and deletes its keys, unless that was done before. The deletions do not wait for the write in
    /// progress, so they precede all later writes of the process.
    fn release(&mut self, now: &Now, lease: LeaseId, loss: Loss, outputs: &mut Vec<Output>) -> &mut Release {
        self.account(lease).end(loss);
        if !self.is_released(lease) {
            let release = Release::new(now.time, self.account(lease).ttl);
            self.releases.insert(lease, release);
            self.delete_keys(now, lease, outputs);
        }
        self.releases.get_mut(&lease).expect("the lease is released")
    }

    /// Deletes the keys that `lease` has now, if it is released.
    fn delete_keys(&mut self, now: &Now, lease: LeaseId, outputs: &mut Vec<Output>) {
        let (Some(release), Some(account)) = (self.releases.get_mut(&lease), self.accounts.get_mut(&lease))
        else {
            return;
        };
        let keys = account.deletions(now, &mut release.nodes).into_iter();
        let mut deletions: Vec<_> =
            keys.map(|(key, write)| (Purpose::DeleteKey(lease, key), write)).collect();
        let directories =
            account.contender.take().map(|contender| self.directories.above(&contender, &now.root));
        for directory in directories.unwrap_or_default() {
            release.nodes.push(directory.without_children());
            deletions.push(deletion(lease, directory));
        }
        release.deletions += deletions.len();
        deletions.into_iter().for_each(|(purpose, write)| self.send(purpose, write, outputs));
    }

    /// Repeats the deletions of `lease`, if that is due.
    fn delete_again(&mut self, now: &Now, lease: LeaseId, outputs: &mut Vec<Output>) {
        let Some(release) = self.releases.get_mut(&lease) else { return };
        let nodes = release.take_due(now);
        release.deletions += nodes.len();
        for (purpose, write) in nodes.iter().map(|node| deletion(lease, node)) {
            self.send(purpose, write, outputs);
        }
    }

    /// Does what follows from any change of `lease`: its next put, news, the end of its release, and its next tick.
    fn advance(&mut self, now: &Now, lease: LeaseId, outputs: &mut Vec<Output>) {
        let limit = self.transaction_bytes;
        self.account(lease).check_time(now.time);
        if let Some(put) = self.account(lease).next_put(now, limit, outputs) {
            self.send_alone(lease, put, outputs);
        }
        let account = self.account(lease);
        if mem::take(&mut account.has_news) {
            outputs.push(Output::Changed(lease));
        }
        let (is_writing, expects_key) = (account.is_writing(), account.expects_key());
        let time_left = account.time_left(now.time);
        let retry = self.releases.get(&lease).and_then(|release| release.time_left(now.time));
        if let Some(left) = time_left.into_iter().chain(retry).min()
            && self.time_left(now.time).is_none_or(|earlier| left < earlier)
        {
            self.next_tick = Some(Timer::new(now.time, left));
        }
        if let Some(release) =
            self.releases.get_mut(&lease).filter(|release| release.deletions == 0 && !is_writing)
        {
            for call in release.calls.drain(..) {
                outputs.push(Output::Done(call, release.error.take().map_or(Ok(None), Err)));
            }
            if release.is_forgotten && !expects_key && retry.is_none() {
                self.releases.remove(&lease);
                self.accounts.remove(&lease);
            }
        }
    }

    fn send_alone(&mut self, lease: LeaseId, update: Transaction, outputs: &mut Vec<Output>) {
        self.send(Purpose::Update(vec![(lease, update.operations.len())]), update, outputs);
    }

    fn send_batch(&mut self, batch: Batch, outputs: &mut Vec<Output>) {
        if !batch.leases.is_empty() {
            self.send(Purpose::Update(batch.leases), batch.transaction, outputs);
        }
    }

    fn send(&mut self, purpose: Purpose, transaction: Transaction, outputs: &mut Vec<Output>) {
        self.write_count += 1;
        self.writes.insert(WriteId(self.write_count), purpose);
        outputs.push(Output::Write(WriteId(self.write_count), transaction));
    }

    fn is_released(&self, lease: LeaseId) -> bool {
        self.releases.contains_key(&lease)
    }

    fn account(&mut self, lease: LeaseId) -> &mut Account {
        self.accounts.get_mut(&lease).expect("the lease is open")
    }
}

/// Returns the write that deletes `node` for `lease`.
fn deletion(lease: LeaseId, node: &Node) -> (Purpose, Transaction) {
    let purpose = match node.is_dir() {
        true => Purpose::DeleteDirectory(lease, node.key().clone(), node.created()),
        false => Purpose::DeleteKey(lease, node.key().clone()),
    };
    (purpose, operations::delete(node))
}

/// Whether two nodes differ by renewals at most.
fn is_same_file(one: &Node, other: &Node) -> bool {
    one.key() == other.key() && one.created() == other.created() && one.value() == other.value()
}
