//! Takes the place of `src/engine/cluster/discovery`.

use std::collections::BTreeMap;

use spinney::MemberId;
use spinney::internals::lineage::{
    DataSummary, Decision, Profile, Reply, Response, Target, WaitReason, decide, log_proves_divergence,
};
use spinney::internals::replica::Input;
use spinney::internals::wal::Identity;

use super::Process;
use crate::operators::network::TracedReply;
use crate::operators::start::raft_config;
use crate::operators::truth::{Facts, Mark, Truth};
use crate::simulation::random::Random;

/// Number of ticks between two rounds of questions. As in the engine, that is a little less than an election timeout.
const PAUSE_TICKS: u32 = 16;

#[derive(Default)]
pub(super) struct Discovery {
    in_flight: Vec<TracedReply>,
    arrived: Vec<Reply>,
    ticks_until_round: u32,
    ticks_without_leader: u32,
    pub(super) found_members: BTreeMap<MemberId, Vec<String>>,
    pub(super) rejoin_at: Option<Vec<String>>,
}

impl Process {
    pub(crate) fn is_round_due(&self) -> bool {
        self.discovery.ticks_until_round == 0 && self.standing.stopped.is_none()
    }

    /// Returns the addresses to ask. `refuses` tells whether another member than the expected one runs at an address.
    pub(crate) fn targets(&self, refuses: impl Fn(&str, Identity) -> bool) -> Vec<Target> {
        let identity = self.replica.identity();
        let membership = self.replica.raft().membership();
        let config = &self.standing.config;
        let mut targets = config.targets(identity.member, membership);
        if self.replica.raft().is_bootstrapping() {
            return targets;
        }

        let is_searching = self.standing.is_forgotten
            || self.discovery.ticks_without_leader >= raft_config().election_ticks_max;
        if !is_searching && !self.standing.phases.is_starting() {
            let was_restored = self.replica.state().tree().lineage().has_ancestors();
            let keeps_watch =
                config.describes_other_cluster(identity, membership) || was_restored && self.is_leader();
            let is_connected = |address: &String| {
                let mut connected = self.admitted.iter().filter_map(|member| membership.contacts.get(member));
                connected.any(|known| known.peer_addresses.contains(address))
            };
            targets.retain(|target| keeps_watch && target.is_configured && !is_connected(&target.address));
        }
        for (&member, known) in &membership.contacts {
            let is_refused =
                known.peer_addresses.iter().any(|address| refuses(address, Identity { member, ..identity }));
            let is_standby = self.standing.rejoins && membership.learners.contains(&member);
            if is_refused || is_searching && is_standby && self.admitted.contains(&member) {
                Target::add_all(&mut targets, &known.peer_addresses);
            }
        }
        targets.retain(|target| !self.standing.addresses.contains(&target.address));
        targets
    }

    pub(crate) fn begin_round(&mut self, replies: Vec<TracedReply>) {
        if replies.is_empty() {
            self.standing.finish_starting(&mut self.directory);
        }
        self.discovery.ticks_until_round = PAUSE_TICKS;
        self.discovery.in_flight = replies;
    }

    pub(super) fn tick_discovery(&mut self, truth: &mut Truth, random: &mut Random) {
        self.discovery.ticks_without_leader += 1;
        if let Some(leader) = self.replica.raft().leader() {
            self.discovery.ticks_without_leader = 0;
            if self.replica.raft().membership().contains(leader) {
                self.discovery.found_members.clear();
            }
            self.standing.waiting = None;
        }

        if self.discovery.in_flight.is_empty() {
            self.discovery.ticks_until_round = self.discovery.ticks_until_round.saturating_sub(1);
            return;
        }
        while !random.one_in(3)
            && let Some(reply) = self.discovery.in_flight.pop()
        {
            self.receive_reply(reply, truth);
        }
        if self.discovery.in_flight.is_empty() {
            self.finish_round(truth);
        }
    }

    fn receive_reply(&mut self, (mut reply, sender): TracedReply, truth: &mut Truth) {
        if let Response::Member(peer) = &mut reply.response {
            peer.is_log_disputed |= log_proves_divergence(&self.replica, &peer.data);
            let raft = self.replica.raft();
            let is_searching = self.standing.rejoins && raft.leader().is_none() && !raft.is_bootstrapping();
            if is_searching
                && peer.runs_with_data()
                && peer.conflict_for(&DataSummary::of(&self.replica)).is_none()
            {
                self.discovery.found_members.extend(peer.running_members());
            }
            self.consider(&reply, &sender.unwrap(), truth);
        }
        self.discovery.arrived.push(reply);
    }

    fn finish_round(&mut self, truth: &mut Truth) {
        let replies = std::mem::take(&mut self.discovery.arrived);
        self.standing.finish_starting(&mut self.directory);
        match decide(&self.own_state(), &self.standing.config, &replies) {
            Decision::Bootstrap(founders) => self.step(Input::BootstrapReplies(founders), truth),
            Decision::Wait(reason) => self.standing.waiting = Some(reason),
            Decision::Serve => self.standing.waiting = None,
            Decision::Join(_) => {
                self.standing.waiting = Some(WaitReason::NotAdded("it has asked".to_owned()))
            }
            Decision::Retire(_) => {}
        }
    }

    /// Acts on a profile that has just arrived.
    pub(super) fn consider(&mut self, reply: &Reply, sender: &Facts, truth: &mut Truth) {
        if self.standing.stopped.is_some() {
            return;
        }
        let own = self.own_state();
        let peer = reply.profile().unwrap();
        if !truth.has_tampered {
            assert_eq!(peer.conflict_for(&own.profile.data), None, "false alarm: {own:?} about {peer:?}");
        }
        self.standing.phases.note_reply(&own.profile, reply);
        if self.reports_second_cluster() {
            truth.reached.insert(Mark::ReportedSecondCluster);
        }
        let decision = decide(&own, &self.standing.config, std::slice::from_ref(reply));
        if !matches!(decision, Decision::Wait(WaitReason::Contested { .. })) {
            self.standing.phases.forget_rival(peer.boot);
        }
        match decision {
            Decision::Retire(reason) => self.retire(&reason, Some(sender), truth),
            Decision::Join(addresses) if reply.target().is_some() => {
                assert!(self.facts().agrees_with(sender), "rule 4: {:?} joins {sender:?}", self.facts());
                self.discovery.rejoin_at = Some(addresses);
            }
            Decision::Wait(reason @ WaitReason::Contested { rival, .. }) => {
                truth.reached.insert(Mark::Contested);
                self.standing.phases.note_rival(rival);
                self.standing.waiting = Some(reason);
            }
            _ => {}
        }
    }

    /// Answers a member that has sent its profile.
    pub(crate) fn answer(&mut self, mut peer: Profile, sender: &Facts, truth: &mut Truth) -> Profile {
        let is_log_disputed = log_proves_divergence(&self.replica, &peer.data);
        peer.is_log_disputed = is_log_disputed;
        self.consider(&Reply::told(peer), sender, truth);
        Profile { is_log_disputed, ..self.own_state().profile }
    }
}
