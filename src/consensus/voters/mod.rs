//! Automatic voters: a cluster keeps a set number of voters among its live members, and the others stand by as
//! learners.
//!
//! ```text
//!   connections, reports of peers ─► Voters ── tick, on the leader ─► choice ─► Request ─► Raft
//!                                      └── report ─► peers
//! ```
//! This is a policy beside Raft, without clock or sockets. It requests the changes of membership that an operator
//! could request, and Raft checks each of them. So a wrong choice can cost availability, but no data.
//!
//! - Each member counts for how long the others have been absent, and a new member takes over the counts of its peers.
//!   So they outlast leaders and rolling replacements.
//! - Absence counts only while this member knows a leader. A cluster that was down, or a member that was cut off,
//!   forgets no member for that.
//! - A member is a standby only after it has reported that it wants a vote.
//! - Members know which others were removed on request, and tell them. Only the forgotten ones join anew while they run.

mod choice;
mod removals;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::model::ids::{LogIndex, MemberId};
use crate::consensus::raft::{Change, LogSpace, Raft, Request, Role};
pub use choice::ABSENT_STANDBYS_MAX;
use choice::{Choice, Member};
pub use removals::REMOVALS_MAX;
use removals::Removals;

/// Settings of automatic voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VotersConfig {
    /// Number of voters to keep.
    pub count: usize,
    /// Ticks of absence after which a voter loses its vote to a standby.
    pub replace_ticks: u64,
    /// Ticks of absence after which a standby is removed. `replace_ticks` must have passed, too.
    pub forget_ticks: u64,
}

/// Part that a member wants to have in its cluster, in order of how urgently it gives up a vote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Intent {
    /// It takes a vote.
    #[default]
    Vote,
    /// It takes no vote, and gives its own to a standby: it closes, or stays a learner.
    Abstain,
    /// It gives up its vote even without a standby, because it leaves for good.
    Leave,
}

/// Report of a member to its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Its number of voters. `None` if it lacks the setting, and so asks for a vote by itself.
    pub count: Option<usize>,
    /// Its intent.
    pub intent: Intent,
    /// Ticks for which other members have been absent.
    pub absent: BTreeMap<MemberId, u64>,
    /// Members that were removed on request, with the log index of each removal.
    pub removed: BTreeMap<MemberId, LogIndex>,
}

/// Knowledge of one member about the presence and the intents of the others.
#[derive(Clone, Debug)]
pub struct Voters {
    config: VotersConfig,
    intent: Intent,
    /// Connected peers, with their reports once these have arrived.
    peers: BTreeMap<MemberId, Option<Report>>,
    absences: BTreeMap<MemberId, Absence>,
    removals: Removals,
}

#[derive(Clone, Copy, Debug, Default)]
struct Absence {
    ticks: u64,
    /// Whether the member was ever present for this one. Until then, the counts of peers are better.
    was_seen: bool,
    /// Whether it wanted no vote when its last connection ended. A standby need not wait for its return.
    has_closed: bool,
}

impl Voters {
    /// Creates the state of a member without connections.
    #[must_use]
    pub fn new(config: VotersConfig, intent: Intent) -> Self {
        Self {
            config,
            intent,
            peers: BTreeMap::new(),
            absences: BTreeMap::new(),
            removals: Removals::default(),
        }
    }

    /// Notes a new connection. The owner sends the peer a [`report`](Self::report).
    pub fn connected(&mut self, peer: MemberId) {
        self.peers.insert(peer, None);
        self.absences.entry(peer).and_modify(|absence| absence.has_closed = false);
    }

    /// Notes that a peer has no connection any more.
    pub fn disconnected(&mut self, peer: MemberId) {
        if let Some(Some(report)) = self.peers.remove(&peer) {
            self.absences.entry(peer).or_default().has_closed = report.intent != Intent::Vote;
        }
    }

    /// Notes the report of a connected peer. Its counts are taken over at once: it may close before the next tick.
    pub fn receive(&mut self, peer: MemberId, report: Report) {
        for (&member, &ticks) in report.absent.iter().filter(|(member, _)| **member != peer) {
            let absence = self.absences.entry(member).or_default();
            if !absence.was_seen {
                absence.ticks = absence.ticks.max(ticks);
            }
        }
        self.removals.add(report.removed.clone());
        self.peers.entry(peer).and_modify(|known| *known = Some(report));
    }

    /// Notes the membership after a step of `raft`. Returns whether the owner has to send all peers a
    /// [`report`](Self::report), before the messages of that step.
    pub fn note_membership(&mut self, raft: &Raft) -> bool {
        self.removals.note_membership(raft)
    }

    /// Returns the log index at which `member` was removed, if that is known to have been requested.
    #[must_use]
    pub fn requested_removal(&self, member: MemberId) -> Option<LogIndex> {
        self.removals.requested.get(&member).copied()
    }

    /// Returns the intent of this member.
    #[must_use]
    pub fn intent(&self) -> Intent {
        self.intent
    }

    /// Changes the intent of this member. The owner sends all peers a [`report`](Self::report).
    pub fn set_intent(&mut self, intent: Intent) {
        self.intent = intent;
    }

    /// Returns the report of this member.
    #[must_use]
    pub fn report(&self) -> Report {
        let absent = self.absences.iter().map(|(member, absence)| (*member, absence.ticks));
        let absent = absent.filter(|(_, ticks)| *ticks > 0).collect();
        let removed = self.removals.requested.clone();
        Report { count: Some(self.config.count), intent: self.intent, absent, removed }
    }

    /// Handles a tick, which has taken the time of `elapsed` ticks. Returns the next request if this member leads, and the
    /// membership should change.
    pub fn tick(&mut self, raft: &Raft, elapsed: u64) -> Option<Request> {
        self.removals.forgetting = None;
        self.removals.drop_overwritten(raft);
        raft.leader()?;
        self.count_absences(raft, elapsed.max(1));
        if raft.role() != Role::Leader || is_changing(raft) {
            return None;
        }
        // While members disagree, the voters grow to the number that most of them want, and shrink only to one that all
        // accept. So no leader undoes the changes of the one before.
        let reported = self.reports().map(|(_, report)| report.count);
        let mut counts: Vec<_> = reported.chain([Some(self.config.count)]).collect();
        let most = counts.iter().map(|count| count.unwrap_or(usize::MAX)).max()?;
        counts.retain(Option::is_some);
        counts.sort_unstable();
        let fewest = counts[(counts.len() - 1) / 2]?;
        let members: Vec<_> = raft.membership().contacts.keys().map(|id| self.member(raft, *id)).collect();
        let choice =
            Choice { config: self.config, counts: fewest..=most, leader: raft.id(), members: &members };
        let request = choice.request(raft.membership_index())?;
        if let Request::Change { changes, .. } = &request
            && let [Change::Remove(member)] = changes[..]
        {
            self.removals.forgetting = Some(member);
        }
        Some(request)
    }

    fn count_absences(&mut self, raft: &Raft, elapsed: u64) {
        let members = &raft.membership().contacts;
        // A member that catches up has counts for members that its log has yet to add.
        self.absences.retain(|member, _| *member != raft.id() && !raft.is_removed(*member));
        for &member in members.keys().filter(|member| **member != raft.id()) {
            // A process that is frozen keeps its connections for a while. Only the leader notices that.
            let is_present = self.peers.contains_key(&member)
                && (raft.role() != Role::Leader || raft.is_answered_by(member));
            let absence = self.absences.entry(member).or_default();
            absence.was_seen |= is_present;
            absence.ticks = if is_present { 0 } else { absence.ticks.saturating_add(elapsed) };
        }
    }

    fn member(&self, raft: &Raft, id: MemberId) -> Member {
        let is_voter = raft.membership().voters.contains(&id);
        let absence = self.absences.get(&id).copied().unwrap_or_default();
        let intent = match self.peers.get(&id) {
            _ if id == raft.id() => self.intent,
            Some(Some(Report { count: Some(_), intent, .. })) => *intent,
            _ if is_voter && !absence.has_closed => Intent::Vote,
            _ => Intent::Abstain,
        };
        Member {
            id,
            is_voter,
            intent,
            is_connected: self.peers.contains_key(&id),
            absent_ticks: absence.ticks,
            is_ready: raft.has_caught_up(id) && raft.space_of(id) != LogSpace::Full,
        }
    }

    fn reports(&self) -> impl Iterator<Item = (MemberId, &Report)> {
        self.peers.iter().filter_map(|(peer, report)| Some((*peer, report.as_ref()?)))
    }

    /// Whether the leader is known to lack the setting, so that it assigns no votes.
    #[must_use]
    pub fn has_manual_leader(&self, raft: &Raft) -> bool {
        self.reports().any(|(peer, report)| report.count.is_none() && raft.leader() == Some(peer))
    }

    /// Whether this member stands by, although too few of the voters are there to stay. A rolling replacement must not
    /// stop the next member before this one has its vote.
    #[must_use]
    pub fn awaits_vote(&self, raft: &Raft) -> bool {
        let voters = &raft.membership().voters;
        if voters.contains(&raft.id()) {
            return is_changing(raft) && !raft.membership().outgoing.contains(&raft.id());
        }
        let staying =
            self.reports().filter(|(peer, report)| voters.contains(peer) && report.intent == Intent::Vote);
        // A leader with a smaller number assigns no more votes than that.
        let of_leader = self
            .reports()
            .find(|(peer, _)| raft.leader() == Some(*peer))
            .and_then(|(_, report)| report.count);
        let count = self.config.count.min(of_leader.unwrap_or(usize::MAX));
        self.intent == Intent::Vote && (staying.count() < count || is_changing(raft))
    }

    /// Whether this member wants to give up its vote, still has it, and can hope that the leader takes it.
    #[must_use]
    pub fn is_handing_over(&self, raft: &Raft) -> bool {
        let (local, membership) = (raft.id(), raft.membership());
        let has_vote = membership.is_voter(local) || raft.applied_membership().is_voter(local);
        let is_reached = |member: MemberId| member == local || self.peers.contains_key(&member);
        let takes_vote = |(peer, report): (MemberId, &Report)| {
            report.count.is_some() && report.intent == Intent::Vote && !membership.is_voter(peer)
        };
        let has_successor = self.reports().any(takes_vote)
            || self.intent == Intent::Leave && self.peers.keys().any(|peer| membership.is_voter(*peer));
        self.intent != Intent::Vote
            && has_vote
            && (has_successor || is_changing(raft))
            && crate::consensus::raft::is_quorum(membership, is_reached)
            && !raft.is_stopped()
            && !self.has_manual_leader(raft)
    }
}

/// Whether a change of the membership is in progress, as far as this member knows.
fn is_changing(raft: &Raft) -> bool {
    raft.membership().is_joint() || raft.applied().index < raft.membership_index()
}
