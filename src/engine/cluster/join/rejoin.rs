//! With the setting `voters`, a member that its cluster has removed after a long absence joins it again.
//!
//! ```text
//!   "you were removed" ──► `discovery` finds a member with the same history ── Join ──► new id ──► `Replica::rejoin`
//! ```
//! A member that an operator removes while it runs stays out until it is opened again, as does one that leaves or is
//! replaced. It sees that removal in its log, or in the report of the peer that tells it.

use crossbeam_channel::{Receiver, TryRecvError, bounded};

use crate::base::model::ids::{LogIndex, MemberId};
use crate::base::os::threads::spawn;
use crate::consensus::voters::Intent;
use crate::consensus::wal::Identity;
use crate::engine::cluster::driver::local::Local;
use crate::engine::cluster::join::request::{Applicant, JoinFailure};
use crate::lineage::StopKind;

/// Lets this member join its cluster again.
pub(in crate::engine::cluster) struct Rejoin {
    applicant: Applicant,
    /// Receives the result of the request to join, while its thread runs.
    request: Option<Receiver<Result<Identity, JoinFailure>>>,
    /// The id with which the cluster has added this member again, until the replica can take it.
    new_id: Option<MemberId>,
    /// Log index of the membership with which this member has started.
    first_membership: LogIndex,
    /// Number of leaders that this process had seen by then.
    earlier_leaders: u64,
}

impl Rejoin {
    pub(in crate::engine::cluster) fn new(applicant: Applicant, local: &Local) -> Self {
        let first_membership = local.replica.raft().membership_index();
        Self { applicant, request: None, new_id: None, first_membership, earlier_leaders: 0 }
    }

    /// Handles the news that this member was removed. Returns whether it joins anew.
    pub(in crate::engine::cluster) fn handle_removal(&self, local: &mut Local) -> bool {
        let raft = local.replica.raft();
        // The leader sends no entries to a member that it forgets.
        let in_log = (!raft.membership().contains(raft.id())).then(|| raft.membership_index());
        // A member that has had no leader was opened after its removal, or has never connected.
        let has_had_leader = local.status.get().leader_changes > self.earlier_leaders;
        let reported = local.votes.requested_removal(raft.id()).filter(|_| has_had_leader);
        let is_requested = in_log.or(reported).is_some_and(|index| index > self.first_membership);
        if is_requested || local.votes.intent() == Intent::Leave {
            return false;
        }
        local.standing.is_forgotten = true;
        local.status.update(|status| status.rejoining = Some("it looks for the other members".to_owned()));
        true
    }

    /// Handles a tick. `found` are the addresses of members that can add this one, if some were found just now. Returns
    /// the new id of this member once its replica can take it.
    pub(in crate::engine::cluster) fn tick(
        &mut self,
        local: &mut Local,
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
        // Without a thread the channel is closed, and the next round of questions leads to another request.
        let _ = spawn("spinney-join", move || drop(sender.send(applicant.join(&addresses))));
        self.request = Some(result);
    }

    fn receive_result(&mut self, local: &Local) {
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
