//! [`Lease`]: keys that expire together unless this process renews them.

use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use super::Loss;
use super::leases::{self, Member};
use super::ledger::{Kind, Status, Target};
use super::renewer::{Listener, Ticket};
use crate::base::model::event::Change;
use crate::base::model::key::Key;
use crate::error::Error;
use crate::state::watch::Watch;
use crate::store::{IntoValue, Store, Waiter};

/// Keys that expire together unless this process renews them, from [`Store::lease`].
///
/// A background thread renews the lease after each third of its TTL. Cloning gives another handle of the same
/// lease. Dropping the last handle deletes the keys without waiting. A lease keeps the store open.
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
/// assert!(store.list("/services/web")?.is_empty() && store.list("/services/admin")?.is_empty());
/// # Ok::<(), spinney::Error>(())
/// ```
#[derive(Clone)]
#[must_use = "dropping it deletes the keys"]
pub struct Lease(Arc<Owner>);

/// Handle of a lease. Its keys are deleted when it is dropped.
struct Owner {
    ticket: Arc<Ticket<Member>>,
    store: Store,
}

impl Lease {
    /// Starts a lease without keys. `key` is the one that errors name.
    pub(super) fn start(store: &Store, ttl: Duration, kind: Kind, key: Option<&Key>) -> Result<Self, Error> {
        leases::check_ttl(store, ttl, key)?;
        let ticket = leases::renewer(store)?.open(kind, ttl);
        Ok(Self(Arc::new(Owner { ticket, store: store.clone() })))
    }

    /// Writes the file at `key`, which belongs to this lease from then on, and expires with its other keys.
    ///
    /// The puts of a lease are written one after the other, in the order in which they start. If one times
    /// out, so do those that have waited as long. If the waiter is dropped before the write is done, the key may
    /// still be written.
    ///
    /// # Errors
    ///
    /// [`Error::LeaseLost`] if the lease has ended. [`Error::TooLarge`] if the value and the names of all keys
    /// exceed [`Builder::transaction_bytes`](crate::Builder::transaction_bytes); the lease keeps its other keys.
    /// [`Error::NotMirrored`] if the store is a mirror without `key`. Otherwise those of [`Store::set`].
    pub fn put(&self, key: impl AsRef<str>, value: impl IntoValue) -> Waiter<Arc<Change>> {
        let (lease, text, value) = (self.clone(), key.as_ref().to_owned(), value.into_value());
        Waiter::new(async move { lease.write(Target::Key(super::parse(&text)?), value).await })
    }

    /// Writes a key of the lease.
    pub(super) async fn write(&self, target: Target, value: Vec<u8>) -> Result<Arc<Change>, Error> {
        // The ledger would take a key that a mirror lacks for a deleted one.
        self.0.store.engine().check_mirrored(target.key())?;
        // Keys and values have the limits of any write.
        let transaction = match &target {
            Target::Key(key) => self.0.store.txn().set(key, &value),
            Target::InOrder(directory) => {
                self.0.store.txn().put(directory, |put| put.value(&value).in_order())
            }
        };
        transaction.into_command()?;
        Ok(self.0.ticket()?.put(target, value).await?.expect("a put makes a change"))
    }

    /// Duration for which the lease is certain to last, by this machine's clocks: nine tenths of the TTL,
    /// from the last renewal. Zero if the lease has ended.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.status().remaining
    }

    /// Waits until the lease or one of its keys is lost, and returns the reason. Keys that another client has
    /// not deleted are renewed further.
    pub fn lost(&self) -> Waiter<Loss> {
        let listener = self.listen();
        Waiter::new(async move {
            let Ok(mut listener) = listener else { return Ok(Loss::Closed) };
            Ok(poll_fn(|context| listener.poll(context)).await)
        })
    }

    pub(super) fn listen(&self) -> Result<LossListener, Error> {
        Ok(LossListener { listener: self.0.ticket()?.listen(), watches: BTreeMap::new() })
    }

    /// Returns the state of the lease, after a check of the clocks and of this member's data.
    pub(super) fn status(&self) -> Status {
        let closed = |_| Status { loss: Some(Loss::Closed), remaining: Duration::ZERO };
        self.0.ticket().map_or_else(closed, |ticket| ticket.status())
    }

    /// Returns the key of a contender, if this member's data has it.
    pub(super) fn only_key(&self) -> Option<Key> {
        self.status().loss.is_none().then(|| self.0.ticket.keys().pop())?
    }

    /// Ends the lease and deletes its keys. Other handles of the lease report [`Loss::Released`].
    ///
    /// # Errors
    ///
    /// Those of [`Store::delete`]. If the store was busy or unavailable, the deletion is repeated in the
    /// background. Otherwise the keys expire by their TTL.
    pub fn revoke(self) -> Waiter<()> {
        Waiter::new(async move { self.0.ticket()?.revoke().await.map(drop) })
    }
}

impl Owner {
    /// Returns the ticket, except in a fork, which does not hold the lease and must not delete its keys.
    fn ticket(&self) -> Result<&Arc<Ticket<Member>>, Error> {
        self.ticket.renewer.backend.process.is_current().then_some(&self.ticket).ok_or(Error::Forked)
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        match self.ticket() {
            Ok(ticket) => ticket.release(),
            Err(_) => std::mem::forget(Arc::clone(&self.ticket)),
        }
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lease").field("remaining", &self.remaining()).finish_non_exhaustive()
    }
}

/// Waits for the loss of a lease, with watches of its keys. It keeps neither the lease nor the store open.
pub(super) struct LossListener {
    listener: Listener<Member>,
    watches: BTreeMap<Key, Watch>,
}

impl LossListener {
    /// Returns the loss, or wakes the task when there may be one.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<Loss> {
        self.listener.register(context.waker());
        let ticket = &self.listener.ticket;
        let keys = ticket.keys();
        self.watches.retain(|key, _| keys.binary_search(key).is_ok());
        for key in keys {
            if !self.watches.contains_key(&key)
                && let Ok(watch) = ticket.renewer.backend.store.watch(&key).buffer(1).start()
            {
                self.watches.insert(key, watch);
            }
        }
        for watch in self.watches.values() {
            while let Poll::Ready(event) = watch.poll_recv(context) {
                if event.is_none() {
                    ticket.stop();
                    break;
                }
            }
        }
        // The watches were started before this check, so no deletion is missed.
        ticket.status().loss.map_or(Poll::Pending, Poll::Ready)
    }
}
