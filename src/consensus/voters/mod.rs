//! Automatic voters: with the option `voters`, a cluster keeps a fixed number of voters among its live
//! members, without help from an operator.
//!
//! The other members are *standbys*: Raft learners that receive the log, and are promoted when a voter has to
//! be replaced. A member is *absent* while it is disconnected or does not respond. A standby that stays
//! absent for a long time is *forgotten*, which means that the leader removes it from the membership. Members
//! send each other a [`Report`], which includes their [`Intent`]: whether they are willing to vote.
//!
//! ```text
//!   connections, reports of peers ─► Voters ── tick, on the leader ─► choice ─► Request ─► Raft
//!                                      └── report ─► peers
//! ```
//! This module is a policy on top of Raft, and uses no clock or socket. It only requests membership changes
//! that an operator could also request, and Raft checks each of them. So a wrong choice can reduce
//! availability, but cannot lose data.
//!
//! - Every member counts how long the others have been absent, and a new member adopts the counts of its peers.
//!   So the counts survive a change of leader, and even the replacement of all servers one by one.
//! - A member counts absence only while it knows a leader. So an outage of the whole cluster, or the time
//!   that this member spent partitioned from it, does not cause others to be forgotten.
//! - A voter that only the leader cannot reach keeps its vote, because it may belong to the only healthy quorum.
//! - A learner is promoted only after it has reported that it wants a vote, and never if it was added to
//!   stay a learner.
//! - Members remember who was removed on request, and tell those members. A running member that was forgotten
//!   joins again by itself, but one that was removed on request stays out.
//!
//! Start reading at [`Voters::tick`]. The leader's rules are in `choice.rs`.

mod choice;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::base::collections::SmallMap;
use crate::base::model::entry::Membership;
use crate::base::model::ids::{LogIndex, MemberId};
use crate::consensus::raft::{Change, LogSpace, Raft, Request, Role};
pub use choice::ABSENT_STANDBYS_MAX;
use choice::{MemberStatus, VoterChoice};

/// The maximum number of requested removals that a member remembers. Older ones are dropped, so that the
/// reports that members send each other stay small.
pub const REMOVALS_MAX: usize = 64;

/// How many voters a cluster keeps, and how long it waits for absent members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VotersConfig {
    /// Number of voters to keep.
    pub count: usize,
    /// Once a voter has been absent for this many ticks, a standby replaces it.
    pub replace_ticks: u64,
    /// Once a standby has been absent for this many ticks, it is removed from the cluster. If `replace_ticks`
    /// is larger, that value applies instead.
    pub forget_ticks: u64,
}

/// Whether a member wants to be a voter. The variants are ordered: the later one is more eager to give up a
/// vote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Intent {
    /// The member is willing to be a voter.
    #[default]
    Vote,
    /// The member does not want to vote, because it is shutting down or is configured to stay a learner. If
    /// it is a voter, it remains one until a standby can replace it.
    Abstain,
    /// The member is leaving the cluster for good, and gives up its vote even if no standby can replace it.
    Leave,
}

/// What a member tells its peers so that whichever of them leads can choose the voters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The number of voters that the sender is configured to keep. `None` if the sender runs without the
    /// option `voters`. The leader promotes such a member only when the member asks for it.
    pub count: Option<usize>,
    /// Whether the sender wants to be a voter.
    pub intent: Intent,
    /// For how many ticks each absent member has been absent, as counted by the sender. 0 means that the sender is
    /// connected to the member.
    pub absent: SmallMap<MemberId, u64>,
    /// The members that were removed on request rather than for being absent, with the log index of each
    /// removal.
    pub removed: SmallMap<MemberId, LogIndex>,
}

/// Tracks which members are present and which want to vote. Every member keeps this state, and the leader
/// uses it to promote, demote and remove members.
#[derive(Clone, Debug)]
pub struct Voters {
    config: VotersConfig,
    intent: Intent,
    /// The connected peers, each with its latest report. The value is `None` until the first report arrives.
    peers: SmallMap<MemberId, Option<Report>>,
    absences: SmallMap<MemberId, Absence>,
    removals: Removals,
}

/// How long another member has been absent, and what was known about it before.
#[derive(Clone, Copy, Debug, Default)]
struct Absence {
    ticks: u64,
    /// True once we have seen the member present ourselves. Until then, we adopt the absence counts that
    /// peers report, because they may have been counting for longer.
    was_seen: bool,
    /// True if the member had announced that it wants no vote when its last connection closed, as in a clean
    /// shutdown. A standby can then replace it at once, without waiting for it to return.
    has_closed: bool,
}

impl Voters {
    /// Creates the state for a member that is not connected to any peer yet.
    #[must_use]
    pub fn new(config: VotersConfig, intent: Intent) -> Self {
        Self {
            config,
            intent,
            peers: SmallMap::new(),
            absences: SmallMap::new(),
            removals: Removals::default(),
        }
    }

    /// Records that `peer` has connected. The caller must then send it a [`report`](Self::report).
    pub fn connected(&mut self, peer: MemberId) {
        self.peers.insert(peer, None);
        if let Some(absence) = self.absences.get_mut(&peer) {
            absence.has_closed = false;
        }
    }

    /// Records that the connection to `peer` has closed. The caller must then send the leader a [`report`](Self::report).
    pub fn disconnected(&mut self, peer: MemberId) {
        if let Some(Some(report)) = self.peers.remove(&peer) {
            self.absences.get_or_default(peer).has_closed = report.intent != Intent::Vote;
        }
    }

    /// Stores the report that a connected peer has sent.
    pub fn receive(&mut self, peer: MemberId, report: Report) {
        // Adopt the peer's absence counts right away, because it may disconnect before the next tick.
        for (&member, &ticks) in report.absent.iter().filter(|(member, _)| **member != peer) {
            let absence = self.absences.get_or_default(member);
            if !absence.was_seen {
                absence.ticks = absence.ticks.max(ticks);
            }
        }

        self.removals.add(report.removed.clone());
        if let Some(known) = self.peers.get_mut(&peer) {
            *known = Some(report);
        }
    }

    /// Looks for members that were just removed. Call this after each step of `raft`.
    ///
    /// Returns true if there are new removals to announce. The caller must then send all peers a
    /// [`report`](Self::report) before it sends the Raft messages of that step.
    pub fn note_membership(&mut self, raft: &Raft) -> bool {
        self.removals.note_membership(raft)
    }

    /// If `member` is known to have been removed on request, rather than for being absent, returns the log
    /// index of the removal.
    #[must_use]
    pub fn requested_removal(&self, member: MemberId) -> Option<LogIndex> {
        self.removals.requested.get(&member).copied()
    }

    /// Returns whether this member wants to vote, to abstain, or to leave the cluster.
    #[must_use]
    pub fn intent(&self) -> Intent {
        self.intent
    }

    /// Sets whether this member wants to be a voter. The caller must then send all peers a
    /// [`report`](Self::report).
    pub fn set_intent(&mut self, intent: Intent) {
        self.intent = intent;
    }

    /// Builds the report that this member sends to its peers.
    #[must_use]
    pub fn report(&self) -> Report {
        let absent = self.absences.iter().map(|(member, absence)| (*member, absence.ticks));
        let mut absent: SmallMap<_, _> = absent.filter(|(_, ticks)| *ticks > 0).collect();
        for peer in self.peers.keys() {
            absent.insert(*peer, 0);
        }
        let removed = self.removals.requested.clone();
        Report { count: Some(self.config.count), intent: self.intent, absent, removed }
    }

    /// Advances the absence counts by `elapsed` ticks, and by at least one. `elapsed` is larger if the timer
    /// was late.
    ///
    /// If this member is the leader and the membership should change, returns the request to pass to Raft.
    pub fn tick(&mut self, raft: &Raft, elapsed: u64) -> Option<Request> {
        self.removals.forgetting = None;
        self.removals.drop_overwritten(raft);

        // Without a leader, do not count absence: this member may be the one that is partitioned.
        raft.leader()?;
        self.count_absences(raft, elapsed.max(1));
        if raft.role() != Role::Leader || is_changing(raft) {
            return None;
        }

        let counts = self.acceptable_voter_counts();
        let members: Vec<_> = raft.membership().contacts.keys().map(|id| self.member(raft, *id)).collect();
        let choice = VoterChoice { config: self.config, counts, leader: raft.id(), members: &members };
        let request = choice.request(raft.membership_index())?;

        // Remember that this removal is automatic, so that it is not reported as a requested one.
        if let Request::Change { changes, .. } = &request
            && let [Change::Remove(member)] = changes[..]
        {
            self.removals.forgetting = Some(member);
        }
        Some(request)
    }

    /// Returns the range within which the leader leaves the number of voters as it is.
    ///
    /// Members may be configured with different numbers. The cluster then grows to the number that a majority
    /// of them want, and shrinks only to a number that all of them accept. That way, a new leader does not
    /// undo the changes of the previous one.
    fn acceptable_voter_counts(&self) -> RangeInclusive<usize> {
        let mut counts = vec![self.config.count];
        let mut most = self.config.count;
        for (_, report) in self.reports() {
            match report.count {
                Some(count) => {
                    counts.push(count);
                    most = most.max(count);
                }
                // A member without the option asks for its own vote, so there is no upper limit.
                None => most = usize::MAX,
            }
        }

        counts.sort_unstable();
        let median = counts[(counts.len() - 1) / 2];
        median..=most
    }

    fn count_absences(&mut self, raft: &Raft, elapsed: u64) {
        let members = &raft.membership().contacts;

        // Keep the counts of members that we do not know yet. While we catch up, peers report on members that
        // a later log entry will add.
        self.absences.retain(|member, _| *member != raft.id() && !raft.is_removed(*member));

        for &member in members.keys().filter(|member| **member != raft.id()) {
            // A frozen process keeps its connections open for a while. Only the leader can detect that,
            // because it gets no responses.
            let is_present = self.peers.contains_key(&member)
                && (raft.role() != Role::Leader || raft.is_peer_active(member));
            let absence = self.absences.get_or_default(member);
            absence.was_seen |= is_present;
            absence.ticks = if is_present { 0 } else { absence.ticks.saturating_add(elapsed) };
        }
    }

    /// Collects what is known about the member `id`, as input for the leader's choice of voters.
    fn member(&self, raft: &Raft, id: MemberId) -> MemberStatus {
        let is_voter = raft.membership().voters.contains(&id);
        let absence = self.absences.get(&id).copied().unwrap_or_default();
        let intent = match self.peers.get(&id) {
            _ if id == raft.id() => self.intent,
            _ if raft.membership().stays_learner(id) => Intent::Abstain,
            Some(Some(Report { count: Some(_), intent, .. })) => *intent,
            // Without a reported intent, assume that the member wants to keep its current role.
            _ if is_voter && !absence.has_closed => Intent::Vote,
            _ => Intent::Abstain,
        };
        MemberStatus {
            id,
            is_voter,
            intent,
            is_connected: self.peers.contains_key(&id),
            is_reached_by_voter: self.reports().any(|(peer, report)| {
                raft.membership().is_voter(peer)
                    && raft.is_peer_active(peer)
                    && report.absent.get(&id) == Some(&0)
            }),
            absent_ticks: absence.ticks,
            is_ready: raft.has_caught_up(id) && raft.space_of(id) != LogSpace::Full,
        }
    }

    fn reports(&self) -> impl Iterator<Item = (MemberId, &Report)> {
        self.peers.iter().filter_map(|(peer, report)| Some((*peer, report.as_ref()?)))
    }

    /// Returns true if the leader has reported that it runs without the option `voters`. Such a leader
    /// promotes a learner only on request.
    #[must_use]
    pub fn has_manual_leader(&self, raft: &Raft) -> bool {
        self.reports().any(|(peer, report)| report.count.is_none() && raft.leader() == Some(peer))
    }

    /// Returns true while this standby still has to be promoted, because fewer voters than configured will
    /// remain. When servers are replaced one by one, the next one must not be stopped until this is false.
    #[must_use]
    pub fn awaits_vote(&self, raft: &Raft) -> bool {
        let voters = &raft.membership().voters;
        if voters.contains(&raft.id()) {
            // Our own promotion may be in the log without being complete.
            return is_changing(raft) && !raft.membership().outgoing.contains(&raft.id());
        }

        let staying =
            self.reports().filter(|(peer, report)| voters.contains(peer) && report.intent == Intent::Vote);
        // If the leader is configured with fewer voters than we are, do not expect it to promote more than
        // that.
        let leader_count = self
            .reports()
            .find(|(peer, _)| raft.leader() == Some(*peer))
            .and_then(|(_, report)| report.count);
        let count = self.config.count.min(leader_count.unwrap_or(usize::MAX));
        self.intent == Intent::Vote && (staying.count() < count || is_changing(raft))
    }

    /// Returns true while this member wants to give up its vote, is still a voter, and can expect the leader
    /// to demote it. A member that shuts down waits for this to become false.
    #[must_use]
    pub fn is_handing_over(&self, raft: &Raft) -> bool {
        let local = raft.id();
        let membership = raft.membership();
        let has_vote = membership.is_voter(local) || raft.committed_membership().is_voter(local);
        let is_reached = |member: MemberId| member == local || self.peers.contains_key(&member);

        // The leader needs a standby to promote in our place. If we leave for good, another voter is enough.
        let wants_vote = |(peer, report): (MemberId, &Report)| {
            report.count.is_some()
                && report.intent == Intent::Vote
                && !membership.is_voter(peer)
                && !membership.stays_learner(peer)
        };
        let has_successor = self.reports().any(wants_vote)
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

/// Remembers which members were removed on request, rather than automatically for being absent. A running
/// member that was removed on request must not join again by itself.
///
/// The log does not store why a member was removed. Only the leader that appends the entry knows whether the
/// removal was its own choice. So that leader reports a requested removal before it sends the entry, and
/// every member passes the information on in its own reports.
#[derive(Clone, Debug, Default)]
struct Removals {
    /// For each member that was removed on request, the log index of the entry that removes it.
    requested: SmallMap<MemberId, LogIndex>,
    /// The absent member that this leader decided to remove at its last tick. That removal is automatic, so
    /// it must not be recorded as requested.
    forgetting: Option<MemberId>,
    /// True if removals were added to `requested` since this member last announced them as the leader.
    has_unannounced: bool,
    /// The log index of the membership that `note_membership` saw last.
    last_index: LogIndex,
    /// The members that `note_membership` saw last. It compares them with the next membership to find
    /// removals.
    last_members: BTreeSet<MemberId>,
}

impl Removals {
    /// Compares the membership with the previous one. On the leader, records each member that has disappeared
    /// as removed on request, unless the leader chose to remove it.
    ///
    /// Returns true if this member is the leader and has new removals to announce to its peers.
    fn note_membership(&mut self, raft: &Raft) -> bool {
        let index = raft.membership_index();
        let is_leader = raft.role() == Role::Leader;
        if self.last_index != index {
            self.last_index = index;
            let mut gone = std::mem::replace(&mut self.last_members, staying(raft.membership()));
            gone.retain(|member| !self.last_members.contains(member) && self.forgetting != Some(*member));
            if is_leader {
                self.add(gone.into_iter().map(|member| (member, index)));
            }
        }
        is_leader && std::mem::take(&mut self.has_unannounced)
    }

    fn add(&mut self, removals: impl IntoIterator<Item = (MemberId, LogIndex)>) {
        for (member, index) in removals {
            if self.requested.get(&member).is_none_or(|known| *known < index) {
                self.requested.insert(member, index);
                self.has_unannounced = true;
            }
            if self.requested.len() > REMOVALS_MAX
                && let Some((&oldest, _)) = self.requested.iter().min_by_key(|(_, index)| **index)
            {
                self.requested.remove(&oldest);
            }
        }
    }

    /// Drops the removals that never took effect because a later leader overwrote their log entries. That is
    /// the case if the log is applied up to the removal's index and the member is still there.
    fn drop_overwritten(&mut self, raft: &Raft) {
        let Membership { voters, learners, .. } = raft.committed_membership();
        self.requested.retain(|member, index| {
            raft.applied().index < *index || !(voters.contains(member) || learners.contains(member))
        });
    }
}

/// Returns the voters and learners that will remain once any membership change in progress is complete.
fn staying(membership: &Membership) -> BTreeSet<MemberId> {
    &membership.voters | &membership.learners
}
