//! Records what the core has decided and why, for the diagnostic log. Events affect no decision.

use super::{Raft, Role};
use crate::base::model::entry::EntryId;
use crate::base::model::ids::{LogIndex, MemberId, Term};

/// A step of an election, or an unusual change of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum RaftEvent {
    PreVoteStarted(CampaignCause),
    ElectionStarted {
        last: EntryId,
        is_transfer: bool,
    },
    VoteDecided {
        ballot: Ballot,
        candidate: MemberId,
        decision: Result<(), VoteRefusal>,
    },
    VoteReceived {
        ballot: Ballot,
        voter: MemberId,
        granted: bool,
    },
    /// The leader of the term has become known. It may be this member.
    LeaderChanged(MemberId),
    SteppedDown(StepDownReason),
    TransferStarted {
        to: MemberId,
    },
    Truncated {
        first: LogIndex,
        last: LogIndex,
    },
    SnapshotWritten(LogIndex),
    SendingSnapshot {
        to: MemberId,
        index: LogIndex,
    },
    SnapshotInstalled(LogIndex),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Ballot {
    PreVote,
    Vote,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum CampaignCause {
    NoLeader,
    LeaderSilent(MemberId),
    LeaderDisconnected(MemberId),
    LeaderStalled(MemberId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum VoteRefusal {
    StaleTerm,
    StaleLog,
    AlreadyDecided,
    ActiveLeader,
    WaitingForDisk,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum StepDownReason {
    NewerTerm { member: MemberId, term: Term },
    NoQuorum,
    Unhealthy,
    FollowersFull,
    NoLongerVoter,
    Stopped,
}

impl Raft {
    /// Starts to record events. From then on, the owner must call [`Raft::take_events`] regularly.
    pub(crate) fn enable_events(&mut self) {
        self.events.get_or_insert_default();
    }

    /// Returns the events since the last call, each with its term, or `None` if there are none.
    pub(crate) fn take_events(&mut self) -> Option<Vec<(Term, RaftEvent)>> {
        self.events.as_mut().filter(|events| !events.is_empty()).map(std::mem::take)
    }

    /// Records `reason` if this member still leads.
    pub(super) fn record_step_down(&mut self, reason: StepDownReason) {
        if self.role() == Role::Leader {
            self.record(RaftEvent::SteppedDown(reason));
        }
    }

    pub(super) fn record(&mut self, event: RaftEvent) {
        if let Some(events) = &mut self.events {
            events.push((self.hard_state.term, event));
        }
    }
}
