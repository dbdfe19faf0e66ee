//! Messages between members.
//!
//! ```text
//!   candidate ──► PreVote, Vote             ◄── PreVoteAnswer, VoteAnswer
//!   leader    ──► Append (empty: heartbeat) ◄── AppendAnswer: matched, or an entry that both logs may share
//!             ──► Committed                 no answer: the next Append repeats it
//!   leader    ──► SnapshotOffer             ◄── SnapshotRequest {offset}
//!             ──► SnapshotChunk             ◄── SnapshotRequest {next offset}, at last AppendAnswer
//!   leader    ──► TimeoutNow, Removed
//!   member    ──► Forward, ReadIndex, Ask   ◄── ForwardAnswer, ReadIndexAnswer, Answer      to the leader
//! ```
//! A message may be lost, duplicated, late or out of order. The next one of its kind makes up for that. An
//! answer counts only in the term in which it was sent.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::membership::Change;
use crate::base::model::entry::{Entry, EntryId};
use crate::base::model::ids::{BootId, LogIndex, MemberId, Term, Timestamp};

/// Message with sender, receiver and term.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Envelope {
    /// Sender. The owner checks that it is the member at the other end of the connection.
    pub from: MemberId,
    /// Receiver.
    pub to: MemberId,
    /// Term of the sender.
    pub term: Term,
    /// Content.
    pub message: Message,
}

/// Content of a message.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// Asks whether the receiver would vote for the sender in the next term. It comes before an election, so
    /// that a candidate that cannot win does not raise the term of others.
    PreVote {
        /// Term that the election would start.
        term: Term,
        /// Last entry of the sender's log.
        last: EntryId,
    },
    /// Answer to [`Message::PreVote`]. The envelope has the term of the receiver, so that a candidate that is
    /// behind can catch up.
    PreVoteAnswer {
        /// Term of the question.
        term: Term,
        /// Whether the receiver would vote for the candidate.
        granted: bool,
    },
    /// Asks for a vote in the sender's term. Sent when the sender's term, vote and log are durable.
    Vote {
        /// Boot id of the candidate. Votes for an earlier boot do not count.
        boot: BootId,
        /// Last entry of the sender's log.
        last: EntryId,
        /// Whether the election is a leadership transfer. The receiver then votes even if it hears from the
        /// leader.
        is_transfer: bool,
    },
    /// Answer to [`Message::Vote`]. A vote is sent when it is durable.
    VoteAnswer {
        /// Boot id of the question.
        boot: BootId,
        /// Whether the receiver votes for the candidate.
        granted: bool,
    },
    /// Entries for the follower's log. A heartbeat has none.
    Append {
        /// Entry before the first of `entries`. The follower must have it.
        prev: EntryId,
        /// Consecutive entries.
        entries: Vec<Entry>,
        /// Commit index of the leader.
        committed: LogIndex,
        /// Last entry that the follower has acknowledged. Its log cannot be shorter.
        matched: LogIndex,
        /// Newest heartbeat round. An answer that repeats it confirms the leader for the reads of this round.
        round: u64,
        /// Log time when the leader sent this. The lease in the answer starts here, and the next leader
        /// continues log time from here.
        clock: Timestamp,
    },
    /// Answer to [`Message::Append`]. Sent when the reported entries are durable.
    AppendAnswer {
        /// Result for the entries.
        outcome: AppendOutcome,
        /// Heartbeat round of the question.
        round: u64,
        /// End of the lease that the follower grants, by the leader's clock. It votes for no other candidate
        /// before. 0 means no lease.
        lease_until: Timestamp,
        /// Bytes of further entries that the follower can take.
        space: u64,
    },
    /// Proposals of a follower's callers, in order.
    Forward {
        /// Boot id of the sender.
        boot: BootId,
        /// Number of the first proposal.
        first: u64,
        /// Number of the last proposal that the sender has applied.
        applied_sequence: u64,
        /// Commands with consecutive numbers.
        commands: Vec<Command>,
        /// Log time after which no leader appends them. `None` means no limit. It is not part of this
        /// encoding, because version 1 of the protocol does not have it. `replica::wire` adds it after the
        /// message.
        #[serde(skip)]
        deadline: Option<Timestamp>,
    },
    /// Reports that the leader has not accepted all proposals of a [`Message::Forward`]: it has no space, or
    /// one before them is missing.
    ForwardAnswer {
        /// Boot id of the question.
        boot: BootId,
        /// Number that the leader expects. `None` if it has accepted none in this term, so that it expects
        /// the first one that is not applied.
        next: Option<u64>,
    },
    /// Asks for the commit index that a linearizable read needs.
    ReadIndex {
        /// Boot id of the sender.
        boot: BootId,
        /// Number of the request.
        number: u64,
    },
    /// Answer to [`Message::ReadIndex`]. Sent when a quorum has confirmed the leader.
    ReadIndexAnswer {
        /// Boot id of the question.
        boot: BootId,
        /// Number of the request.
        number: u64,
        /// Position that the member must have applied before the read runs.
        index: LogIndex,
    },
    /// Offers a snapshot to a member whose log ends before the leader's begins.
    SnapshotOffer {
        /// Last entry that the snapshot covers.
        snapshot: EntryId,
    },
    /// Requests the next part of a snapshot.
    SnapshotRequest {
        /// Last entry that the snapshot covers.
        snapshot: EntryId,
        /// Number of bytes that the follower has.
        offset: u64,
    },
    /// Part of a snapshot.
    SnapshotChunk {
        /// Last entry that the snapshot covers.
        snapshot: EntryId,
        /// First byte of the part.
        offset: u64,
        /// Content of the part.
        #[serde(with = "crate::base::model::codec::bytes")]
        bytes: Arc<[u8]>,
        /// Whether this is the last part.
        is_last: bool,
    },
    /// Tells the receiver to campaign at once, for a leadership transfer.
    TimeoutNow {
        /// Last entry of the leader's log. A receiver without it does not campaign.
        last: EntryId,
    },
    /// Forwards a request that only the leader can execute.
    Ask {
        /// Repeated by the answer.
        token: u64,
        /// Request of a caller.
        request: Request,
    },
    /// Answer to [`Message::Ask`].
    Answer {
        /// Token of the question.
        token: u64,
        /// Result of the request.
        result: Result<LeaderResponse, LeaderError>,
    },
    /// Tells the receiver that it was removed by a committed membership change.
    Removed {
        /// Position of the newest committed membership that the sender knows.
        committed: LogIndex,
    },
    /// Tells the commit index to a follower that has acknowledged this entry.
    Committed {
        /// Last committed entry that the follower has.
        upto: EntryId,
    },
}

impl Message {
    /// Whether this message may overtake entries that are in flight to the same member. Only a heartbeat
    /// about an acknowledged entry may. Any other one would look like a gap.
    #[must_use]
    pub fn bypasses_queue(&self) -> bool {
        matches!(self, Self::Append { prev, entries, matched, .. } if entries.is_empty() && prev.index <= *matched)
    }
}

/// Command in a forwarded proposal, encoded by the member that proposes it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Command(#[serde(with = "crate::base::model::codec::bytes")] pub Arc<[u8]>);

/// Result of a [`Message::Append`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum AppendOutcome {
    /// The follower's log is durable and equal to the leader's up to here.
    Matched(LogIndex),
    /// The follower does not have the entry before them.
    Missing {
        /// Position of that entry.
        prev: LogIndex,
        /// Newest entry that both logs may share: the last one of the follower that is not after `prev` and
        /// not of a newer term.
        hint: EntryId,
    },
}

/// Request that only the leader can execute.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Request {
    /// Changes the membership.
    Change {
        /// Changes to make in one step.
        changes: Vec<Change>,
        /// Log position of the membership that they are based on. The leader refuses them if it has changed.
        /// `None` skips this check.
        expected: Option<LogIndex>,
    },
    /// Transfers the leadership to this member, or to the voter with the newest log.
    Transfer(Option<MemberId>),
}

/// Result of a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum LeaderResponse {
    /// The change is appended as this entry. It is complete when this entry and a membership that is not
    /// joint are applied. It has failed if another entry is applied at this position.
    Change {
        /// Entry with the membership.
        entry: EntryId,
        /// Id of the added member.
        added: Option<MemberId>,
    },
    /// The transfer has started. It has succeeded when another member leads.
    Transfer {
        /// Successor.
        to: MemberId,
    },
}

/// Reason why the leader has not executed a request, such as a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum LeaderError {
    /// No leader is known, or the member that was asked does not lead. Nothing was done.
    NoLeader,
    /// Another change, or the first entry of a new leader, is not committed yet. Try again.
    NotNow,
    /// The membership is no longer the one that the change was based on.
    Outdated,
    /// There is no member with this id, or it is not a voter and must be one.
    NoSuchMember,
    /// Another member has this address, or the member is a voter already.
    Exists,
    /// The learner has not caught up, and as a voter it would delay commits. Try again.
    NotCaughtUp,
    /// Too few of the new voters are reachable.
    WouldLoseQuorum,
    /// The change has no effect, or would leave no voter.
    Pointless,
    /// The leader has changed or has not answered in time. It is unknown whether the request was executed.
    Unanswered,
}

impl std::fmt::Display for LeaderError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::NoLeader => "no leader is known",
            Self::NotNow => "another change or an election is in progress: try again later",
            Self::Outdated => "the membership has changed meanwhile",
            Self::NoSuchMember => "there is no such member, or it is not a voter",
            Self::Exists => "another member has this address, or the member is a voter already",
            Self::NotCaughtUp => "the learner has not caught up",
            Self::WouldLoseQuorum => "too few of the voters would be reachable: first start the unreachable members, or remove them",
            Self::Pointless => "the change has no effect, or would leave no voter",
            Self::Unanswered => "the leader has not answered",
        })
    }
}

impl std::error::Error for LeaderError {}
