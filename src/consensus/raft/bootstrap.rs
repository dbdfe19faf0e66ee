//! Decides whether an initial member (one of those that form the cluster) may take part with an empty disk.
//!
//! A member with an empty disk cannot tell whether it starts for the first time or has lost its disk. If it
//! has lost its disk, it may have voted before, and it may have acknowledged entries that are now committed.
//! By voting again, it could help to elect a leader that lacks those entries.
//!
//! Such a member therefore starts with a *bootstrap check*, during which it does not vote, campaign or follow
//! a leader. Its owner repeatedly polls all other initial members for their current term and last entry
//! ([`LogPosition`]). The check ends in one of two ways:
//!
//! - **All others have responded.** The member continues in the newest term of the responses, as if it had
//!   voted for itself there. The newest last entry of the responses becomes its
//!   [`HardState::min_log_position`]: it votes for no candidate whose log is behind that position, and does
//!   not campaign until its own log has reached it.
//! - **The cluster is new.** In the last round, the members that responded are a quorum together with this
//!   one, and all others were unreachable. Neither this member nor any response so far knows of an entry, or
//!   of a term after the first. The member continues in term 1, as if it had voted for itself there, so after
//!   a restart it knows that the cluster is not new. This rule lets a cluster start while some initial
//!   members are down, and applies only with `--initial-cluster-state new`. Otherwise the owner reports an
//!   unreachable member as one without a position, so all initial members must respond.
//!
//! # Why all others must respond
//!
//! A vote or an acknowledgement that this member sent before it lost its disk matters only to the member that
//! received it. That receiver had already begun the term, or stored the entry, when it sent its request. Its
//! response to the bootstrap check comes later, so the response includes that term and that entry. (If the
//! receiver has lost the entry since, the members whose copies were counted still store it.) The same holds
//! for messages that are still in flight. Responses from a quorum are not enough, because the receiver might
//! not be part of that quorum (Michael, Ports, Sharma, Szekeres, "Recovering Shared Objects Without Stable
//! Storage", 2017).
//!
//! A member that was added later may also have received such a message, and it is not asked. So an initial
//! member that knows of any change of the membership responds with [`BootstrapResponse::MustRejoin`], and
//! the requester can only join as a new member. One such response is enough. A quorum of the initial members
//! commits the first change before an added member can vote, so a few that lag behind do no harm.
//!
//! A response may report an entry that is not durable yet and is lost later. Then this member votes for no
//! candidate until a leader that was elected without its vote has a newer log. A lower position would be
//! unsafe, because the entry may be committed with the copy on the lost disk.
//!
//! # Why a new cluster is recognized safely
//!
//! When a member concludes that the cluster is new, it trusts members whose disks are empty too. The
//! following rules make a wrong conclusion unlikely:
//!
//! - Every term and entry that a member hears of during its check raises its minimum log position, which it
//!   stores durably and includes in its own responses. The knowledge thus survives a restart, and also the
//!   loss of the disk that it came from.
//! - Any term after the first means that the cluster is not new, even if all known logs are empty. A member
//!   may have voted for a leader whose entries it never received.
//! - A member that is running but reports no position does not count as unreachable: it may be slow, or its
//!   disk may have failed. The same goes for a member that was running a moment ago, and for one that was
//!   running earlier and whose connections now time out instead of being refused.
//! - A member that reported an empty log earlier, and is unreachable now, does not count towards the quorum,
//!   because it may have received entries since.
//! - A member that was told to rejoin remembers across restarts that the cluster is not new.
//! - A message from a member that was added later proves that the membership has changed.
//! - The result of the check is durable before the member takes part. The voters of a later term therefore
//!   never repeat the check, even after a power loss, and do not wait for members that never started.
//!
//! One unsafe case remains. Suppose that some initial members have never received an entry, nor heard of an
//! entry or of a later term. This member had entries or had voted, has lost its disk, and forms a quorum with
//! them. All other members that store entries are unreachable. The cluster may then elect a second leader in
//! one term, and lose acknowledged entries. This can happen even while members that were added later are
//! running, because they are not asked. They are noticed only if they send a message during the check.
//!
//! `tests/raft/exhaustive` and the simulator test these rules by wiping disks in every state.

use serde::{Deserialize, Serialize};

use super::{COUNTER_MAX, Output, Raft, StopCause, is_initial_member};
use crate::base::collections::SmallMap;
use crate::base::model::entry::{EntryId, HardState, LogPosition, Membership};
use crate::base::model::ids::{MemberId, Term};

/// First term of a cluster.
const FIRST_TERM: Term = Term::new(1);

impl LogPosition {
    /// Whether this position could belong to a new cluster: the log is empty, and the term is at most 1.
    fn is_initial(self) -> bool {
        self.term <= FIRST_TERM && self.last == EntryId::default()
    }

    /// Whether this position is plausible: no counter is absurdly high, and the last entry is not from a
    /// future term.
    fn is_valid(self) -> bool {
        let Self { term, last } = self;
        last.term <= term && term.get() <= COUNTER_MAX && last.index.get() <= COUNTER_MAX
    }
}

/// An initial member's response to a request for its log position, or the reason why there is none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum BootstrapResponse {
    /// The member has reported its position.
    Position(LogPosition),
    /// The member is up, or was a moment ago, and has reported no position.
    NoPosition,
    /// No connection to the member can be made.
    Unreachable,
    /// The membership has changed since bootstrap, so the requester can only join as a new member.
    MustRejoin,
}

/// Collects the responses of the other initial members, while a member with an empty disk finds out whether
/// it may take part.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct BootstrapCheck {
    /// The newest log position that each other initial member has reported, or `None` if it has reported none
    /// yet.
    positions: SmallMap<MemberId, Option<LogPosition>>,
    quorum_size: usize,
    /// Once the check is decided, the sequence number of the log append that stores the result. The member
    /// takes part when that append is durable.
    end: Option<u64>,
}

impl BootstrapCheck {
    /// Starts the check of `member`, which is one of the voters of `membership`.
    pub(super) fn new(membership: &Membership, member: MemberId) -> Self {
        let others = membership.voters.iter().filter(|&&other| other != member);
        let positions = others.map(|&other| (other, None)).collect();
        Self { positions, quorum_size: membership.voters.len() / 2 + 1, end: None }
    }

    /// Records the positions of one round of responses.
    fn record(&mut self, responses: &SmallMap<MemberId, BootstrapResponse>) {
        for (member, newest) in self.positions.iter_mut() {
            if let Some(BootstrapResponse::Position(position)) = responses.get(member) {
                *newest = Some(newest.unwrap_or_default().fieldwise_max(*position));
            }
        }
    }

    /// Decides whether the check can end, which it can if all peers have responded or the cluster is new.
    /// Returns the newest known term and entry to continue from, or `None` if the member has to keep polling.
    ///
    /// `own` is the position of this member, and `responses` come from the last round.
    fn decide(
        &self,
        own: LogPosition,
        responses: &SmallMap<MemberId, BootstrapResponse>,
    ) -> Option<LogPosition> {
        let have_all_responded = self.positions.values().all(Option::is_some);
        let newest = self.newest().fieldwise_max(own);

        // Only the last round can show that the cluster is new: a peer that was empty or unreachable earlier
        // may have received entries since.
        let responses = || self.positions.keys().filter_map(|member| responses.get(member));
        let responded =
            responses().filter(|response| matches!(response, BootstrapResponse::Position(_))).count();
        let unreachable = responses().filter(|response| **response == BootstrapResponse::Unreachable).count();
        let is_new_cluster = responded + 1 >= self.quorum_size
            && responded + unreachable == self.positions.len()
            && newest.is_initial();

        if have_all_responded || is_new_cluster { Some(newest) } else { None }
    }

    /// Returns the newest term and the newest entry of all responses so far.
    fn newest(&self) -> LogPosition {
        self.positions.values().flatten().copied().fold(LogPosition::default(), LogPosition::fieldwise_max)
    }

    fn has_ended(&self) -> bool {
        self.end.is_some()
    }
}

impl Raft {
    /// Whether this member started with an empty disk and is still checking with its peers that it may take
    /// part.
    #[must_use]
    pub fn is_bootstrapping(&self) -> bool {
        self.bootstrap_check.is_some()
    }

    /// Returns the initial members that the bootstrap check needs to poll for their log positions. Keep
    /// polling them until the list is empty, which means that the check is decided.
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
        check.flat_map(|check| check.positions.iter()).map(|(member, position)| (*member, *position))
    }

    /// Returns this member's response to an initial member that runs its bootstrap check.
    #[must_use]
    pub fn bootstrap_response(&self) -> BootstrapResponse {
        let (_, committed) = self.memberships.as_of(self.committed);
        match (committed.was_changed, self.memberships.current().was_changed) {
            (true, _) => BootstrapResponse::MustRejoin,
            // The membership change is not committed, so it may still be undone.
            (false, true) => BootstrapResponse::NoPosition,
            (false, false) => BootstrapResponse::Position(self.log_position()),
        }
    }

    /// Returns the current term and the last entry of this member. If it may have reached a later term or
    /// entry before it lost its disk, the later value is returned instead.
    #[must_use]
    pub fn log_position(&self) -> LogPosition {
        let HardState { term, min_log_position, .. } = self.hard_state;
        LogPosition { term, last: self.log.last() }.fieldwise_max(min_log_position)
    }

    /// Handles one round of responses, and ends the bootstrap check if they decide it.
    pub(super) fn handle_bootstrap_responses(
        &mut self,
        mut responses: SmallMap<MemberId, BootstrapResponse>,
        outputs: &mut Vec<Output>,
    ) {
        let Some(check) = self.bootstrap_check.as_mut().filter(|check| !check.has_ended()) else { return };
        for response in responses.values_mut() {
            if matches!(response, BootstrapResponse::Position(position) if !position.is_valid()) {
                *response = BootstrapResponse::NoPosition;
            }
        }

        check.record(&responses);
        let newest = check.newest();
        self.raise_min_log_position(newest);
        if responses.values().any(|response| *response == BootstrapResponse::MustRejoin) {
            return self.abort_bootstrap(outputs);
        }

        let check = self.bootstrap_check.as_ref();
        if let Some(position) = check.and_then(|check| check.decide(self.log_position(), &responses)) {
            self.resume_from(position, outputs);
        }
    }

    /// Handles a message that arrives during the bootstrap check. The content is ignored, but the term is
    /// recorded, because it may show that the cluster is not new.
    pub(super) fn note_term_while_bootstrapping(
        &mut self,
        from: MemberId,
        term: Term,
        outputs: &mut Vec<Output>,
    ) {
        if self.bootstrap_check.as_ref().is_none_or(BootstrapCheck::has_ended) {
            return;
        }

        // A sender that was added later proves that the membership has changed.
        if !is_initial_member(from) {
            return self.abort_bootstrap(outputs);
        }
        self.raise_min_log_position(LogPosition { term, ..LogPosition::default() });
    }

    fn raise_min_log_position(&mut self, position: LogPosition) {
        let raised = self.hard_state.min_log_position.fieldwise_max(position);
        self.is_hard_state_dirty |= raised != self.hard_state.min_log_position;
        self.hard_state.min_log_position = raised;
    }

    /// Ends the bootstrap check with a failure. This member stops, and can only come back by joining as a new
    /// member.
    fn abort_bootstrap(&mut self, outputs: &mut Vec<Output>) {
        // Store a term after the first, so that the member cannot mistake the cluster for a new one after a
        // restart.
        self.raise_min_log_position(LogPosition { term: FIRST_TERM.next(), ..LogPosition::default() });
        self.is_hard_state_dirty = true;
        self.write_hard_state(outputs);
        self.stop(Some(StopCause::MustRejoin), outputs);
    }

    /// Stores the result of a successful bootstrap check. The member continues in the term of `position`, as
    /// if it had already voted there, so that it cannot vote twice. It takes part once this state is durable.
    fn resume_from(&mut self, position: LogPosition, outputs: &mut Vec<Output>) {
        // Use term 1 or higher, because a stored term is what makes a restart skip the check.
        self.become_follower(position.term.max(FIRST_TERM), None);
        self.hard_state.vote = Some(self.id);
        self.hard_state.min_log_position = position;
        self.is_hard_state_dirty = true;
        if !position.is_initial() {
            // Before it lost its disk, this member may have promised a leader not to vote for a while (a
            // lease).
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
    use super::BootstrapResponse::{NoPosition, Position, Unreachable};
    use super::*;
    use crate::base::model::ids::LogIndex;

    const NOTHING: LogPosition =
        LogPosition { term: Term::new(0), last: EntryId { term: Term::new(0), index: LogIndex::new(0) } };
    const EMPTY: Option<BootstrapResponse> = Some(Position(NOTHING));
    const GONE: Option<BootstrapResponse> = Some(Unreachable);

    fn position(term: u64, last: (u64, u64)) -> LogPosition {
        let last = EntryId { term: Term::new(last.0), index: LogIndex::new(last.1) };
        LogPosition { term: Term::new(term), last }
    }

    /// Returns the decision of m1, whose own log is empty, after one round of these responses.
    fn decide(others: &[Option<BootstrapResponse>]) -> Option<LogPosition> {
        decide_with(NOTHING, others)
    }

    fn decide_with(own: LogPosition, others: &[Option<BootstrapResponse>]) -> Option<LogPosition> {
        next_round(&mut check(others.len()), own, others)
    }

    /// Starts the bootstrap check of member 1, in a cluster with `others` further voters.
    fn check(others: usize) -> BootstrapCheck {
        let voters = (1..=others as u64 + 1).map(MemberId::new).collect();
        BootstrapCheck::new(&Membership { voters, ..Membership::default() }, MemberId::new(1))
    }

    /// Records one round, in which the peers with `None` were not asked.
    fn next_round(
        check: &mut BootstrapCheck,
        own: LogPosition,
        others: &[Option<BootstrapResponse>],
    ) -> Option<LogPosition> {
        let responses =
            (2..).zip(others).filter_map(|(member, response)| Some((MemberId::new(member), (*response)?)));
        let responses = responses.collect();
        check.record(&responses);
        check.decide(own, &responses)
    }

    #[test]
    fn an_existing_cluster_needs_responses_from_all_others() {
        let responses =
            [position(4, (3, 9)), position(7, (2, 30)), NOTHING].map(|position| Some(Position(position)));
        let [first, second, third] = responses;
        assert_eq!(decide(&[first, GONE, GONE, GONE]), None);
        assert_eq!(decide(&[first, second, GONE, GONE]), None);
        assert_eq!(decide(&[first, second, third, GONE]), None);
        let fourth = Some(Position(position(1, (1, 1))));
        assert_eq!(decide(&[first, second, third, fourth]), Some(position(7, (3, 9))));
    }

    #[test]
    fn a_new_cluster_needs_a_quorum_and_the_others_unreachable() {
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
    fn a_new_cluster_is_recognized_by_the_responses_of_one_round() {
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
