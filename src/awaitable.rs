//! The `_async` forms of the blocking calls that open or use a store. A new call returns a [`Waiter`] instead, and
//! needs no second form.
//!
//! A call that a program makes rarely runs its blocking form on a short-lived thread, so that there is only one
//! implementation. A call that a program may make for each request must not start a thread, so it awaits the engine's
//! own future.

use std::io::Write;

use crate::base::model::ids::Index;
use crate::base::node::Node;
#[cfg(feature = "connect")]
use crate::store::Connector;
use crate::store::{BackupInfo, Builder, Store, Waiter, parse};
#[cfg(feature = "cluster")]
use {
    crate::base::model::ids::MemberId,
    crate::error::Error,
    crate::store::Cluster,
    std::{sync::Arc, time::Duration},
};

/// A thread that waits for a leader on behalf of a task checks this often whether the task still waits.
#[cfg(feature = "cluster")]
const CANCELLATION_CHECK_INTERVAL: Duration = Duration::from_millis(100);

impl Builder {
    /// Like [`Builder::open`], but can be awaited.
    ///
    /// If you stop waiting, the store still opens in the background, and then closes. Its directory is in use
    /// until then.
    pub fn open_async(self) -> Waiter<Store> {
        Waiter::on_thread("spinney-open", move || self.open())
    }
}

#[cfg(feature = "connect")]
impl Connector {
    /// Like [`Connector::connect`], but can be awaited.
    pub fn connect_async(self) -> Waiter<Store> {
        Waiter::on_thread("spinney-open", move || self.connect())
    }
}

/// # Forms that can be awaited
///
/// Each of these does the same as the blocking call without `_async`, and works on any runtime. Calls that return a
/// [`Waiter`] or a write's builder can be awaited as they are.
impl Store {
    /// Like [`Store::get_latest`], but can be awaited.
    pub fn get_latest_async(&self, key: impl AsRef<str>) -> Waiter<Node> {
        let store = self.clone();
        let key = parse(key.as_ref());
        Waiter::new(async move {
            let key = key?;
            #[cfg(feature = "connect")]
            if let Some(mirror) = store.engine().mirror() {
                return mirror.node(key).await;
            }

            if let Some(read) = store.engine().start_linearizable_read::<()>() {
                read.await?;
            }
            store.get(key)
        })
    }

    /// Like [`Store::get_at`], but can be awaited.
    pub fn get_at_async(&self, key: impl AsRef<str>, index: impl Into<Index>) -> Waiter<Option<Node>> {
        let store = self.clone();
        let key = parse(key.as_ref());
        let index = index.into();
        Waiter::new(async move { store.node_at(&key?, index).await })
    }

    /// Like [`Store::snapshot`], but can be awaited.
    pub fn snapshot_async(&self) -> Waiter<()> {
        let store = self.clone();
        Waiter::on_thread("spinney-call", move || store.snapshot())
    }

    /// Like [`Store::backup`], but can be awaited. Returns `writer`, too, so that you can sync a file or
    /// use the bytes of a buffer.
    pub fn backup_async<W: Write + Send + 'static>(&self, mut writer: W) -> Waiter<(BackupInfo, W)> {
        let store = self.clone();
        Waiter::on_thread("spinney-call", move || {
            let info = store.backup(&mut writer)?;
            Ok((info, writer))
        })
    }

    /// Like [`Store::enable_v3`], but can be awaited.
    pub fn enable_v3_async(&self) -> Waiter<()> {
        let store = self.clone();
        Waiter::on_thread("spinney-call", move || store.enable_v3())
    }

    /// Like [`Store::close`], but can be awaited. Superseded by [`Store::shutdown`].
    #[doc(hidden)]
    pub fn close_async(&self) -> Waiter<()> {
        let store = self.clone();
        Waiter::on_thread("spinney-close", move || {
            store.close();
            Ok(())
        })
    }
}

/// # Forms that can be awaited
///
/// A change of the members that has begun continues if you stop waiting for it.
#[cfg(feature = "cluster")]
impl Cluster {
    /// Like [`Cluster::wait_for_leader`], but can be awaited.
    pub fn wait_for_leader_async(&self, timeout: Duration) -> Waiter<MemberId> {
        let cluster = self.clone();
        Waiter::new(async move {
            if let Some(leader) = cluster.leader() {
                return Ok(leader);
            }

            // The timeout may be very long, so the thread must notice when this future is dropped. Otherwise a
            // task that cancels the call again and again would pile up threads.
            let waiting_task = Arc::new(());
            let task = Arc::downgrade(&waiting_task);
            let deadline = cluster.engine.deadline(timeout);
            let wait = move |cluster: &Self| loop {
                let time_left = cluster.engine.until(deadline);
                let result = cluster.wait_for_leader(time_left.min(CANCELLATION_CHECK_INTERVAL));
                if result.is_ok() || time_left.is_zero() || task.strong_count() == 0 {
                    return result;
                }
            };
            cluster.on_thread(wait).await
        })
    }

    /// Like [`Cluster::add`], but can be awaited.
    pub fn add_async(
        &self,
        name: impl Into<String>,
        addresses: impl IntoIterator<Item = impl Into<String>>,
    ) -> Waiter<MemberId> {
        let name = name.into();
        let addresses: Vec<String> = addresses.into_iter().map(Into::into).collect();
        self.on_thread(move |cluster| cluster.add(name, addresses))
    }

    /// Like [`Cluster::promote`], but can be awaited.
    pub fn promote_async(&self, member: MemberId) -> Waiter<()> {
        self.on_thread(move |cluster| cluster.promote(member))
    }

    /// Like [`Cluster::demote`], but can be awaited.
    pub fn demote_async(&self, member: MemberId) -> Waiter<()> {
        self.on_thread(move |cluster| cluster.demote(member))
    }

    /// Like [`Cluster::remove`], but can be awaited.
    pub fn remove_async(&self, member: MemberId) -> Waiter<()> {
        self.on_thread(move |cluster| cluster.remove(member))
    }

    /// Like [`Cluster::leave`], but can be awaited.
    pub fn leave_async(&self) -> Waiter<()> {
        self.on_thread(Self::leave)
    }

    /// Like [`Cluster::set_addresses`], but can be awaited.
    pub fn set_addresses_async(
        &self,
        member: MemberId,
        addresses: impl IntoIterator<Item = impl Into<String>>,
    ) -> Waiter<()> {
        let addresses: Vec<String> = addresses.into_iter().map(Into::into).collect();
        self.on_thread(move |cluster| cluster.set_addresses(member, addresses))
    }

    /// Like [`Cluster::transfer`], but can be awaited.
    pub fn transfer_async(&self, to: Option<MemberId>) -> Waiter<()> {
        self.on_thread(move |cluster| cluster.transfer(to))
    }

    fn on_thread<T: Send + 'static>(
        &self,
        call: impl FnOnce(&Self) -> Result<T, Error> + Send + 'static,
    ) -> Waiter<T> {
        let cluster = self.clone();
        Waiter::on_thread("spinney-call", move || call(&cluster))
    }
}
