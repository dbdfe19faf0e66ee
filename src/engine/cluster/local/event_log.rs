//! The wording of a member's events in the [diagnostic log](crate::base::diagnostics).

use std::collections::BTreeSet;
use std::fmt;

use crate::base::diagnostics;
use crate::base::model::entry::Membership;
use crate::base::model::ids::{LogIndex, MemberId, Term};
use crate::consensus::raft::Raft;
use crate::consensus::raft::events::{Ballot, CampaignCause, RaftEvent, StepDownReason, VoteRefusal};

/// Emits the events of one member in one term.
#[derive(Clone, Copy)]
pub(crate) struct EventLog<'a> {
    own_name: &'a str,
    own_id: MemberId,
    term: Term,
    membership: &'a Membership,
}

impl<'a> EventLog<'a> {
    pub(super) fn new(own_name: &'a str, raft: &'a Raft, term: Term) -> Self {
        Self { own_name, own_id: raft.id(), term, membership: raft.membership() }
    }

    pub(crate) fn emit(self, message: fmt::Arguments<'_>) {
        diagnostics::emit(self.own_name, self.term, message);
    }

    /// Returns the name of `member` without line breaks, or its id if the name is unknown.
    pub(crate) fn name(self, member: MemberId) -> String {
        match self.membership.contacts.get(&member) {
            Some(contact) if !contact.name.is_empty() => contact.name.escape_debug().to_string(),
            _ => format!("member {member}"),
        }
    }

    /// Emits the current membership, whose entry is at `index`.
    pub(crate) fn membership(self, index: LogIndex) {
        let names = |members: &BTreeSet<MemberId>| {
            members.iter().map(|&member| self.name(member)).collect::<Vec<_>>().join(", ")
        };
        let Membership { voters, outgoing, learners, .. } = self.membership;
        let mut roles = format!("voters [{}], learners [{}]", names(voters), names(learners));
        if !outgoing.is_empty() {
            roles += &format!(", outgoing voters [{}]", names(outgoing));
        }
        self.emit(format_args!("membership at log index {index}: {roles}"));
    }

    pub(super) fn raft_event(self, event: RaftEvent) {
        let message = match event {
            RaftEvent::PreVoteStarted(cause) => {
                format!("requesting pre-votes: {}", self.campaign_cause(cause))
            }
            RaftEvent::ElectionStarted { last, is_transfer } => format!(
                "requesting votes{}; the log ends at index {} of term {}",
                if is_transfer { " for a leadership transfer" } else { "" },
                last.index,
                last.term
            ),
            RaftEvent::VoteDecided { ballot, candidate, decision: Ok(()) } => {
                format!("granted a {} to {}", ballot_name(ballot), self.name(candidate))
            }
            RaftEvent::VoteDecided { ballot, candidate, decision: Err(refusal) } => {
                format!(
                    "refused a {} to {}: {}",
                    ballot_name(ballot),
                    self.name(candidate),
                    refusal_reason(refusal)
                )
            }
            RaftEvent::VoteReceived { ballot, voter, granted } => {
                let verb = if granted { "granted" } else { "refused" };
                format!("{} {verb} its {}", self.name(voter), ballot_name(ballot))
            }
            RaftEvent::LeaderChanged(leader) if leader == self.own_id => "became the leader".to_owned(),
            RaftEvent::LeaderChanged(leader) => format!("following the leader {}", self.name(leader)),
            RaftEvent::SteppedDown(reason) => format!("stepped down: {}", self.step_down_reason(reason)),
            RaftEvent::TransferStarted { to } => format!("transferring the leadership to {}", self.name(to)),
            RaftEvent::Truncated { first, last } => {
                format!("truncated the uncommitted entries {first} to {last}")
            }
            RaftEvent::SnapshotWritten(index) => format!("wrote a snapshot up to log index {index}"),
            RaftEvent::SendingSnapshot { to, index } => {
                format!("sending a snapshot up to log index {index} to {}", self.name(to))
            }
            RaftEvent::SnapshotInstalled(index) => format!("installed a snapshot up to log index {index}"),
        };
        self.emit(format_args!("{message}"));
    }

    fn campaign_cause(self, cause: CampaignCause) -> String {
        let (leader, fault) = match cause {
            CampaignCause::NoLeader => return "no leader is known".to_owned(),
            CampaignCause::LeaderSilent(leader) => (leader, "was silent for an election timeout"),
            CampaignCause::LeaderDisconnected(leader) => (leader, "has disconnected"),
            CampaignCause::LeaderStalled(leader) => (leader, "has a full or stalled disk, or cannot commit"),
        };
        format!("the leader {} {fault}", self.name(leader))
    }

    fn step_down_reason(self, reason: StepDownReason) -> String {
        let text = match reason {
            StepDownReason::NewerTerm { member, term } => {
                return format!("{} is in term {term}", self.name(member));
            }
            StepDownReason::NoQuorum => "no quorum responded within an election timeout",
            StepDownReason::Unhealthy => {
                "this member's disk is full or stalls, and a quorum of the others is healthy"
            }
            StepDownReason::FollowersFull => "the followers have no space for the uncommitted entries",
            StepDownReason::NoLongerVoter => "this member is no longer a voter",
            StepDownReason::Stopped => "this member has stopped",
        };
        text.to_owned()
    }
}

fn ballot_name(ballot: Ballot) -> &'static str {
    match ballot {
        Ballot::PreVote => "pre-vote",
        Ballot::Vote => "vote",
    }
}

fn refusal_reason(refusal: VoteRefusal) -> &'static str {
    match refusal {
        VoteRefusal::StaleTerm => "the candidate's term is outdated",
        VoteRefusal::StaleLog => "the candidate's log is outdated",
        VoteRefusal::AlreadyDecided => "this member has voted in this term, or knows its leader",
        VoteRefusal::ActiveLeader => "a leader may still be active",
        VoteRefusal::WaitingForDisk => "this member is waiting for an fsync, or for votes",
    }
}
