//! A running member asks other servers whose data they have, answers their questions, and carries out what
//! [`decide`] makes of it.
//!
//! A member asks once after it has begun to listen, and answers no client before that round has ended. So of two members
//! that start together, at least one finds the other. It asks again for as long as something is in doubt: see
//! [`Discovery::targets`]. A member of a healthy cluster asks nothing.

mod founder_memory;
mod older_versions;
mod prober;

use std::collections::BTreeMap;

use crossbeam_channel::{Receiver, TryRecvError};

use super::config::ClusterConfig;
use super::driver::local::Local;
use super::join::protocol::{JoinResponse, outsider_index};
use crate::base::model::ids::{ClusterId, MemberId};
use crate::consensus::net::Refusal;
use crate::consensus::raft::{InitialMemberReply, Role, is_initial_member};
use crate::engine::clock::Clock;
use crate::engine::ids::random;
use crate::lineage::{
    Conflict, DataSummary, Decision, Profile, Reply, Response, StopKind, Target, WaitReason, decide,
    disputes_log,
};
use crate::state::replica::Input;
pub(super) use founder_memory::FounderMemory;
pub(super) use prober::Prober;

/// Average number of ticks between two rounds of questions.
const PAUSE_TICKS: u32 = 50;

/// Maximum number of standbys that a member without a leader asks. If all asked all, a large cluster would flood itself.
const STANDBYS_ASKED_MAX: usize = 3;

/// Pause after the first round of a bootstrap, and the maximum to which it doubles. Initial members usually start together.
const BOOTSTRAP_PAUSE_TICKS_MIN: u32 = 2;
const BOOTSTRAP_PAUSE_TICKS_MAX: u32 = 25;

/// The questions of a running member.
pub(super) struct Discovery {
    prober: Prober,
    founders: FounderMemory,
    /// The round in progress, with the replies so far.
    round: Option<(Receiver<Reply>, Vec<Reply>)>,
    ticks_until_round: u32,
    bootstrap_pause_ticks: u32,
    ticks_without_leader: u32,
    election_ticks: u32,
    /// Members that can add this one again, after its cluster has forgotten it.
    rejoin_at: Option<Vec<String>>,
}

impl Discovery {
    pub(super) fn new(prober: Prober, founders: FounderMemory, cluster: &ClusterConfig) -> Self {
        Self {
            prober,
            founders,
            round: None,
            ticks_until_round: 0,
            bootstrap_pause_ticks: BOOTSTRAP_PAUSE_TICKS_MIN,
            ticks_without_leader: 0,
            election_ticks: cluster.raft().election_ticks_max,
            rejoin_at: None,
        }
    }

    /// Returns the addresses at which this member should join again, if it has just found some.
    pub(super) fn take_rejoin_addresses(&mut self) -> Option<Vec<String>> {
        self.rejoin_at.take()
    }

    /// Lets the next round begin without a pause.
    pub(super) fn ask_soon(&mut self) {
        self.ticks_until_round = 0;
    }

    /// Handles a tick: collects replies, and begins a round if one is due.
    pub(super) fn tick(&mut self, local: &mut Local) {
        if local.endpoint.has_later_boot() && !local.status.lock().is_caught_up {
            // That peer will never accept this process.
            local.retire(local.stop_reason_of_kind(StopKind::RunsElsewhere));
        }
        if local.has_stopped() || local.close_deadline.is_some() {
            self.round = None;
            return local.finish_starting();
        }

        self.follow_leader(local);
        if self.round.is_none() {
            self.ticks_until_round = self.ticks_until_round.saturating_sub(1);
            if self.ticks_until_round == 0 {
                self.begin_round(local);
            }
        }
        self.collect_replies(local);
    }

    fn follow_leader(&mut self, local: &mut Local) {
        let raft = local.replica.raft();
        let Some(leader) = raft.leader() else {
            self.ticks_without_leader = self.ticks_without_leader.saturating_add(1);
            return;
        };
        self.ticks_without_leader = 0;
        if !local.found_members.is_empty() && raft.membership().contains(leader) {
            // From now on, the log has the current addresses.
            local.found_members.clear();
            local.set_peers();
        }
        if !local.standing.phases.is_contested() {
            local.standing.waiting = None;
        }
    }

    fn begin_round(&mut self, local: &mut Local) {
        // The pause varies, so that members which started together do not ask at the same moment.
        self.ticks_until_round = PAUSE_TICKS / 2 + random() as u32 % PAUSE_TICKS;
        if local.replica.raft().is_bootstrapping() {
            self.ticks_until_round = self.bootstrap_pause_ticks;
            self.bootstrap_pause_ticks = (2 * self.bootstrap_pause_ticks).min(BOOTSTRAP_PAUSE_TICKS_MAX);
        }
        let targets = self.targets(local);
        if targets.is_empty() {
            return local.finish_starting();
        }
        self.round = Some((self.prober.ask(local.own_state(), targets), Vec::new()));
    }

    /// Returns the addresses that this member has a reason to ask now.
    fn targets(&self, local: &Local) -> Vec<Target> {
        let raft = local.replica.raft();
        let membership = raft.membership();
        let config = &local.standing.config;
        let mut targets = config.targets(raft.id(), membership);
        if raft.is_bootstrapping() {
            self.founders.add_targets(&mut targets);
            return targets;
        }

        let is_searching = local.standing.is_forgotten || self.ticks_without_leader >= self.election_ticks;
        if !is_searching && !local.standing.phases.is_starting() {
            // Another cluster can appear at a configured address at any time, and may not know this member's address.
            // After a restore, that is what the members of the former cluster do when their machines boot.
            let was_restored = local.replica.state().tree().lineage().has_ancestors();
            let keeps_watch = config.describes_other_cluster(local.replica.identity(), membership)
                || was_restored && raft.role() == Role::Leader;
            let is_connected = |address: &String| {
                let mut connected =
                    local.sessions.keys().filter_map(|member| membership.contacts.get(member));
                connected.any(|known| known.peer_addresses.contains(address))
            };
            targets.retain(|target| keeps_watch && target.is_configured && !is_connected(&target.address));
        }

        if is_searching && local.votes.is_automatic() {
            // All voters that this member knows may have been replaced. A standby can then lead it to the new ones.
            let standbys = membership.learners.iter().filter(|member| local.sessions.contains_key(member));
            for standby in standbys.take(STANDBYS_ASKED_MAX) {
                Target::add_all(&mut targets, &membership.contacts[standby].peer_addresses);
            }
        }
        for (&member, known) in &membership.contacts {
            let refusal = local.endpoint.refused_connection(member).map(|refused| refused.refusal);
            if matches!(refusal, Some(Refusal::Cluster | Refusal::Member)) {
                Target::add_all(&mut targets, &known.peer_addresses);
            }
        }
        targets.retain(|target| !local.standing.addresses.contains(&target.address));
        targets
    }

    /// Acts on each profile as it arrives, because another address may take seconds. Then decides on the whole round.
    fn collect_replies(&mut self, local: &mut Local) {
        let Some((receiver, mut replies)) = self.round.take() else { return };
        loop {
            match receiver.try_recv() {
                Ok(mut reply) => {
                    if local.replica.raft().is_bootstrapping() {
                        self.founders.review(local.replica.identity().cluster, &mut reply, Clock::instant());
                    }
                    if let Response::Member(peer) = &mut reply.response {
                        peer.is_log_disputed |= disputes_log(&local.replica, &peer.data);
                        dial_members_of(local, peer);
                        self.consider(local, &reply);
                    }
                    replies.push(reply);
                }
                Err(TryRecvError::Empty) => {
                    self.round = Some((receiver, replies));
                    return;
                }
                Err(TryRecvError::Disconnected) => break,
            }
        }

        local.finish_starting();
        match decide(&local.own_state(), &local.standing.config, &replies) {
            Decision::Bootstrap(founders) => pass_to_raft(local, founders),
            Decision::Wait(reason) => local.standing.waiting = Some(reason),
            Decision::Serve => local.standing.waiting = None,
            // These were carried out while the reply was fresh. By now it may be seconds old.
            Decision::Join(_) | Decision::Retire(_) => {}
        }
    }

    /// Acts on a profile that has just arrived.
    pub(super) fn consider(&mut self, local: &mut Local, reply: &Reply) {
        if local.has_stopped() {
            return;
        }
        let own = local.own_state();
        note_fork(local, &own.profile.data, reply);
        let decision = decide(&own, &local.standing.config, std::slice::from_ref(reply));
        if let Some(peer) = reply.profile()
            && !matches!(decision, Decision::Wait(WaitReason::Contested { .. }))
        {
            local.standing.phases.forget_rival(peer.boot);
        }
        match decision {
            Decision::Retire(reason) => local.retire(reason),
            Decision::Join(addresses) if reply.target().is_some() => self.rejoin_at = Some(addresses),
            Decision::Wait(reason @ WaitReason::Contested { rival, .. }) => {
                local.standing.phases.note_rival(rival);
                local.standing.waiting = Some(reason);
            }
            // These need the replies of a whole round.
            Decision::Bootstrap(_) | Decision::Join(_) | Decision::Serve | Decision::Wait(_) => {}
        }
    }

    /// Answers a member that has sent its profile. This member decides first, so the answer shows if it has given way.
    pub(super) fn answer_introduction(&mut self, local: &mut Local, mut peer: Profile) -> JoinResponse {
        let is_log_disputed = disputes_log(&local.replica, &peer.data);
        peer.is_log_disputed = is_log_disputed;
        self.consider(local, &Reply::told(peer));
        JoinResponse::Profile(Box::new(Profile { is_log_disputed, ..local.profile() }))
    }

    /// Answers the question that versions before 0.4 ask at their start.
    pub(super) fn answer_older_start(
        &mut self,
        local: &mut Local,
        from: MemberId,
        expected: (ClusterId, MemberId),
    ) -> JoinResponse {
        let Some(index) = outsider_index(from) else {
            return older_versions::answer_founder(&local.profile(), from, expected);
        };
        let (cluster, _) = expected;
        let outsider = older_versions::outsider_profile(cluster, index);
        self.consider(local, &Reply::told(outsider.clone()));
        older_versions::answer_outsider(&local.profile(), &outsider)
    }
}

/// Answers a server that looks for the running members of `cluster`.
pub(super) fn answer_search(local: &Local, cluster: ClusterId) -> JoinResponse {
    older_versions::answer_search(&local.profile(), cluster)
}

/// With the setting `voters`, all members that this one knows may have moved, so it dials those that `peer` reaches.
fn dial_members_of(local: &mut Local, peer: &Profile) {
    let raft = local.replica.raft();
    let is_searching = local.votes.is_automatic() && raft.leader().is_none() && !raft.is_bootstrapping();
    if is_searching && peer.runs_with_data() && peer.conflict_for(&DataSummary::of(&local.replica)).is_none()
    {
        local.found_members.extend(peer.running_members());
        local.set_peers();
    }
}

/// Remembers whether the sender of `reply` has writes that this member lacks. That member exits, so the cluster that
/// continues has to report the loss, too.
fn note_fork(local: &mut Local, own: &DataSummary, reply: &Reply) {
    let Some(peer) = reply.profile() else { return };
    match peer.conflict_for(own) {
        Some(Conflict::Forked) if peer.data.lineage.is_known() && own.lineage.is_known() => {
            local.standing.forked_members.insert(peer.member);
        }
        None => {
            local.standing.forked_members.remove(&peer.member);
        }
        Some(_) => {}
    }
}

/// Gives the replies of the other initial members to the bootstrap check of Raft.
fn pass_to_raft(local: &mut Local, mut replies: BTreeMap<MemberId, InitialMemberReply>) {
    // A member that is connected to this one is running. A connected member that is not an initial one shows that the
    // membership has changed. Then any initial member may be running at an unknown address.
    let has_later_member = local.sessions.keys().any(|&member| !is_initial_member(member));
    for (member, reply) in &mut replies {
        let is_running = has_later_member || local.sessions.contains_key(member);
        if is_running && *reply == InitialMemberReply::Unreachable {
            *reply = InitialMemberReply::NoPosition;
        }
    }
    local.step(Input::BootstrapReplies(replies));
}
