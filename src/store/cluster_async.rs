//! The `_async` variants of the blocking calls of [`Cluster`].

use std::sync::Arc;
use std::time::Duration;

use super::{Cluster, Waiter};
use crate::base::model::ids::MemberId;
use crate::error::Error;

/// A thread that waits for a leader on behalf of a task checks this often whether the task still waits.
const CANCELLATION_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// # Async variants
///
/// A membership change that has begun continues if you stop waiting for it.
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
