//! Changes of the cluster that a caller of [`Cluster`] makes: its members, their addresses, and its leader.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Cluster;
use crate::base::model::entry::{MemberAddresses, Membership};
use crate::base::model::ids::MemberId;
use crate::consensus::raft::{Change, LeaderError, LeaderResponse, Request, Role};
use crate::consensus::voters::Intent;
use crate::engine::ClusterStatus;
use crate::error::Error;
use crate::lineage::StopKind;

/// Maximum time that a fail-fast request waits for a condition that may change.
const FAIL_FAST_TIMEOUT: Duration = Duration::from_secs(1);

impl Cluster {
    /// Adds a member with these addresses as a learner, and returns its id.
    ///
    /// [`Builder::join`](super::Builder::join) does this itself. Call `add` if you need the id before the
    /// member starts.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidSetting`] if the cluster has 128 members, [`Error::Denied`] if another member has one of the
    /// addresses, and those of [`Cluster::remove`].
    pub fn add(
        &self,
        name: impl Into<String>,
        addresses: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<MemberId, Error> {
        if let Some(reason) = self.head().why_no_more_members() {
            return Err(Error::InvalidSetting {
                setting: "member",
                reason: format!("cannot be added: {reason}"),
            });
        }
        let contact = MemberAddresses {
            name: name.into(),
            peer_addresses: addresses.into_iter().map(Into::into).collect(),
            client_addresses: Vec::new(),
        };
        match self.change(Change::Add(contact))? {
            LeaderResponse::Change { added: Some(member), .. } => Ok(member),
            _ => Err(Error::Unavailable { may_have_applied: true, cause: Arc::new(Error::NoLeader) }),
        }
    }

    /// Gives a learner a vote. It must have caught up.
    ///
    /// # Errors
    ///
    /// [`Error::Denied`] if it has not caught up, and those of [`Cluster::remove`].
    pub fn promote(&self, member: MemberId) -> Result<(), Error> {
        self.change(Change::Promote(member)).map(drop)
    }

    /// Makes a voter a learner, which gets all data but has no vote.
    ///
    /// # Errors
    ///
    /// [`Error::Denied`] if no voter would be left, and those of [`Cluster::remove`].
    pub fn demote(&self, member: MemberId) -> Result<(), Error> {
        self.change(Change::Demote(member)).map(drop)
    }

    /// Removes a member for good. Its id is never reused.
    ///
    /// # Errors
    ///
    /// - [`Error::Denied`] if too few of the remaining voters can be reached, or if another change is in
    ///   progress.
    /// - [`Error::NoLeader`] if there is no leader. Nothing was changed.
    /// - [`Error::Unavailable`] if the leader did not confirm the change. Check [`members`](Cluster::members)
    ///   for the result.
    pub fn remove(&self, member: MemberId) -> Result<(), Error> {
        self.change(Change::Remove(member)).map(drop)
    }

    /// Removes this member for good, after it has handed over its leadership and, with
    /// [`Builder::voters`](super::Builder::voters), its vote. Without a standby, the cluster has one voter less until
    /// another member joins. Call this before the store is closed, if its directory does not outlive the process.
    ///
    /// The hand-over takes up to 4 s by default, and the removal up to [`request_timeout`](super::Builder::request_timeout).
    /// Afterwards the store can be read, but it gets no more changes. Locks and registrations should be released before.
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
    /// [`Error::Denied`] if this is the last voter, and those of [`Cluster::remove`]. The member then takes part as before.
    pub fn leave(&self) -> Result<(), Error> {
        self.engine.hand_over(Intent::Leave);
        if self.is_removed() {
            return Ok(());
        }
        if self.is_leader() && self.head().membership.voters.len() > 1 {
            // A leader can also remove itself, but then writes wait for an election.
            let end = self.engine.deadline(FAIL_FAST_TIMEOUT);
            if self.engine.ask_leader(Request::Transfer(None), end).is_ok() {
                let _ = self.engine.wait_for(self.engine.until(end), |head| head.role != Role::Leader);
            }
        }
        let removed = self.remove(self.member_id());
        if removed.is_ok() || self.is_removed() {
            return Ok(());
        }
        self.engine.set_intent(Intent::Vote);
        removed
    }

    /// Changes the peer addresses of a member.
    ///
    /// # Errors
    ///
    /// Those of [`Cluster::remove`].
    pub fn set_addresses(
        &self,
        member: MemberId,
        addresses: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<(), Error> {
        let head = self.head();
        let mut contact = head.membership.contacts.get(&member).cloned().unwrap_or_default();
        contact.peer_addresses = addresses.into_iter().map(Into::into).collect();
        self.change(Change::Update(member, contact)).map(drop)
    }

    /// Transfers leadership to another member, or to the one with the most complete log if `to` is `None`.
    /// Returns when this member knows the new leader.
    ///
    /// # Errors
    ///
    /// [`Error::Denied`] if the member is not a voter. [`Error::TimedOut`] if leadership was not transferred
    /// in time.
    pub fn transfer(&self, to: Option<MemberId>) -> Result<(), Error> {
        let end = self.engine.request_deadline();
        if self.fails_fast {
            self.wait_for_leader(FAIL_FAST_TIMEOUT).map_err(|_| Error::NoLeader)?;
        }
        let before = self.leader();
        let wanted = match self.engine.ask_leader(Request::Transfer(to), end) {
            Ok(LeaderResponse::Transfer { to }) => Some(to),
            // This member may learn of the election before the old leader's answer arrives.
            Ok(LeaderResponse::Change { .. }) | Err(Error::Unavailable { may_have_applied: true, .. }) => to,
            Err(error) => return Err(error),
        };
        self.engine.wait_for(self.engine.until(end), |head| {
            head.leader.is_some() && (head.leader == wanted || to.is_none() && head.leader != before)
        })
    }

    /// Makes one change. If another change is in progress, waits for its end.
    fn change(&self, change: Change) -> Result<LeaderResponse, Error> {
        let end = self.engine.request_deadline();
        // The last try needs time for its answer. Without that, a refusal would become an unknown outcome.
        let retries = self.engine.request_timeout() / 5 * 4;
        let retry_until =
            self.engine.deadline(if self.fails_fast { retries.min(FAIL_FAST_TIMEOUT) } else { retries });
        if self.fails_fast {
            self.wait_for_leader(FAIL_FAST_TIMEOUT).map_err(|_| Error::NoLeader)?;
        }
        loop {
            let request = Request::Change { changes: vec![change.clone()], expected: None };
            let denied = match self.engine.ask_leader(request, end) {
                Err(Error::Denied { reason }) => reason,
                Ok(granted) => return self.wait_until_complete(granted, &change, end),
                Err(error) => return Err(error),
            };
            let is_temporary = matches!(
                denied,
                LeaderError::NotNow | LeaderError::NotCaughtUp | LeaderError::WouldLoseQuorum
            );
            if !is_temporary || !self.engine.pause_before_retry(retry_until) {
                return Err(Error::Denied { reason: denied });
            }
        }
    }

    /// Waits until a change in the leader's log is committed and complete.
    fn wait_until_complete(
        &self,
        granted: LeaderResponse,
        change: &Change,
        end: Instant,
    ) -> Result<LeaderResponse, Error> {
        let LeaderResponse::Change { entry, added } = granted else { return Ok(granted) };
        let unknown = |cause| Error::Unavailable { may_have_applied: true, cause: Arc::new(cause) };
        // A leader that removes itself may learn of its removal, but not that the change was committed.
        let is_gone = |head: &ClusterStatus| {
            *change == Change::Remove(self.engine.identity().member) && head.has_stopped_as(StopKind::Removed)
        };
        let is_complete = |head: &ClusterStatus| {
            head.membership_index >= entry.index
                && head.is_membership_committed
                && !head.membership.is_joint()
                || is_gone(head)
        };
        let timeout = self.engine.until(end);
        self.engine.wait_for(timeout, is_complete).map_err(|_| unknown(Error::TimedOut))?;
        // Another leader may have replaced the entry, so check that the members have changed.
        let head = self.head();
        if is_gone(&head) || is_applied(change, added, &head.membership) {
            Ok(granted)
        } else {
            Err(unknown(Error::NoLeader))
        }
    }
}

/// Whether `config` is the result of `change`. `added` is the id of a new member.
fn is_applied(change: &Change, added: Option<MemberId>, config: &Membership) -> bool {
    match change {
        Change::Add(_) => added.is_some_and(|added| config.contains(added)),
        Change::Promote(member) => config.voters.contains(member),
        Change::Demote(member) => config.learners.contains(member),
        Change::Remove(member) => !config.contains(*member),
        Change::Update(member, wanted) => {
            config.contacts.get(member).is_some_and(|contact| contact.peer_addresses == wanted.peer_addresses)
        }
    }
}
