//! Messages between members.
//!
//! ```text
//!   candidate ──► PreVote, Vote             ◄── PreVoteResponse, VoteResponse
//!   leader    ──► Append (empty: heartbeat) ◄── AppendResponse: matched, or an entry that both logs may share
//!             ──► Committed                 no response: the next Append repeats the commit index
//!   leader    ──► SnapshotOffer             ◄── SnapshotRequest {offset}
//!             ──► SnapshotChunk             ◄── SnapshotRequest {next offset}, finally AppendResponse
//!   leader    ──► TimeoutNow, Removed
//!   member    ──► Forward, ReadIndex        ◄── ForwardResponse, ReadIndexResponse, from the leader
//!             ──► LeaderRequest             ◄── LeaderResponse
//! ```
//! Messages may be lost, duplicated, delayed or reordered. The protocol recovers with the next message of the
//! same kind. Responses from an earlier term are ignored, with the exceptions noted in `receive`.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::membership::Change;
use crate::base::model::entry::{Entry, EntryId};
use crate::base::model::ids::{BootId, LogIndex, MemberId, Term, Timestamp};

/// Message with sender, receiver and term.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Envelope {
    /// The sender. The network code must check that this is the member at the other end of the connection.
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
    /// Response to [`Message::PreVote`]. The envelope carries the voter's current term, so that a candidate
    /// with a stale term can catch up.
    PreVoteResponse {
        /// The proposed term, copied from the request.
        term: Term,
        /// Whether the responding member would vote for the candidate.
        granted: bool,
    },
    /// Requests a vote in the sender's term (Raft's RequestVote). Sent when the sender's term, vote and log
    /// are durable.
    Vote {
        /// Identifies the current run of the candidate's process, so that it can ignore votes that it
        /// requested before a restart.
        boot: BootId,
        /// Last entry of the sender's log.
        last: EntryId,
        /// Whether the election is a leadership transfer. The receiver then votes even if it hears from the
        /// leader.
        is_transfer: bool,
    },
    /// Response to [`Message::Vote`]. A granted vote is sent only after it is durable.
    VoteResponse {
        /// The candidate's boot id, copied from the request.
        boot: BootId,
        /// Whether the responding member votes for the candidate.
        granted: bool,
    },
    /// Replicates entries to a follower (Raft's AppendEntries). Without entries, it is a heartbeat.
    Append {
        /// The entry just before `entries`. The follower rejects the message unless its log contains this
        /// entry.
        prev: EntryId,
        /// Consecutive entries.
        entries: Vec<Entry>,
        /// Commit index of the leader.
        committed: LogIndex,
        /// The last index that the follower has acknowledged. If its log is shorter than this, it has lost
        /// data.
        matched: LogIndex,
        /// The number of the leader's newest round of heartbeats. The follower echoes it, which confirms the
        /// leadership for the linearizable reads that wait for this round.
        round: u64,
        /// The leader's log time when it sent this message. A lease that the follower grants is measured from
        /// this time. If the follower becomes leader, it continues the clock from here.
        clock: Timestamp,
    },
    /// Response to [`Message::Append`]. Sent when the reported entries are durable.
    AppendResponse {
        /// Whether the follower accepted the entries.
        outcome: AppendOutcome,
        /// The number of the heartbeat round, copied from the leader's message.
        round: u64,
        /// The follower promises not to vote for another candidate before this time on the leader's clock. 0
        /// means that it grants no such lease.
        lease_until: Timestamp,
        /// How many more bytes of entries the follower is ready to receive.
        space: u64,
    },
    /// Forwards proposals from a follower to the leader, in order.
    Forward {
        /// Boot id of the sender.
        boot: BootId,
        /// The sequence number of the first proposal in `commands`.
        first: u64,
        /// The sender has applied its own proposals up to this sequence number.
        applied_sequence: u64,
        /// The proposed commands, which are numbered consecutively from `first`.
        commands: Vec<Command>,
        /// The log time after which no leader may append these commands. `None` means no limit. Serde skips
        /// the field because version 1 of the protocol lacks it; `replica::wire` encodes it after the
        /// message.
        #[serde(skip)]
        deadline: Option<Timestamp>,
    },
    /// Tells a follower that the leader did not accept all proposals of a [`Message::Forward`]. The leader
    /// may be busy, an earlier proposal may be missing, or the deadline may have passed.
    ForwardResponse {
        /// The follower's boot id, copied from the request.
        boot: BootId,
        /// The sequence number from which the follower should resend. `None` if the leader has accepted
        /// nothing from it in this term: the follower then resends all proposals that it has not applied.
        next: Option<u64>,
    },
    /// Requests the commit index that a linearizable read needs.
    ReadIndex {
        /// Boot id of the sender.
        boot: BootId,
        /// Identifies the request, so that the sender can match the response to it.
        number: u64,
    },
    /// Response to [`Message::ReadIndex`]. Sent when a quorum has confirmed the leader.
    ReadIndexResponse {
        /// The follower's boot id, copied from the request.
        boot: BootId,
        /// Number of the request.
        number: u64,
        /// Log index that the member must have applied before the read runs.
        index: LogIndex,
    },
    /// Offers a snapshot to a member whose log ends before the leader's begins.
    SnapshotOffer {
        /// Last entry that the snapshot covers.
        snapshot: EntryId,
    },
    /// Requests the next chunk of a snapshot.
    SnapshotRequest {
        /// Last entry that the snapshot covers.
        snapshot: EntryId,
        /// How many bytes of the snapshot the follower has stored so far.
        offset: u64,
    },
    /// One chunk of a snapshot (Raft's InstallSnapshot).
    SnapshotChunk {
        /// Last entry that the snapshot covers.
        snapshot: EntryId,
        /// The byte offset in the snapshot at which the chunk starts.
        offset: u64,
        /// Content of the chunk.
        #[serde(with = "crate::base::model::codec::bytes")]
        bytes: Arc<[u8]>,
        /// Whether this is the last chunk.
        is_last: bool,
    },
    /// Tells the receiver to campaign at once, for a leadership transfer.
    TimeoutNow {
        /// The last entry of the leader's log. The receiver does not campaign if its own log is behind this
        /// entry.
        last: EntryId,
    },
    /// Forwards a request that only the leader can execute.
    LeaderRequest {
        /// Identifies the request. The leader copies it into its response.
        token: u64,
        /// Request of a caller.
        request: Request,
    },
    /// Response to [`Message::LeaderRequest`].
    LeaderResponse {
        /// The token, copied from the request.
        token: u64,
        /// Result of the request.
        result: Result<LeaderResponse, LeaderError>,
    },
    /// Tells the receiver that it was removed by a committed membership change.
    Removed {
        /// Log index of the newest committed membership that the sender knows.
        committed: LogIndex,
    },
    /// Announces a new commit index to a follower that has already acknowledged the entries up to it.
    Committed {
        /// The last entry that is both committed and stored by the follower.
        upto: EntryId,
    },
}

impl Message {
    /// Whether this message may overtake entries that are queued for the same member. That is true only for a
    /// heartbeat whose `prev` the follower has already acknowledged. If another `Append` arrived early, the
    /// follower would conclude that it had missed entries.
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
    /// The follower's log matches the leader's log up to this index, and is durable that far.
    Matched(LogIndex),
    /// The follower rejected the message, because its log does not contain the preceding entry, `prev`.
    Missing {
        /// The index of the entry that the leader expected the follower's log to contain.
        prev: LogIndex,
        /// Tells the leader where to retry. This is the follower's last entry whose index and term are both
        /// no greater than those of the missing entry, and so the newest one that the two logs may share.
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
        /// The log index up to which the sender knows all memberships. The leader refuses the changes if it
        /// has a later membership. `None` skips this check.
        expected: Option<LogIndex>,
    },
    /// Transfers the leadership to the given member. With `None`, the leader chooses a reachable voter,
    /// preferring free log space first and the newest log second.
    Transfer(Option<MemberId>),
}

/// Result of a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum LeaderResponse {
    /// The leader has appended the change as `entry`. The change is complete once that entry is applied and
    /// the applied membership is not joint (no longer includes the old voters). It has failed if a different
    /// entry is applied at the same index.
    Change {
        /// Entry with the membership.
        entry: EntryId,
        /// The id of the new member, if the change adds one.
        added: Option<MemberId>,
    },
    /// The transfer has started. It has succeeded when another member leads.
    Transfer {
        /// The member that is to become leader.
        to: MemberId,
    },
}

/// Reason why the leader has not executed a request, such as a membership change.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum LeaderError {
    /// No leader is known, or the member that received the request does not lead. Nothing was done.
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
    /// The leader has changed or has not responded in time. It is unknown whether the request was executed.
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
