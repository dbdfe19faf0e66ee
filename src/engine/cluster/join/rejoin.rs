//! With the option `voters`, a member that its cluster has removed after a long absence joins it again.
//!
//! ```text
//!   "you were removed" ──► `discovery` finds a member with the same history ── Join ──► new id ──► `Replica::rejoin`
//! ```
//! This applies only to automatic removals. A running member that an operator removes, that leaves, or that
//! is replaced stays out until it is opened again. It recognizes such a removal because the entry is in its
//! own log, or because the peer that announces the removal reports it as requested.

use crossbeam_channel::{Receiver, TryRecvError, bounded};

use crate::base::model::ids::{LogIndex, MemberId};
use crate::consensus::voters::Intent;
use crate::consensus::wal::Identity;
use crate::engine::cluster::join::request::{Applicant, JoinFailure};
use crate::engine::cluster::local::LocalMember;
use crate::lineage::StopKind;

/// Rejoins the cluster under a new id, after a cluster with the option `voters` has removed this member for
/// being absent. `discovery` finds a member on the same timeline, a join request yields the id, and
/// `Replica::rejoin` switches to it.
///
/// This applies only to automatic removals. A running member that an operator removes, that leaves, or that
/// is replaced stays out until it is opened again. It recognizes such a removal because the entry is in its
/// own log, or because the peer that announces the removal reports it as requested.
pub(in crate::engine::cluster) struct Rejoin {
    applicant: Applicant,
    /// While a join request is in flight, the channel on which its result will arrive.
    request: Option<Receiver<Result<Identity, JoinFailure>>>,
    /// The member id that the cluster assigned when this removed member rejoined. It is kept here until the
    /// local Raft state is ready to switch to it.
    new_id: Option<MemberId>,
    /// The log index of the membership when this member started or last joined. If an operator removes it
    /// after this index, it stays out. An earlier removal does not keep it from rejoining.
    first_membership: LogIndex,
    /// How many leaders this process had seen when it last joined the cluster again. If the current count is
    /// higher, it has had a leader under its current member id, and so has really taken part.
    earlier_leaders: u64,
}

impl Rejoin {
    pub(in crate::engine::cluster) fn new(applicant: Applicant, local: &LocalMember) -> Self {
        let first_membership = local.replica.raft().membership_index();
        Self { applicant, request: None, new_id: None, first_membership, earlier_leaders: 0 }
    }

    /// Handles the notification that this member was removed. Returns true if it will rejoin, and false if it
    /// must stay out because the removal was requested.
    pub(in crate::engine::cluster) fn handle_removal(&self, local: &mut LocalMember) -> bool {
        let raft = local.replica.raft();

        // Find out whether we were removed automatically, in which case we rejoin, or on request. A leader
        // sends no entries to a member that it removes for being absent. So if the removal is in our own log,
        // someone requested it.
        let in_log = if raft.membership().contains(raft.id()) { None } else { Some(raft.membership_index()) };

        // A peer may also tell us that an operator requested our removal, which normally keeps us from
        // rejoining. Ignore that if we have not had a leader yet. This member was then started after its
        // removal, or never connected, and may join.
        let has_had_leader = local.status.get().leader_changes > self.earlier_leaders;
        let reported = if has_had_leader { local.votes.requested_removal(raft.id()) } else { None };

        let is_requested = in_log.or(reported).is_some_and(|index| index > self.first_membership);
        if is_requested || local.votes.intent() == Intent::Leave {
            return false;
        }

        local.standing.is_forgotten = true;
        local
            .status
            .update(|status| status.rejoining = Some("it is looking for the other members".to_owned()));
        true
    }

    /// Advances this member's attempt to rejoin after the cluster removed it for being unreachable. `found`
    /// contains the addresses of members that can add this member, if any were just discovered. Returns the
    /// new member id once the replica is ready to switch to it.
    pub(in crate::engine::cluster) fn tick(
        &mut self,
        local: &mut LocalMember,
        found: Option<Vec<String>>,
    ) -> Option<MemberId> {
        if !local.standing.is_forgotten {
            return None;
        }
        if local.votes.intent() == Intent::Leave {
            local.record_stop(local.stop_reason_of_kind(StopKind::Removed));
            return None;
        }

        self.receive_result(local);
        if self.new_id.is_some() {
            if !local.replica.can_rejoin() {
                return None;
            }
            local.standing.is_forgotten = false;
            self.first_membership = local.replica.applied().index;
            self.earlier_leaders = local.status.get().leader_changes;
            return self.new_id.take();
        }
        if self.request.is_none()
            && let Some(addresses) = found
        {
            self.send_request(addresses);
        }
        None
    }

    fn send_request(&mut self, addresses: Vec<String>) {
        let applicant = self.applicant.clone();
        let (sender, result) = bounded(1);
        // If the task cannot be spawned, the channel closes. We then try again when members are next
        // discovered.
        let _ =
            self.applicant.asker.spawn(async move { drop(sender.send(applicant.join(&addresses).await)) });
        self.request = Some(result);
    }

    fn receive_result(&mut self, local: &LocalMember) {
        let Some(request) = &self.request else { return };
        let report = |why| local.status.update(|status| status.rejoining = Some(why));
        match request.try_recv() {
            Err(TryRecvError::Empty) => return,
            Err(TryRecvError::Disconnected) => {}
            Ok(Ok(identity)) if identity.cluster == local.replica.identity().cluster => {
                self.new_id = Some(identity.member);
                local.status.note_progress();
            }
            Ok(Ok(identity)) => report(format!("it has reached another cluster, {}", identity.cluster)),
            Ok(Err(failure)) => report(failure.why),
        }
        self.request = None;
    }
}
