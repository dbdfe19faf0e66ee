//! The inputs and outputs of the Raft state machine (the *core*). They form the contract with its *owner*,
//! the code that drives the core and does all I/O for it.
//!
//! # Duties of the owner
//!
//! - The owner passes one input at a time, and executes the outputs in order. It may pass several inputs
//!   before it executes their outputs, as long as it preserves the order.
//! - [`Output::Persist`]: the owner writes log appends in order, and continues without waiting for the fsync.
//!   It later reports with [`Input::Persisted`] that an append, and thus every earlier one, is durable.
//! - [`Output::Send`]: with `after: None` the message leaves at once. With `after: Some(sequence)` it waits
//!   until that log append is durable, and is dropped if that never happens. Later messages may overtake it.
//!   Any message may be dropped, for example if too many wait for a slow connection.
//!   A leader forwards its own proposals to itself, so that the owner can check them for space like all others. The
//!   owner passes such a message back as [`Input::Receive`], after it has executed the other outputs.
//! - [`Output::Apply`] and [`Output::ApplyStored`]: the owner applies entries in order. It passes commands
//!   through [`AppliedProposals::admit`](crate::base::model::dedup::AppliedProposals::admit), and memberships to
//!   [`AppliedProposals::set_membership`](crate::base::model::dedup::AppliedProposals::set_membership). The
//!   result need not be durable. After a restart, entries are applied again, starting from the last snapshot.
//! - [`Input::Receive`]: the owner delivers a message only if it is addressed to this member and cluster, and
//!   really comes from the sender that it names. Messages on one connection stay in order. Once a peer has
//!   reconnected or restarted, messages from its earlier connection are dropped.
//! - [`Input::Tick`]: two ticks are at least one tick interval apart. After a delay, the owner first delivers
//!   the messages that have arrived, and then a single tick. It does not catch up on missed ticks.
//! - `now` is log time: a clock that continues from the time of the last leader. While this member leads,
//!   `now` must be monotonic, and not earlier than the time of the last entry. Whatever `now` is, no entry
//!   gets an earlier time than its predecessor. An owner that adjusts `now` to follow the leader must also
//!   set a [`DeadlineClock`] before each step.
//!
//! # Entries in memory and on disk
//!
//! The core knows the term and the index of every entry since the snapshot. It keeps a new entry in memory
//! until the entry is durable, committed and applied, and caches some older ones for peers that lag. All
//! other entries exist only on disk. The core asks the owner to apply them from there
//! ([`Output::ApplyStored`]), or to read them for a peer ([`Output::Load`]).

use std::sync::Arc;

use super::COUNTER_MAX;
use super::bootstrap::BootstrapResponse;
use super::message::{Envelope, LeaderError, LeaderResponse, Request};
use super::terms::Terms;
use crate::base::collections::SmallMap;
use crate::base::model::entry::{Entry, EntryId, HardState, LogAppend, Membership, Payload};
use crate::base::model::ids::{LogIndex, MemberId, Term, Timestamp};

/// An event or a request that the Raft state machine handles in one step.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Input {
    /// One tick has passed.
    Tick,
    /// Start an election now, without a pre-vote.
    Campaign,
    /// A message of a peer has arrived.
    Receive(Envelope),
    /// A connection to this peer is open.
    Connected(MemberId),
    /// The connection to this peer was closed or reset. Messages in flight on it may be lost.
    Disconnected(MemberId),
    /// Append these commands of local callers to the replicated log, in this order.
    ///
    /// Each proposal gets the next sequence number (see
    /// [`ProposalId`](crate::base::model::entry::ProposalId)) and is applied only once, even if the leader
    /// changes. The owner responds to the caller when it applies the entry with that number. In a cluster of
    /// one member, proposals are not numbered, and their entries are simply applied in the order in which
    /// they were proposed.
    ///
    /// Either all proposals are accepted, or the same step returns all of them in [`Output::Refuse`], for
    /// example because no leader is known.
    Propose(Vec<Proposal>),
    /// Start a linearizable read, which sees every write that was acknowledged before the read began.
    Read {
        /// Identifies the read in the resulting [`Output::ReadReady`] or [`Output::ReadRefused`].
        token: u64,
    },
    /// Have the leader execute a membership change or a leadership transfer. A follower forwards the request.
    LeaderRequest {
        /// Identifies the request in the resulting [`Output::LeaderResponse`].
        token: u64,
        /// Request for the leader.
        request: Request,
    },
    /// The log append with this number, and all before it, are durable on this member.
    Persisted(u64),
    /// The disk has failed, so pending log appends may be lost. This member stops leading and voting.
    PersistFailed,
    /// This member started with an empty disk, and has polled the other initial members for their log
    /// positions (see [`Raft::bootstrap_peers`](super::Raft::bootstrap_peers)). These are the responses of
    /// one round, in which all of them were polled together.
    BootstrapResponses(SmallMap<MemberId, BootstrapResponse>),
    /// The replicated log records a later start of this member than its own disk does. The disk must be an
    /// old copy, so the member stops.
    LaterBootFound,
    /// Stop taking part, because this member's data was found to conflict with the data of a peer.
    Retire,
    /// The entries that [`Output::Load`] asked for have been read from disk.
    Loaded {
        /// Member that needs the entries.
        member: MemberId,
        /// One or more consecutive entries, or none if the log could not be read.
        entries: Vec<Entry>,
    },
    /// No further inputs are waiting. A leader holds back a new commit index in the hope of sending it along
    /// with the next entries, and this input tells it to send the index now. Flushing early only costs extra
    /// messages. Without any flush, followers learn the index from the next heartbeat.
    Flush,
    /// Reports whether this follower's log lacks the space for an entry that the leader has sent. While it
    /// does, the follower advertises no space, so that the leader does not resend the entry after each response.
    AppendBlocked(bool),
    /// Reports how much space is left for the log of this member or of a peer.
    Space {
        /// The member that the report is about.
        member: MemberId,
        /// How much space is left for that member's log.
        space: LogSpace,
    },
    /// Passes on a peer's report of whether its disk is stalled or, if it leads, it cannot commit new data.
    Stalled {
        /// The peer that the report is about.
        member: MemberId,
        /// Whether the peer reports such a stall.
        is_stalled: bool,
    },
    /// This member has durably written a snapshot that covers the log up to and including the given entry.
    SnapshotWritten(EntryId),
    /// The entries up to this index have been deleted from the log on disk: see
    /// [`Raft::releasable`](super::Raft::releasable).
    Released(LogIndex),
    /// The snapshot chunk that [`Output::SendChunk`] asked for could not be read. If a newer snapshot exists,
    /// the leader offers it at once. Otherwise it offers the same snapshot again later, which leaves time to
    /// rewrite the file.
    ChunkFailed {
        /// Member that has requested the chunk.
        member: MemberId,
    },
    /// The chunk from [`Output::StoreChunk`] has been written. An owner that keeps a partial snapshot across
    /// a restart may also send this input on its own, to resume the transfer. `replica` does not do that.
    ChunkStored {
        /// Snapshot that is being received.
        snapshot: EntryId,
        /// How many bytes of the snapshot are stored so far. 0 restarts the transfer.
        offset: u64,
    },
    /// A received snapshot is complete, valid and durable. The core installs it in this step or not at all.
    SnapshotStored {
        /// Last entry that the snapshot covers.
        snapshot: EntryId,
        /// The membership as of the snapshot's last entry.
        membership: Membership,
        /// The timestamp of the snapshot's last entry.
        time: Timestamp,
        /// The sequence number of the last proposal that this member made since its start and that the
        /// snapshot already includes.
        applied_sequence: u64,
    },
}

/// How much space a member has left for its log on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LogSpace {
    /// The log accepts deletes at most. Such a member leads only if no other voter can.
    Full,
    /// The log will accept new data once space has been freed, for example by a snapshot.
    Soon,
    /// The log has space for new data.
    #[default]
    Enough,
}

/// A write that a local caller wants to add to the replicated log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Proposal {
    /// The encoded command. Raft does not look inside it.
    pub command: Arc<[u8]>,
    /// No leader appends the command after this time, measured by the [`DeadlineClock`]. By then the caller
    /// has given up, and a late write could overwrite newer values. `None` means no limit.
    pub deadline: Option<Timestamp>,
}

impl From<Arc<[u8]>> for Proposal {
    fn from(command: Arc<[u8]>) -> Self {
        Self { command, deadline: None }
    }
}

/// A reading of the monotonic local clock that measures the deadlines of proposals. Log time is unsuitable
/// for that, because a follower adjusts it whenever it hears from its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct DeadlineClock {
    /// The current time on this clock. It never goes back.
    pub now: Timestamp,
    /// The term of the leader with which this member's log time is currently synchronized, if any.
    pub log_time_term: Option<Term>,
}

/// An action that the Raft state machine asks for. Outputs must be executed in order.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Output {
    /// Append `write` to the log on disk and fsync it. Appends are numbered consecutively.
    Persist {
        /// The sequence number to report in [`Input::Persisted`] once the append is durable.
        sequence: u64,
        /// Data to append.
        write: LogAppend,
    },
    /// Send a message.
    Send {
        /// Message with its receiver.
        envelope: Envelope,
        /// If set, hold the message back until the earlier [`Output::Persist`] with this sequence number is
        /// durable.
        after: Option<u64>,
    },
    /// Apply these entries in order. They are committed, and durable on this member. No entry is handed out
    /// twice.
    Apply(Vec<Entry>),
    /// Read this range of committed entries from disk and apply them, because they are not held in memory.
    ApplyStored {
        /// The index of the first entry to apply.
        first: LogIndex,
        /// The index of the last entry to apply.
        last: LogIndex,
    },
    /// These proposals are refused. They are not in the log and never will be.
    Refuse {
        /// All commands of one [`Input::Propose`].
        commands: Vec<Arc<[u8]>>,
        /// Why the proposals were refused.
        reason: ProposalError,
    },
    /// The read can run when the entries of all earlier outputs are applied.
    ReadReady {
        /// Token of [`Input::Read`].
        token: u64,
    },
    /// The read is refused.
    ReadRefused {
        /// Token of [`Input::Read`].
        token: u64,
        /// Why the read was refused.
        reason: ProposalError,
    },
    /// Result of [`Input::LeaderRequest`].
    LeaderResponse {
        /// Token of [`Input::LeaderRequest`].
        token: u64,
        /// Response of the leader, or an error.
        result: Result<LeaderResponse, LeaderError>,
    },
    /// Read entries from disk for a member that is behind, and return them in [`Input::Loaded`]. At most one
    /// such request per member is outstanding.
    Load {
        /// Member that needs the entries.
        member: MemberId,
        /// The index of the first entry to read.
        first: LogIndex,
        /// The index of the last entry that may be read.
        last: LogIndex,
        /// Stop after about this many bytes, but read at least one entry.
        bytes: u64,
    },
    /// Send the member a chunk of a snapshot in a [`Message::SnapshotChunk`](super::Message::SnapshotChunk).
    /// The owner may delay it, so that snapshots do not slow down other messages.
    SendChunk {
        /// Member that has requested the chunk.
        member: MemberId,
        /// The term in which to send the message.
        term: Term,
        /// Last entry that the snapshot covers.
        snapshot: EntryId,
        /// The byte offset in the snapshot at which the chunk starts.
        offset: u64,
        /// Maximum size of the chunk.
        bytes: u64,
    },
    /// Write a chunk of a snapshot that is being received. A chunk at offset 0 starts a new file, and
    /// replaces an unfinished snapshot.
    ///
    /// The owner responds with [`Input::ChunkStored`], and after the last chunk with
    /// [`Input::SnapshotStored`]. If the snapshot is corrupt or does not fit on the disk, it responds with
    /// `ChunkStored` with offset 0. The transfer then restarts when the leader next offers the snapshot.
    StoreChunk {
        /// Last entry that the snapshot covers.
        snapshot: EntryId,
        /// The byte offset in the snapshot at which the chunk starts.
        offset: u64,
        /// Content of the chunk.
        bytes: Arc<[u8]>,
        /// Whether this is the last chunk.
        is_last: bool,
    },
    /// Replace the key-value tree with the content of the received snapshot, and notify watchers. The next
    /// [`Output::Persist`] records the snapshot in the log. A restart uses the snapshot only if it finds that
    /// record.
    Install {
        /// Last entry that the snapshot covers.
        snapshot: EntryId,
    },
    /// This member has stopped taking part. Proposals that it had accepted may or may not be applied by the
    /// cluster.
    Stopped(StopCause),
    /// A peer has sent a message that violates the protocol. The message was dropped, and the connection
    /// should be closed.
    Fault {
        /// Sender of the message.
        member: MemberId,
        /// Description of the fault.
        what: &'static str,
    },
}

/// Reason to refuse a proposal or a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ProposalError {
    /// Too many proposals or reads are already waiting. Try again.
    Busy,
    /// No leader is known. Try again.
    NoLeader,
    /// This member has stopped taking part, for example because its disk has failed, it was removed, or it
    /// must rejoin.
    Stopped,
    /// No leader has accepted the proposal before its deadline, and none will.
    Late,
}

/// Why the Raft state machine has stopped taking part in its cluster. This type is internal: users get a more
/// detailed reason, which the module `lineage` defines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum StopCause {
    /// The member was removed. Its id is never reused.
    Removed,
    /// The member lacks entries that it had acknowledged, because its disk lost them or was replaced by an
    /// old copy. It can only come back as a new member.
    LostData,
    /// The member started with an empty disk, but a peer has seen it take part before, or knows that the
    /// membership has changed since the cluster was formed. It can only join as a new member.
    MustRejoin,
    /// The owner has asked for the stop with [`Input::Retire`].
    Retired,
}

/// Role of a member in its term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// Follows a leader, or waits for one.
    Follower,
    /// Requests pre-votes.
    PreCandidate,
    /// Requests votes. Its own vote counts once it is durable.
    Candidate,
    /// Appends entries and replicates them.
    Leader,
}

/// State that a member has recovered from its snapshot and its log.
///
/// Create it with [`InitialState::new_cluster`], [`InitialState::bootstrap`], [`InitialState::join`] or
/// [`InitialState::from_snapshot`]. Then [`InitialState::push`] each later entry of the log, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct InitialState {
    /// Term, vote, boot id and minimum log position.
    pub hard_state: HardState,
    /// True if an empty disk could mean that the member has lost its data. It must then consult its peers
    /// before it takes part (see `bootstrap`).
    pub(super) needs_check: bool,
    /// Last entry that the tree has applied.
    pub applied: EntryId,
    /// Known commit index. The log may be committed further.
    pub committed: LogIndex,
    /// Entry before the first one of the log: the last one that the snapshot covers.
    pub(super) before: EntryId,
    /// Terms of the entries in the log.
    pub(super) terms: Terms,
    /// Memberships by log index.
    pub(super) memberships: SmallMap<LogIndex, Membership>,
    /// Last entry.
    pub(super) last: EntryId,
}

impl InitialState {
    /// Creates the state of a member that forms a new cluster, alone or with others that are given the same
    /// membership.
    #[must_use]
    pub fn new_cluster(membership: Membership) -> Self {
        Self { memberships: [(LogIndex::default(), membership)].into(), ..Self::default() }
    }

    /// Creates the state of an initial member that may have lost its disk. It starts with a bootstrap check.
    #[must_use]
    pub fn bootstrap(membership: Membership) -> Self {
        Self { needs_check: true, ..Self::new_cluster(membership) }
    }

    /// Whether `member` is a voter with an empty disk that must consult the other initial members before it
    /// takes part, because it may have lost its data.
    pub(super) fn needs_bootstrap_check(&self, member: MemberId) -> bool {
        let is_empty = self.hard_state.term == Term::default() && self.last == EntryId::default();
        let membership = self.membership();
        self.needs_check && is_empty && membership.is_voter(member) && !membership.is_alone(member)
    }

    /// Creates the state of a member that joins a cluster. It learns everything from the leader.
    #[must_use]
    pub fn join() -> Self {
        Self::new_cluster(Membership::default())
    }

    /// Creates the state of a member from its snapshot.
    #[must_use]
    pub fn from_snapshot(snapshot: EntryId, time: Timestamp, membership: Membership) -> Self {
        Self {
            applied: snapshot,
            committed: snapshot.index,
            before: snapshot,
            memberships: [(snapshot.index, membership)].into(),
            terms: Terms::after(time),
            last: snapshot,
            ..Self::default()
        }
    }

    /// Derives a state in which `member` is the only member, and the log is empty after the last applied
    /// entry. This is used to open data read-only.
    #[must_use]
    pub fn alone(&self, member: MemberId) -> Self {
        let hard_state = HardState { term: self.applied.term, ..HardState::default() };
        Self { hard_state, ..Self::from_snapshot(self.applied, self.time(), Membership::alone(member)) }
    }

    /// Adds the next entry of the log.
    ///
    /// # Panics
    ///
    /// If the entry does not follow the last one.
    pub fn push(&mut self, entry: &Entry) {
        assert!(entry.id.index == self.last.index.next(), "the log has a gap");
        assert!(entry.id.term >= self.last.term, "terms never decrease along a log");
        self.terms.push(entry.id, entry.time);
        if let Payload::Membership(membership) = &entry.payload {
            self.memberships.insert(entry.id.index, (**membership).clone());
        }
        self.last = entry.id;
    }

    /// Returns the last entry of the log or the snapshot.
    #[must_use]
    pub fn last(&self) -> EntryId {
        self.last
    }

    /// Checks that the recovered state is consistent. Returns a description of the problem, or `None` if
    /// there is none.
    #[must_use]
    pub fn inconsistency(&self) -> Option<&'static str> {
        let EntryId { term, index } = self.last;
        let current_term = self.hard_state.term;
        if index.get() > COUNTER_MAX || term.max(current_term).get() > COUNTER_MAX {
            Some("the log has an impossibly high position or term")
        } else if term > current_term {
            Some("the log has entries of a later term than the hard state")
        } else {
            None
        }
    }

    /// Returns the log time of the last entry.
    #[must_use]
    pub fn time(&self) -> Timestamp {
        self.terms.time()
    }

    /// Returns the newest membership, committed or not.
    #[must_use]
    pub fn membership(&self) -> Membership {
        self.memberships.values().next_back().cloned().unwrap_or_default()
    }
}
