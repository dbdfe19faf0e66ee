//! Automatic voters in the engine: gives [`Voters`] its ticks and connections, and exchanges its reports.
//!
//! A member with the setting `voters` reports on each new connection, when its intent changes, and before it tells of a
//! removal. A member without the setting only replies, so that both can name the disagreement.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::message_codec::{VERSION_WITH_VOTERS_REPORT, send_report};
use crate::base::model::ids::{LogIndex, MemberId};
use crate::consensus::net::Endpoint;
use crate::consensus::raft::{Raft, Request};
use crate::consensus::voters::{Intent, Report, Voters};
use crate::engine::clock::Clock;
use crate::engine::cluster::config::{ClusterConfig, TICK};

/// Maximum time that one tick counts as absence of others. After a longer pause, this member was absent itself.
const TICK_TIME_MAX: Duration = Duration::from_millis(250);

/// This member's part in the choice of voters.
pub(crate) struct Votes {
    /// `None` without the setting.
    voters: Option<Voters>,
    /// Intent while the member neither closes nor leaves.
    usual_intent: Intent,
    /// Connected peers that understand reports.
    listeners: BTreeSet<MemberId>,
    /// Time of the monotonic clock up to which absence is counted. On a busy machine, ticks come late.
    counted_until: Duration,
    status: VoteStatus,
}

/// State of [`Votes`] for other threads.
#[derive(Clone, Debug, Default)]
pub(crate) struct VoteStatus {
    /// The setting `voters`.
    pub(crate) count: Option<usize>,
    pub(crate) intent: Intent,
    /// See [`Voters::awaits_vote`].
    pub(crate) awaits_vote: bool,
    /// See [`Voters::is_handing_over`].
    pub(crate) is_handing_over: bool,
    /// Connected peers with another setting `voters`.
    pub(crate) disagreeing: BTreeMap<MemberId, Option<usize>>,
}

impl Votes {
    pub(crate) fn new(cluster: &ClusterConfig) -> Self {
        let intent = if cluster.stays_learner { Intent::Abstain } else { Intent::Vote };
        Self {
            voters: cluster.voters().map(|config| Voters::new(config, intent)),
            usual_intent: intent,
            listeners: BTreeSet::new(),
            counted_until: Duration::ZERO,
            status: VoteStatus { count: cluster.voters, intent, ..VoteStatus::default() },
        }
    }

    /// Whether this member has the setting `voters`.
    pub(crate) fn is_automatic(&self) -> bool {
        self.voters.is_some()
    }

    pub(crate) fn intent(&self) -> Intent {
        self.status.intent
    }

    pub(crate) fn status(&self, raft: &Raft) -> VoteStatus {
        VoteStatus {
            awaits_vote: self.voters.as_ref().is_some_and(|voters| voters.awaits_vote(raft)),
            is_handing_over: self.voters.as_ref().is_some_and(|voters| voters.is_handing_over(raft)),
            ..self.status.clone()
        }
    }

    /// Whether this member, as a learner, has to ask for its vote, because the leader assigns none.
    pub(crate) fn asks_for_vote(&self, raft: &Raft) -> bool {
        let is_needed = |voters: &Voters| voters.has_manual_leader(raft) && voters.awaits_vote(raft);
        self.usual_intent == Intent::Vote && self.voters.as_ref().is_none_or(is_needed)
    }

    pub(crate) fn connected(&mut self, endpoint: &Endpoint, peer: MemberId, version: u16) {
        self.disconnected(peer);
        let Some(voters) = &mut self.voters else { return };
        voters.connected(peer);
        if version >= VERSION_WITH_VOTERS_REPORT {
            self.listeners.insert(peer);
            send_report(endpoint, peer, &voters.report());
        } else {
            self.receive(endpoint, peer, Report::default());
        }
    }

    pub(crate) fn disconnected(&mut self, peer: MemberId) {
        self.listeners.remove(&peer);
        self.status.disagreeing.remove(&peer);
        self.voters.iter_mut().for_each(|voters| voters.disconnected(peer));
    }

    pub(crate) fn receive(&mut self, endpoint: &Endpoint, peer: MemberId, report: Report) {
        if report.count != self.status.count {
            self.status.disagreeing.insert(peer, report.count);
        }
        match &mut self.voters {
            Some(voters) => voters.receive(peer, report),
            None if report.count.is_some() => send_report(endpoint, peer, &Report::default()),
            None => {}
        }
    }

    /// Changes the intent, and tells the peers. [`Intent::Vote`] stands for the usual one.
    pub(crate) fn set_intent(&mut self, endpoint: &Endpoint, raft: &Raft, intent: Intent) {
        self.status.intent =
            if intent == Intent::Vote { self.usual_intent } else { intent.max(self.intent()) };
        self.report_intent(endpoint, raft);
    }

    fn report_intent(&mut self, endpoint: &Endpoint, raft: &Raft) {
        // The connections of a member that has stopped stay open, and peers must not count on it as a standby.
        let intent = if raft.is_stopped() { self.intent().max(Intent::Abstain) } else { self.intent() };
        let Some(voters) = self.voters.as_mut().filter(|voters| voters.intent() != intent) else { return };
        voters.set_intent(intent);
        self.report(endpoint, &self.listeners);
    }

    /// Call this after each step that can change the membership, and before its messages are sent.
    pub(crate) fn note_membership(&mut self, endpoint: &Endpoint, raft: &Raft) {
        if self.voters.as_mut().is_some_and(|voters| voters.note_membership(raft)) {
            self.report(endpoint, &self.listeners);
        }
    }

    /// Sends a report to a peer that is about to be told of its removal, so that it knows the reason.
    pub(crate) fn explain_removal(&self, endpoint: &Endpoint, peer: MemberId) {
        self.report(endpoint, self.listeners.get(&peer));
    }

    /// See [`Voters::requested_removal`].
    pub(crate) fn requested_removal(&self, member: MemberId) -> Option<LogIndex> {
        self.voters.as_ref()?.requested_removal(member)
    }

    fn report<'a>(&self, endpoint: &Endpoint, peers: impl IntoIterator<Item = &'a MemberId>) {
        let Some(report) = self.voters.as_ref().map(Voters::report) else { return };
        peers.into_iter().for_each(|peer| send_report(endpoint, *peer, &report));
    }

    /// Handles a tick. Returns a request for this member's core, if it leads.
    pub(crate) fn tick(&mut self, endpoint: &Endpoint, raft: &Raft, clock: &Clock) -> Option<Request> {
        self.report_intent(endpoint, raft);
        let (voters, now) = (self.voters.as_mut()?, clock.read().running);
        let since = self.counted_until.max(now.saturating_sub(TICK_TIME_MAX));
        let elapsed = (now.saturating_sub(since).as_millis() / TICK.as_millis()) as u32;
        self.counted_until = since + TICK * elapsed;
        voters.tick(raft, elapsed.into())
    }
}
