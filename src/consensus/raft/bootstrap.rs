//! Bootstrap: whether an initial member with an empty disk may take part.
//!
//! With an empty disk, the first start of a member looks like a start after its disk was lost. In the second
//! case it may have voted, and it may have acknowledged entries that count as committed. If it voted again,
//! it could help to elect a leader that lacks them. So an initial member with an empty disk starts with a
//! *bootstrap check*. Until that ends it grants no vote, does not campaign, and follows no leader. Its owner
//! asks the other initial members for their log positions ([`LogPosition`]), in rounds. The check ends in one
//! of two ways:
//!
//! - **All others have replied.** The member continues in the newest term of the replies, as if it had voted
//!   for itself there. The newest last entry of the replies becomes its [`HardState::min_log_position`]: it
//!   votes for no candidate whose log is behind that, and does not campaign until its own log has reached it.
//! - **The cluster is new.** In the last round, the members that replied are a majority together with this
//!   one, and all others were unreachable. Neither this member nor any reply so far knows of an entry, or of
//!   a term after the first. The member continues in term 1, as if it had voted for itself there, so after a
//!   restart it knows that the cluster is not new. Without this rule, a cluster could start only when all its
//!   initial members are up.
//!
//! # Why all others must reply
//!
//! A vote or an acknowledgement from before the loss counts only at the member that it was sent to. That
//! member had begun the term, or had the entry, before it asked. Its reply is newer, so it covers both. (If
//! it has lost the entry since, the members whose copies counted have it.) This holds for messages that are
//! still in flight, too. A majority of replies is not enough, because the receiver of such a message may not
//! be among them (Michael, Ports, Sharma, Szekeres, "Recovering Shared Objects Without Stable Storage",
//! 2017).
//!
//! A member that was added later may also have received such a message, and it is not asked. So an initial
//! member that knows of any change of the membership replies [`InitialMemberReply::MustRejoin`], and the
//! asking member can only join as a new one. One such reply is enough. A majority of the initial members
//! commits the first change before an added member can vote, so a few that lag behind do no harm.
//!
//! A reply may report an entry that is not durable yet and is lost later. Then this member votes for no
//! candidate until a leader that was elected without its vote has a newer log. A lower position would be
//! unsafe, because the entry may be committed with the copy on the lost disk.
//!
//! # Why a new cluster is recognized safely
//!
//! The second way relies on members that have empty disks themselves. These rules make a wrong decision
//! unlikely:
//!
//! - Each position and term that a member learns during its check becomes its minimum log position, durably,
//!   and part of its own replies. A restart does not lose it, nor does the loss of the disk that it came
//!   from.
//! - A member that knows of a term after the first may have voted for a leader whose entries it never
//!   received.
//! - A member that is up and reports no position is not unreachable: it may be slow, or its disk may have
//!   failed. Nor is a member that was up a moment ago, or that was up earlier and now does not even refuse
//!   connections.
//! - A member that reported an empty log earlier, and is unreachable now, does not count towards the
//!   majority. It may have received entries since.
//! - A member that must rejoin does not bootstrap after a restart either.
//! - A message from a member that is no initial one proves that the membership has changed.
//! - The end of the check is durable before the member takes part. So a candidate of a later term has voters
//!   that need no check again, even after a loss of power, and need not wait for members that never started.
//!
//! One case remains. Some initial members have never received an entry, nor heard of one or of a later term.
//! This member had entries or had voted, has lost its disk, and forms a majority with them. All other members
//! with entries are unreachable. Then the cluster may get a second leader in a term, and lose acknowledged
//! entries. Members that were added later are not asked, so they may even be up. They are noticed only if
//! they send a message during the check.
//!
//! `tests/raft/exhaustive` and the simulator lose disks in all states.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{COUNTER_MAX, Output, Raft, StopReason, is_initial_member};
use crate::base::model::entry::{EntryId, HardState, LogPosition, Membership};
use crate::base::model::ids::{MemberId, Term};

/// First term of a cluster.
const FIRST_TERM: Term = Term::new(1);

impl LogPosition {
    /// Whether the cluster may be new, as far as this position tells.
    fn is_initial(self) -> bool {
        self.term <= FIRST_TERM && self.last == EntryId::default()
    }

    /// Whether a member can have reached this position by counting up from 0.
    fn is_valid(self) -> bool {
        let Self { term, last } = self;
        last.term <= term && term.get() <= COUNTER_MAX && last.index.get() <= COUNTER_MAX
    }
}

/// Result of asking an initial member for its log position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum InitialMemberReply {
    /// The member has reported its position.
    Position(LogPosition),
    /// The member is up, or was a moment ago, and has reported no position.
    NoPosition,
    /// No connection to the member can be made.
    Unreachable,
    /// The membership has changed since bootstrap, so the asking member can only join as a new one.
    MustRejoin,
}

/// Bootstrap check of a member: the replies of the other initial members so far.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct BootstrapCheck {
    /// Newest position that each other initial member has reported.
    positions: BTreeMap<MemberId, Option<LogPosition>>,
    majority: usize,
    /// Log append that ends the check once it is durable.
    end: Option<u64>,
}

impl BootstrapCheck {
    /// Starts the check of `member`, which is one of the voters of `membership`.
    pub(super) fn new(membership: &Membership, member: MemberId) -> Self {
        let others = membership.voters.iter().filter(|&&other| other != member);
        let positions = others.map(|&other| (other, None)).collect();
        Self { positions, majority: membership.voters.len() / 2 + 1, end: None }
    }

    /// Records the positions of one round of replies.
    fn record(&mut self, replies: &BTreeMap<MemberId, InitialMemberReply>) {
        for (member, newest) in &mut self.positions {
            if let Some(InitialMemberReply::Position(position)) = replies.get(member) {
                *newest = Some(newest.unwrap_or_default().later_of_each(*position));
            }
        }
    }

    /// Returns the position to continue from if the check can end: see the module's documentation.
    ///
    /// `own` is the position of this member, and `replies` are those of the last round.
    fn decide(
        &self,
        own: LogPosition,
        replies: &BTreeMap<MemberId, InitialMemberReply>,
    ) -> Option<LogPosition> {
        let have_all_replied = self.positions.values().all(Option::is_some);
        let newest = self.newest().later_of_each(own);
        let replies = || self.positions.keys().filter_map(|member| replies.get(member));
        let replied = replies().filter(|reply| matches!(reply, InitialMemberReply::Position(_))).count();
        let unreachable = replies().filter(|reply| **reply == InitialMemberReply::Unreachable).count();
        let is_new_cluster = replied + 1 >= self.majority
            && replied + unreachable == self.positions.len()
            && newest.is_initial();
        (have_all_replied || is_new_cluster).then_some(newest)
    }

    /// Returns the newest term and the newest entry of all replies so far.
    fn newest(&self) -> LogPosition {
        self.positions.values().flatten().copied().fold(LogPosition::default(), LogPosition::later_of_each)
    }

    fn has_ended(&self) -> bool {
        self.end.is_some()
    }
}

impl Raft {
    /// Whether the bootstrap check of this member is not over. Until then it takes no part.
    #[must_use]
    pub fn is_bootstrapping(&self) -> bool {
        self.bootstrap_check.is_some()
    }

    /// Returns the initial members to ask for their positions. The owner asks until there are none.
    #[must_use]
    pub fn bootstrap_peers(&self) -> Vec<MemberId> {
        self.bootstrap_positions().map(|(member, _)| member).collect()
    }

    /// Returns the initial members that have never reported a position.
    #[must_use]
    pub fn bootstrap_waiting_for(&self) -> Vec<MemberId> {
        let waiting = self.bootstrap_positions().filter(|(_, position)| position.is_none());
        waiting.map(|(member, _)| member).collect()
    }

    fn bootstrap_positions(&self) -> impl Iterator<Item = (MemberId, Option<LogPosition>)> + '_ {
        let check = self.bootstrap_check.iter().filter(|check| !check.has_ended());
        check.flat_map(|check| &check.positions).map(|(member, position)| (*member, *position))
    }

    /// Returns this member's reply to an initial member that runs its bootstrap check.
    #[must_use]
    pub fn bootstrap_reply(&self) -> InitialMemberReply {
        let (_, committed) = self.memberships.as_of(self.committed);
        match (committed.was_changed, self.memberships.current().was_changed) {
            (true, _) => InitialMemberReply::MustRejoin,
            // The change may still be undone.
            (false, true) => InitialMemberReply::NoPosition,
            (false, false) => InitialMemberReply::Position(self.log_position()),
        }
    }

    /// Returns the newest term and the last entry that this member has, or may have had before it lost its
    /// disk.
    #[must_use]
    pub fn log_position(&self) -> LogPosition {
        let HardState { term, min_log_position, .. } = self.hard_state;
        LogPosition { term, last: self.log.last() }.later_of_each(min_log_position)
    }

    /// Handles one round of replies, and ends the bootstrap check if they decide it.
    pub(super) fn handle_initial_member_replies(
        &mut self,
        mut replies: BTreeMap<MemberId, InitialMemberReply>,
        outputs: &mut Vec<Output>,
    ) {
        let Some(check) = self.bootstrap_check.as_mut().filter(|check| !check.has_ended()) else { return };
        for reply in replies.values_mut() {
            if matches!(reply, InitialMemberReply::Position(position) if !position.is_valid()) {
                *reply = InitialMemberReply::NoPosition;
            }
        }
        check.record(&replies);
        let newest = check.newest();
        self.raise_min_log_position(newest);
        if replies.values().any(|reply| *reply == InitialMemberReply::MustRejoin) {
            return self.abort_bootstrap(outputs);
        }
        let check = self.bootstrap_check.as_ref();
        if let Some(position) = check.and_then(|check| check.decide(self.log_position(), &replies)) {
            self.resume_from(position, outputs);
        }
    }

    /// Notes the term of a message that arrives during the bootstrap check. The message itself is ignored.
    pub(super) fn note_term_while_bootstrapping(
        &mut self,
        from: MemberId,
        term: Term,
        outputs: &mut Vec<Output>,
    ) {
        if self.bootstrap_check.as_ref().is_none_or(BootstrapCheck::has_ended) {
            return;
        }
        if !is_initial_member(from) {
            return self.abort_bootstrap(outputs);
        }
        self.raise_min_log_position(LogPosition { term, ..LogPosition::default() });
    }

    fn raise_min_log_position(&mut self, position: LogPosition) {
        let raised = self.hard_state.min_log_position.later_of_each(position);
        self.is_unwritten |= raised != self.hard_state.min_log_position;
        self.hard_state.min_log_position = raised;
    }

    /// Stops this member, which can only join as a new one.
    fn abort_bootstrap(&mut self, outputs: &mut Vec<Output>) {
        // After a restart, this position keeps the member from taking the cluster for a new one.
        self.raise_min_log_position(LogPosition { term: FIRST_TERM.next(), ..LogPosition::default() });
        self.is_unwritten = true;
        self.write_hard_state(outputs);
        self.stop(Some(StopReason::MustRejoin), outputs);
    }

    /// Ends the bootstrap check as soon as the new hard state is durable.
    fn resume_from(&mut self, position: LogPosition, outputs: &mut Vec<Output>) {
        // A member with a term needs no check after a restart, so the term is 1 at least.
        self.become_follower(position.term.max(FIRST_TERM), None);
        self.hard_state.vote = Some(self.id);
        self.hard_state.min_log_position = position;
        self.is_unwritten = true;
        if !position.is_initial() {
            // Before it lost its disk, this member may have granted a lease.
            self.election.delay_votes(&self.config);
        }
        self.write_hard_state(outputs);
        if let Some(check) = &mut self.bootstrap_check {
            check.end = Some(self.hard_state_write);
        }
    }

    /// Ends the bootstrap check if its result is durable.
    pub(super) fn finish_bootstrap(&mut self) {
        let end = self.bootstrap_check.as_ref().and_then(|check| check.end);
        if end.is_some_and(|end| self.writes.is_durable(end)) {
            self.bootstrap_check = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::InitialMemberReply::{NoPosition, Position, Unreachable};
    use super::*;
    use crate::base::model::ids::LogIndex;

    const NOTHING: LogPosition =
        LogPosition { term: Term::new(0), last: EntryId { term: Term::new(0), index: LogIndex::new(0) } };
    const EMPTY: Option<InitialMemberReply> = Some(Position(NOTHING));
    const GONE: Option<InitialMemberReply> = Some(Unreachable);

    fn position(term: u64, last: (u64, u64)) -> LogPosition {
        let last = EntryId { term: Term::new(last.0), index: LogIndex::new(last.1) };
        LogPosition { term: Term::new(term), last }
    }

    /// Returns the decision of m1, whose own log is empty, after one round of these replies.
    fn decide(others: &[Option<InitialMemberReply>]) -> Option<LogPosition> {
        decide_with(NOTHING, others)
    }

    fn decide_with(own: LogPosition, others: &[Option<InitialMemberReply>]) -> Option<LogPosition> {
        next_round(&mut check(others.len()), own, others)
    }

    /// Starts the check of m1, which has this number of peers.
    fn check(others: usize) -> BootstrapCheck {
        let voters = (1..=others as u64 + 1).map(MemberId::new).collect();
        BootstrapCheck::new(&Membership { voters, ..Membership::default() }, MemberId::new(1))
    }

    /// Records one round, in which the peers with `None` were not asked.
    fn next_round(
        check: &mut BootstrapCheck,
        own: LogPosition,
        others: &[Option<InitialMemberReply>],
    ) -> Option<LogPosition> {
        let replies =
            (2..).zip(others).filter_map(|(member, reply)| Some((MemberId::new(member), (*reply)?)));
        let replies = replies.collect();
        check.record(&replies);
        check.decide(own, &replies)
    }

    #[test]
    fn an_existing_cluster_needs_replies_of_all_others() {
        let replies =
            [position(4, (3, 9)), position(7, (2, 30)), NOTHING].map(|position| Some(Position(position)));
        let [first, second, third] = replies;
        assert_eq!(decide(&[first, GONE, GONE, GONE]), None);
        assert_eq!(decide(&[first, second, GONE, GONE]), None);
        assert_eq!(decide(&[first, second, third, GONE]), None);
        let fourth = Some(Position(position(1, (1, 1))));
        assert_eq!(decide(&[first, second, third, fourth]), Some(position(7, (3, 9))));
    }

    #[test]
    fn a_new_cluster_needs_a_majority_and_the_others_unreachable() {
        let began = Some(Position(position(1, (0, 0))));
        assert_eq!(decide(&[began, None]), None, "m3 may have entries");
        assert_eq!(decide(&[began, GONE]), Some(position(1, (0, 0))));
        assert_eq!(decide(&[EMPTY, GONE, GONE, GONE]), None, "two of five are no majority");
        assert_eq!(decide(&[EMPTY, began, GONE, GONE]), Some(position(1, (0, 0))));
    }

    #[test]
    fn a_member_that_is_up_and_reports_no_position_is_not_unreachable() {
        assert_eq!(decide(&[EMPTY, Some(NoPosition)]), None);
        let mut check = check(2);
        let mut next_round = |others| next_round(&mut check, NOTHING, others);
        assert_eq!(next_round(&[EMPTY, Some(NoPosition)]), None);
        assert_eq!(next_round(&[GONE, GONE]), None, "m2 may have received entries since");
        let newer = position(2, (2, 2));
        assert_eq!(next_round(&[None, Some(Position(newer))]), Some(newer), "both have replied once");
    }

    #[test]
    fn a_new_cluster_is_recognized_by_the_replies_of_one_round() {
        let mut check = check(2);
        let mut next_round = |others| next_round(&mut check, NOTHING, others);
        assert_eq!(next_round(&[GONE, GONE]), None);
        assert_eq!(next_round(&[EMPTY, None]), None, "m3 was unreachable before, and may be up now");
        let newer = position(2, (2, 2));
        assert_eq!(next_round(&[EMPTY, Some(Position(newer))]), Some(newer));
    }

    #[test]
    fn a_term_that_was_reported_once_counts_in_later_rounds() {
        let mut check = check(3);
        let mut next_round = |others: &[_]| next_round(&mut check, NOTHING, others);
        assert_eq!(next_round(&[Some(Position(position(2, (0, 0)))), None, None]), None);
        assert_eq!(next_round(&[EMPTY, EMPTY, GONE]), None);
    }

    #[test]
    fn a_cluster_with_an_entry_or_a_later_term_is_not_new() {
        let voted = Some(Position(position(2, (0, 0))));
        assert_eq!(decide(&[voted, GONE]), None, "m2 may have elected m3");
        assert_eq!(decide(&[voted, EMPTY]), Some(position(2, (0, 0))));
        let own = position(2, (2, 5));
        assert_eq!(decide_with(own, &[EMPTY, GONE]), None, "m1 has heard of entries before");
        assert_eq!(decide_with(own, &[EMPTY, voted]), Some(own));
    }
}
