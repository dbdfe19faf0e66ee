//! [`Lease`]: keys that expire together unless this process renews them.

use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::thread::ThreadId;
use std::time::Duration;

use super::Loss;
use super::ledger::{self, LeaseKind, LeaseStatus, Target};
use super::renewer::{CallFuture, LeaseListener, RenewerHandle};
use super::service::{self, StoreBackend};
use crate::base::model::event::Change;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::error::Error;
use crate::state::tree::Transaction;
use crate::state::watch::Watch;
use crate::store::{IntoValue, Store, View, Waiter};

/// Keys that expire together unless this process renews them, from [`Store::lease`].
///
/// A background thread renews the lease after each third of its TTL, like etcd's lease keepalive. Cloning
/// gives another handle of the same lease. Dropping the last handle deletes the keys without waiting. A lease
/// keeps the store open.
///
/// Neither a full tree, nor a [guard](Store::guard), nor a problem with another lease prevents a renewal. But a
/// renewal needs a quorum and disk space. It also waits while a mirror has 1,000 requests or 4 MiB in flight.
///
/// ```
/// use std::time::Duration;
///
/// let store = spinney::Store::in_memory();
/// let lease = store.lease(Duration::from_secs(10)).wait()?;
/// lease.put("/services/web/1", "10.0.0.1:80").wait()?;
/// lease.put("/services/admin/1", "10.0.0.1:81").wait()?;
/// assert!(lease.remaining() > Duration::from_secs(8));
///
/// drop(lease);
/// store.set("/last", "")?; // Writes are applied in order, so the keys are gone now.
/// assert!(store.list("/services")?.is_empty());
/// # Ok::<(), spinney::Error>(())
/// ```
#[derive(Clone)]
#[must_use = "dropping it deletes the keys"]
pub struct Lease(Arc<LeaseOwner>);

/// The state that all clones of a [`Lease`] share. Dropping it deletes the lease's keys.
struct LeaseOwner {
    handle: Arc<RenewerHandle<StoreBackend>>,
    store: Store,
}

impl Lease {
    /// Starts a lease without keys. `key` is used only in the error for a TTL that is too short.
    pub(super) fn start(
        store: &Store,
        ttl: Duration,
        kind: LeaseKind,
        key: Option<&Key>,
    ) -> Result<Self, Error> {
        service::check_ttl(store, ttl, key)?;
        let handle = service::renewer(store)?.open(kind, ttl);
        Ok(Self(Arc::new(LeaseOwner { handle, store: store.clone() })))
    }

    /// Writes the file at `key`, which belongs to this lease from then on, and expires with its other keys.
    ///
    /// The puts of a lease are written one at a time, in the order in which they start. If a put times out,
    /// the puts that were already queued when it was sent fail too. If the waiter is dropped before the write
    /// is done, the key may still be written.
    ///
    /// Each put also renews the lease's other keys, so that all have the same deadline. That would be too expensive
    /// beyond 32 keys, so a further key gets the lease's remaining TTL instead. Until the next renewal, such a key
    /// can outlive the others by the time that its write took.
    ///
    /// # Errors
    ///
    /// - [`Error::LeaseLost`] if the lease has ended.
    /// - [`Error::TooLarge`] if the value and the names of all the lease's keys, plus 40 bytes per key, exceed
    ///   [`Builder::transaction_bytes`](crate::Builder::transaction_bytes). The lease keeps its other keys.
    /// - [`Error::NotMirrored`] if the store is a mirror that does not follow `key`.
    /// - Any error of [`Store::set`].
    pub fn put(&self, key: impl AsRef<str>, value: impl IntoValue) -> Waiter<Arc<Change>> {
        let lease = self.clone();
        let text = key.as_ref().to_owned();
        let value = value.into_value();
        Waiter::new(async move { lease.write(Target::Key(super::parse(&text)?), value).await })
    }

    /// Writes a key of the lease.
    pub(super) async fn write(&self, target: Target, value: Vec<u8>) -> Result<Arc<Change>, Error> {
        self.check_write(&target, &value)?;
        Ok(self.0.handle()?.put(target, value).await?.expect("a put makes a change"))
    }

    /// Starts the write of a worker's key, together with the conditions and operations of `claim`.
    pub(super) fn join(
        &self,
        target: Target,
        value: Vec<u8>,
        claim: Transaction,
    ) -> Result<CallFuture<StoreBackend>, Error> {
        self.check_write(&target, &value)?;
        Ok(self.0.handle()?.join(target, value, claim))
    }

    /// Checks the key and value of a new registration, and writes them without waiting for the result.
    pub(super) fn announce(&self, key: &Key, value: Vec<u8>) -> Result<(), Error> {
        let store = &self.0.store;
        if key.is_root() {
            return Err(Error::RootReadOnly { index: store.index() });
        }
        let target = Target::Key(key.clone());
        self.check_write(&target, &value)?;
        ledger::check_first_put(&target, &value, store.engine().config().transaction_bytes)?;

        self.0.handle()?.announce(key.clone(), value);
        if self.status().loss == Some(Loss::Closed) { Err(Error::Closed) } else { Ok(()) }
    }

    /// Returns why the registration that owns this lease is not certain to have its `key`.
    pub(super) fn problem(&self, key: &Key) -> Option<String> {
        match self.0.handle() {
            Ok(handle) => handle.problem(key),
            Err(error) => Some(format!("{key} is not registered by this process: {error:#}")),
        }
    }

    /// Keeps a closing store from releasing this lease.
    pub(super) fn begin_work(&self, thread: Option<ThreadId>) -> Result<(), Error> {
        self.0.handle()?.begin_work(thread);
        Ok(())
    }

    /// Checks a key and its value as far as that is possible without a request to the cluster.
    fn check_write(&self, target: &Target, value: &[u8]) -> Result<(), Error> {
        // A mirror never sees a key outside the prefixes that it follows, so the lease would consider the key
        // deleted.
        self.0.store.engine().check_mirrored(target.key())?;

        // Build an ordinary write and discard it, only to check the key and value against the store's limits.
        let transaction = match target {
            Target::Key(key) => self.0.store.txn().set(key, value),
            Target::InOrder(directory) => {
                self.0.store.txn().put(directory, |put| put.value(value).in_order())
            }
        };
        transaction.into_command().map(drop)
    }

    /// Returns how much longer the lease is certain to last, according to this machine's clocks. A lease
    /// counts as valid for nine tenths of its TTL after the last renewal. Returns zero if the lease has
    /// ended.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.status().remaining
    }

    /// Waits until the lease or one of its keys is lost, and returns the reason. If another client deletes
    /// one key, the lease keeps renewing the remaining keys.
    ///
    /// After each put, the waiter checks all keys of the lease. So if a lease gets thousands of keys, put them before
    /// you wait.
    pub fn lost(&self) -> Waiter<Loss> {
        self.lost_with(None)
    }

    /// Like [`Lease::lost`], but a change of `file` counts as a loss, too.
    pub(super) fn lost_with(&self, file: Option<Node>) -> Waiter<Loss> {
        let listener = self.listen().map(|listener| LossListener { file, ..listener });
        Waiter::new(async move {
            let Ok(mut listener) = listener else { return Ok(Loss::Closed) };
            Ok(poll_fn(|context| listener.poll(context)).await)
        })
    }

    pub(super) fn listen(&self) -> Result<LossListener, Error> {
        Ok(LossListener { listener: self.0.handle()?.listen(), watches: BTreeMap::new(), file: None })
    }

    pub(super) fn store(&self) -> &Store {
        &self.0.store
    }

    /// Checks whether the lease has expired or lost a key, and returns its status.
    pub(super) fn status(&self) -> LeaseStatus {
        match self.0.handle() {
            Ok(handle) => handle.status(),
            Err(_) => LeaseStatus { loss: Some(Loss::Closed), remaining: Duration::ZERO },
        }
    }

    /// See [`RenewerHandle::known_status`]. Returns `None` in a forked child.
    pub(super) fn known_status(&self) -> Option<LeaseStatus> {
        Some(self.0.handle().ok()?.known_status())
    }

    /// Returns the single key of a lease that belongs to a lock. Returns `None` if the key has not appeared
    /// in the local data, or if the lease is lost.
    pub(super) fn only_key(&self) -> Option<Key> {
        if self.status().loss.is_some() {
            return None;
        }
        self.0.handle.keys().pop()
    }

    /// Ends the lease for all its handles, and deletes its keys without waiting.
    pub(super) fn release_in_background(&self) {
        if let Ok(handle) = self.0.handle() {
            handle.release();
        }
    }

    /// Ends the lease and deletes its keys. Other handles of the lease report [`Loss::Released`].
    ///
    /// # Errors
    ///
    /// Any error of [`Store::delete`]. If the store was busy or unavailable, the deletion is retried in the
    /// background. After other errors, the keys remain until their TTL expires.
    pub fn revoke(self) -> Waiter<()> {
        Waiter::new(async move { self.0.handle()?.revoke().await.map(drop) })
    }
}

impl LeaseOwner {
    /// Returns the handle through which the lease is used. Fails in a forked child process, because the child
    /// does not hold the lease and must not delete its keys.
    fn handle(&self) -> Result<&Arc<RenewerHandle<StoreBackend>>, Error> {
        if self.handle.renewer.backend.process.is_current() { Ok(&self.handle) } else { Err(Error::Forked) }
    }
}

impl Drop for LeaseOwner {
    fn drop(&mut self) {
        match self.handle() {
            // Dropping the last handle releases the lease anyway.
            Ok(handle) if Arc::strong_count(handle) == 1 => {}
            Ok(handle) => handle.release(),
            // In a forked child, leak the handle, because dropping it would release the parent's lease.
            Err(_) => std::mem::forget(Arc::clone(&self.handle)),
        }
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lease").field("remaining", &self.remaining()).finish_non_exhaustive()
    }
}

/// Waits for the loss of a lease by watching its keys. It keeps neither the lease nor the store open.
pub(super) struct LossListener {
    listener: LeaseListener<StoreBackend>,
    watches: BTreeMap<Key, Watch>,
    /// See [`Lease::lost_with`].
    file: Option<Node>,
}

impl LossListener {
    /// Returns the reason if the lease or one of its keys is lost. Otherwise, arranges for the task to be
    /// woken when a loss may have occurred.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<Loss> {
        self.listener.register(context.waker());
        let handle = &self.listener.handle;

        // Keep exactly one watch for each current key of the lease.
        let mut keys = handle.keys();
        keys.extend(self.file.as_ref().map(|file| file.key().clone()));
        keys.sort();
        self.watches.retain(|key, _| keys.binary_search(key).is_ok());
        for key in keys {
            if !self.watches.contains_key(&key)
                && let Ok(watch) = handle.renewer.backend.store.watch(&key).signal().start()
            {
                self.watches.insert(key, watch);
            }
        }

        // The events only serve to wake this task, so discard them. A watch ends when the store stops.
        for watch in self.watches.values() {
            while let Poll::Ready(event) = watch.poll_recv(context) {
                if event.is_none() {
                    handle.stop();
                    break;
                }
            }
        }

        // The watches were started before this check, so no deletion is missed.
        let file_loss = || loss_of_file(self.file.as_ref()?, &handle.renewer.backend.store.view());
        handle.status().loss.or_else(file_loss).map_or(Poll::Pending, Poll::Ready)
    }
}

/// Returns a loss unless `view` has exactly this version of `file`.
pub(super) fn loss_of_file(file: &Node, view: &View) -> Option<Loss> {
    let is_unchanged = view.root().descendant(file.key()).is_some_and(|stored| stored.is_same_version(file));
    (!is_unchanged).then(|| Loss::Deleted { key: file.key().clone(), index: view.index() })
}
