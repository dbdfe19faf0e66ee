//! Connects [`Voters`], the policy that chooses voters automatically, to the clock and the network.
//!
//! A member with the option `voters` sends a [`Report`] on each new connection, when its intent changes, and
//! before it announces a removal. The leader also gets one when the member's other connections change. A member without the option only responds to reports, so that both sides
//! can warn that their options differ.

use std::collections::BTreeSet;
use std::time::Duration;

use super::message_codec::send_report;
use crate::base::model::ids::{LogIndex, MemberId};
use crate::consensus::raft::{Raft, Request};
use crate::consensus::voters::{Intent, Report, Voters};
use crate::engine::clock::Clock;
use crate::engine::cluster::config::{ClusterConfig, TICK};
use crate::engine::cluster::host::Network;
use crate::engine::cluster::status::VoteStatus;

/// The leader measures how long each member has been unreachable, in order to replace it. One tick adds at
/// most this much to that time. If the gap between two ticks is longer, this process was itself stalled, and
/// the gap says nothing about the others.
const TICK_TIME_MAX: Duration = Duration::from_millis(250);

/// Passes ticks and connection events to the policy that chooses voters, and exchanges its reports with the
/// peers.
pub(crate) struct Votes {
    /// The policy that chooses voters automatically. `None` unless the option `voters` is used.
    voters: Option<Voters>,
    /// Whether this member wants to vote in normal operation, when it is neither shutting down nor leaving.
    usual_intent: Intent,
    /// The connected peers. Empty without the option `voters`.
    report_recipients: BTreeSet<MemberId>,
    /// The monotonic time at which we last updated how long each other member has been unreachable. Counting
    /// ticks alone would be too slow on a busy machine, where ticks come late.
    counted_until: Duration,
    /// The leader that knows to which peers this member is connected.
    informed_leader: Option<MemberId>,
    status: VoteStatus,
}

impl Votes {
    pub(crate) fn new(cluster: &ClusterConfig) -> Self {
        let intent = if cluster.stays_learner { Intent::Abstain } else { Intent::Vote };
        Self {
            voters: cluster.voters().map(|config| Voters::new(config, intent)),
            usual_intent: intent,
            report_recipients: BTreeSet::new(),
            counted_until: Duration::ZERO,
            informed_leader: None,
            status: VoteStatus { count: cluster.voters, intent, ..VoteStatus::default() },
        }
    }

    /// Returns true if this member is configured to choose voters automatically (the option `voters`).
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

    /// Returns true if this member, while it is a learner, has to request its own promotion because the
    /// leader will not promote it automatically.
    pub(crate) fn requests_promotion(&self, raft: &Raft) -> bool {
        let is_needed = |voters: &Voters| voters.has_manual_leader(raft) && voters.awaits_vote(raft);
        self.usual_intent == Intent::Vote && self.voters.as_ref().is_none_or(is_needed)
    }

    /// Makes this member stop requesting its promotion.
    pub(crate) fn stay_learner(&mut self) {
        self.usual_intent = Intent::Abstain;
    }

    pub(crate) fn connected(&mut self, endpoint: &dyn Network, peer: MemberId) {
        self.disconnected(peer);
        let Some(voters) = &mut self.voters else { return };
        voters.connected(peer);
        self.report_recipients.insert(peer);
        send_report(endpoint, peer, &voters.report());
    }

    pub(crate) fn disconnected(&mut self, peer: MemberId) {
        self.informed_leader = None;
        self.report_recipients.remove(&peer);
        self.status.disagreeing.remove(&peer);
        if let Some(voters) = &mut self.voters {
            voters.disconnected(peer);
        }
    }

    pub(crate) fn receive(&mut self, endpoint: &dyn Network, peer: MemberId, report: Report) {
        if report.count != self.status.count {
            self.status.disagreeing.insert(peer, report.count);
        }
        match &mut self.voters {
            Some(voters) => voters.receive(peer, report),
            None if report.count.is_some() => send_report(endpoint, peer, &Report::default()),
            None => {}
        }
    }

    /// Sets whether this member wants to vote, and tells the peers. [`Intent::Vote`] restores the configured
    /// intent, so a permanent learner keeps abstaining. [`Intent::Abstain`] does not override an earlier
    /// [`Intent::Leave`].
    pub(crate) fn set_intent(&mut self, endpoint: &dyn Network, raft: &Raft, intent: Intent) {
        self.status.intent =
            if intent == Intent::Vote { self.usual_intent } else { intent.max(self.intent()) };
        self.report_intent(endpoint, raft);
    }

    fn report_intent(&mut self, endpoint: &dyn Network, raft: &Raft) {
        // A stopped member keeps its connections open, so it looks available. It reports that it does not
        // want to vote, so that the leader does not try to promote it.
        let intent = if raft.is_stopped() { self.intent().max(Intent::Abstain) } else { self.intent() };
        if let Some(voters) = &mut self.voters
            && voters.intent() != intent
        {
            voters.set_intent(intent);
            self.report(endpoint, &self.report_recipients);
        }
    }

    /// Tells the peers about members that were just removed on request and not for being unreachable, because
    /// such members must not rejoin by themselves. Call this after each Raft step that can change the
    /// membership, before the messages of that step are sent.
    pub(crate) fn note_membership(&mut self, endpoint: &dyn Network, raft: &Raft) {
        if self.voters.as_mut().is_some_and(|voters| voters.note_membership(raft)) {
            self.report(endpoint, &self.report_recipients);
        }
    }

    /// Tells `peer`, which is about to learn that it was removed from the cluster, whether someone requested
    /// the removal. The peer rejoins by itself only if it was removed for being unreachable.
    pub(crate) fn explain_removal(&self, endpoint: &dyn Network, peer: MemberId) {
        self.report(endpoint, self.report_recipients.get(&peer));
    }

    /// If `member` is known to have been removed on request, rather than for being absent, returns the log
    /// index of the removal.
    pub(crate) fn requested_removal(&self, member: MemberId) -> Option<LogIndex> {
        self.voters.as_ref()?.requested_removal(member)
    }

    fn report<'a>(&self, endpoint: &dyn Network, peers: impl IntoIterator<Item = &'a MemberId>) {
        let Some(report) = self.voters.as_ref().map(Voters::report) else { return };
        for peer in peers {
            send_report(endpoint, *peer, &report);
        }
    }

    /// Updates how long other members have been absent. If this member is the leader and the membership
    /// should change, returns the request to pass to Raft.
    pub(crate) fn tick(&mut self, endpoint: &dyn Network, raft: &Raft, clock: &Clock) -> Option<Request> {
        self.report_intent(endpoint, raft);
        if std::mem::replace(&mut self.informed_leader, raft.leader()) != raft.leader() {
            self.report(endpoint, raft.leader().and_then(|leader| self.report_recipients.get(&leader)));
        }
        let voters = self.voters.as_mut()?;
        let now = clock.read().running;

        // Convert the elapsed time to whole ticks, and leave the remainder for the next call.
        let since = self.counted_until.max(now.saturating_sub(TICK_TIME_MAX));
        let elapsed = (now.saturating_sub(since).as_millis() / TICK.as_millis()) as u32;
        self.counted_until = since + TICK * elapsed;
        voters.tick(raft, elapsed.into())
    }
}
