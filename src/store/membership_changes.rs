//! The methods of [`Cluster`] that add and remove members, change their addresses, and transfer leadership.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{Cluster, Waiter};
use crate::base::model::entry::MemberAddresses;
use crate::base::model::ids::MemberId;
use crate::base::options::{LEARNER, VOTERS};
use crate::consensus::raft::{Change, LeaderError, LeaderResponse, Request, Role};
use crate::consensus::voters::Intent;
use crate::engine::{ClusterStatus, block_on};
use crate::error::Error;
use crate::lineage::StopKind;

/// How long a membership change waits for a leader, or retries a transient refusal, if its caller needs a
/// quick response. A leader that leaves the cluster also waits this long for a successor.
const FAIL_FAST_TIMEOUT: Duration = Duration::from_secs(1);

/// A thread that waits for a leader on behalf of a task checks this often whether the task still waits.
const CANCELLATION_CHECK_INTERVAL: Duration = Duration::from_millis(100);

impl Cluster {
    /// Adds a member with these peer addresses, and returns its id. It starts as a learner, which receives
    /// all data but does not vote.
    ///
    /// [`Builder::join`](super::Builder::join) does this itself. Call `add` if you need the id before the
    /// member starts. It gets that id if it joins with this name and one of these addresses.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidSetting`] if the cluster already has 128 members, [`Error::Denied`] if another member
    /// uses one of the addresses, and the errors of [`Cluster::remove`].
    pub fn add(
        &self,
        name: impl Into<String>,
        addresses: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<MemberId, Error> {
        self.add_as(name.into(), addresses.into_iter().map(Into::into).collect(), false)
    }

    /// Like [`Cluster::add`]. If `stays_learner` is set, the member gets a vote only by [`Cluster::promote`].
    pub(crate) fn add_as(
        &self,
        name: String,
        peer_addresses: Vec<String>,
        stays_learner: bool,
    ) -> Result<MemberId, Error> {
        let contact = MemberAddresses { name, peer_addresses, client_addresses: Vec::new(), stays_learner };
        let added = block_on(self.change_blocking(Change::Add(contact)))?;
        added.ok_or_else(|| Error::Unavailable { may_have_applied: true, cause: Arc::new(Error::NoLeader) })
    }

    /// Turns a learner into a voter. The learner must have caught up with the leader's log.
    ///
    /// # Errors
    ///
    /// [`Error::Denied`] if it has not caught up, and the errors of [`Cluster::remove`].
    pub fn promote(&self, member: MemberId) -> Result<(), Error> {
        block_on(self.change_blocking(Change::Promote(member))).map(drop)
    }

    /// Turns a voter into a learner, which receives all data but does not vote. It stays a learner, even
    /// after a restart, until it is [promoted](Cluster::promote).
    ///
    /// # Errors
    ///
    /// [`Error::InvalidSetting`] with [`Builder::voters`](super::Builder::voters), because the leader then
    /// chooses who votes. [`Error::Denied`] if no voter would be left, and the errors of [`Cluster::remove`].
    pub fn demote(&self, member: MemberId) -> Result<(), Error> {
        block_on(self.change_blocking(Change::Demote(member))).map(drop)
    }

    /// Removes a member permanently. Its id is never reused.
    ///
    /// # Errors
    ///
    /// - [`Error::Denied`] if too few of the remaining voters can be reached, or if another change is in
    ///   progress.
    /// - [`Error::NoLeader`] if there is no leader. Nothing was changed.
    /// - [`Error::Unavailable`] if the leader did not confirm the change. Check [`members`](Cluster::members)
    ///   for the result.
    pub fn remove(&self, member: MemberId) -> Result<(), Error> {
        block_on(self.change_blocking(Change::Remove(member))).map(drop)
    }

    /// Removes this member from the cluster permanently. Call this before you close the store if its data
    /// directory will not outlive the process.
    ///
    /// If the member is the leader, it first transfers leadership. With
    /// [`Builder::voters`](super::Builder::voters), it also transfers its vote to a standby, a spare member
    /// that does not vote. If there is no standby, the cluster is one voter short until another member joins.
    ///
    /// The transfer takes up to 4 s by default, and the removal up to
    /// [`request_timeout`](super::Builder::request_timeout). Afterwards the store can still be read, but
    /// receives no more changes. Release locks and registrations before you leave.
    ///
    /// ```
    /// # use spinney::Store;
    /// # let directory = tempfile::tempdir().unwrap();
    /// let member = |name| Store::builder().dir(directory.path().join(name)).member(name).listen("127.0.0.1:0").voters(1);
    /// let old = member("old").open()?;
    /// let cluster = old.cluster().expect("a member of a cluster");
    /// let new = member("new").join(cluster.address().to_string()).open()?;
    /// cluster.leave()?;
    /// new.set("/a", "1")?;
    /// # Ok::<(), spinney::Error>(())
    /// ```
    ///
    /// # Errors
    ///
    /// [`Error::Denied`] if this is the last voter, and the errors of [`Cluster::remove`]. The member then
    /// takes part as before.
    pub fn leave(&self) -> Result<(), Error> {
        block_on(self.leave_blocking())
    }

    pub(super) async fn leave_blocking(&self) -> Result<(), Error> {
        let is_removed = || self.engine_status().has_stopped_as(StopKind::Removed);
        self.engine.transfer_roles_blocking(Intent::Leave).await;
        if is_removed() {
            return Ok(());
        }

        if self.is_leader() && self.engine_status().membership.voters.len() > 1 {
            // Transfer leadership first. A leader could remove itself, but writes would then stall until an
            // election.
            let deadline = self.engine.deadline(FAIL_FAST_TIMEOUT);
            if self.engine.call_leader_blocking(Request::Transfer(None), deadline).await.is_ok() {
                let _ = self
                    .engine
                    .wait_for_blocking(self.engine.until(deadline), |status| status.role != Role::Leader)
                    .await;
            }
        }

        let removed = self.change_blocking(Change::Remove(self.member_id())).await.map(drop);
        if removed.is_ok() || is_removed() {
            return Ok(());
        }

        // The removal has failed, so tell the cluster that this member is available as a voter again.
        self.engine.set_intent(Intent::Vote);
        removed
    }

    /// Changes the peer addresses of a member.
    ///
    /// # Errors
    ///
    /// The errors of [`Cluster::remove`].
    pub fn set_addresses(
        &self,
        member: MemberId,
        addresses: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<(), Error> {
        let status = self.engine_status();
        let mut contact = status.membership.contacts.get(&member).cloned().unwrap_or_default();
        contact.peer_addresses = addresses.into_iter().map(Into::into).collect();
        block_on(self.change_blocking(Change::Update(member, contact))).map(drop)
    }

    /// Transfers leadership to another member, or to the member with the most complete log if `to` is `None`.
    /// Returns when this member knows the new leader.
    ///
    /// # Errors
    ///
    /// [`Error::Denied`] if the member is not a voter. [`Error::TimedOut`] if leadership was not transferred
    /// in time.
    pub fn transfer(&self, to: Option<MemberId>) -> Result<(), Error> {
        block_on(self.transfer_blocking(to))
    }

    pub(super) async fn transfer_blocking(&self, to: Option<MemberId>) -> Result<(), Error> {
        let deadline = self.engine.request_deadline();
        if self.fails_fast {
            self.wait_for_leader(FAIL_FAST_TIMEOUT).map_err(|_| Error::NoLeader)?;
        }

        let before = self.leader();
        let wanted = match self.engine.call_leader_blocking(Request::Transfer(to), deadline).await {
            Ok(LeaderResponse::Transfer { to }) => Some(to),
            // This member may learn of the election before the old leader's response arrives.
            Ok(LeaderResponse::Change { .. }) | Err(Error::Unavailable { may_have_applied: true, .. }) => to,
            Err(error) => return Err(error),
        };
        let is_done = |status: &ClusterStatus| {
            status.leader.is_some() && (status.leader == wanted || to.is_none() && status.leader != before)
        };
        self.engine.wait_for_blocking(self.engine.until(deadline), is_done).await
    }

    /// Makes one membership change, and waits until it is complete. Returns the id of an added member.
    pub(super) async fn change_blocking(&self, change: Change) -> Result<Option<MemberId>, Error> {
        self.check_change(&change)?;
        let deadline = self.engine.request_deadline();
        let before = self.engine_status();
        let is_removed = |status: &ClusterStatus| status.has_stopped_as(StopKind::Removed);
        let (entry, added) = match self.request_change_blocking(&change, deadline).await {
            Ok(LeaderResponse::Change { entry, added }) => (entry, added),
            Ok(LeaderResponse::Transfer { .. }) => return Ok(None),
            // A member that removes itself may learn of its removal without applying the change.
            Err(unknown @ Error::Unavailable { .. }) if change == Change::Remove(self.member_id()) => {
                self.engine
                    .wait_for_blocking(self.engine.until(deadline), is_removed)
                    .await
                    .map_err(|_| unknown)?;
                return Ok(None);
            }
            // If the voter leads, this member may learn of the next election before the response arrives.
            Err(unknown @ Error::Unavailable { .. }) if takes_vote(&change, &before) => {
                let timeout = self.engine.until(deadline).min(FAIL_FAST_TIMEOUT);
                let is_done = |status: &ClusterStatus| is_settled(status) && is_in_effect(&change, status);
                self.engine.wait_for_blocking(timeout, is_done).await.map_err(|_| unknown)?;
                return Ok(None);
            }
            Err(error) => return Err(error),
        };

        // The status has yet to show the change, and a change of the voters takes a second entry.
        let is_complete = |status: &ClusterStatus| {
            is_removed(status) || (is_settled(status) && status.membership_index >= entry.index)
        };
        match self.engine.wait_for_blocking(self.engine.until(deadline), is_complete).await {
            Ok(()) => Ok(added),
            Err(cause) => Err(Error::Unavailable { may_have_applied: true, cause: Arc::new(cause) }),
        }
    }

    /// Refuses the changes that Raft would make, but that would be undone or would exceed a limit.
    fn check_change(&self, change: &Change) -> Result<(), Error> {
        let status = self.engine_status();
        match (change, status.why_no_more_members()) {
            (Change::Add(_), Some(why)) => {
                Err(Error::InvalidSetting { setting: "member", reason: format!("cannot be added: {why}") })
            }
            (Change::Demote(_), _) if status.votes.count.is_some() => {
                let reason = format!("would undo the demotion: start the member with {LEARNER} instead");
                Err(Error::invalid_option(VOTERS, reason))
            }
            _ => Ok(()),
        }
    }

    /// Requests `change` from the leader. Retries while the leader refuses for a transient reason, such as
    /// another change in progress.
    async fn request_change_blocking(
        &self,
        change: &Change,
        deadline: Instant,
    ) -> Result<LeaderResponse, Error> {
        // Stop retrying after four fifths of the timeout, so that the response to the last attempt can still
        // arrive. Otherwise the caller would see an unknown outcome instead of a clear refusal.
        let retry_time = self.engine.request_timeout() / 5 * 4;
        let retry_until = self.engine.deadline(if self.fails_fast {
            retry_time.min(FAIL_FAST_TIMEOUT)
        } else {
            retry_time
        });
        if self.fails_fast {
            self.wait_for_leader(FAIL_FAST_TIMEOUT).map_err(|_| Error::NoLeader)?;
        }

        loop {
            let request = Request::Change { changes: vec![change.clone()], expected: None };
            let denied = match self.engine.call_leader_blocking(request, deadline).await {
                Err(Error::Denied { reason }) => reason,
                result => return result,
            };
            let is_transient = matches!(
                denied,
                LeaderError::NotNow | LeaderError::NotCaughtUp | LeaderError::WouldLoseQuorum
            );
            if !is_transient || !self.engine.back_off_blocking(retry_until).await {
                return Err(Error::Denied { reason: denied });
            }
        }
    }
}

/// Whether no membership change is in progress.
fn is_settled(status: &ClusterStatus) -> bool {
    status.is_membership_committed && !status.membership.is_joint()
}

/// Whether `change` removes or demotes a voter.
fn takes_vote(change: &Change, status: &ClusterStatus) -> bool {
    matches!(*change, Change::Remove(member) | Change::Demote(member) if status.membership.is_voter(member))
}

/// Whether `change` is a removal or a demotion that the membership already has.
fn is_in_effect(change: &Change, status: &ClusterStatus) -> bool {
    match *change {
        Change::Remove(member) => !status.membership.contains(member),
        Change::Demote(member) => status.membership.learners.contains(&member),
        _ => false,
    }
}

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
