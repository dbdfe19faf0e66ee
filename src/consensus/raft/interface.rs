//! Inputs and outputs of the core: the contract with its owner.
//!
//! # Duties of the owner
//!
//! - It steps the core with one input at a time, and executes the outputs of each step in order. It may take
//!   several inputs before it executes anything, as long as the order stays.
//! - [`Output::Persist`]: log appends are written in order. [`Input::Persisted`] reports that one of them,
//!   and so all before it, are durable. The owner does not wait for that before it continues.
//! - [`Output::Send`]: with `after: None` the message leaves at once. With `after: Some(sequence)` it waits
//!   until that log append is durable, and is dropped if that never happens. Later messages may overtake it.
//!   Any message may be dropped, for example if too many wait for a slow connection.
//! - [`Output::Apply`] and [`Output::ApplyStored`]: the owner applies entries in order. It passes commands
//!   through [`AppliedProposals::admit`](crate::base::model::dedup::AppliedProposals::admit), and memberships to
//!   [`AppliedProposals::follow`](crate::base::model::dedup::AppliedProposals::follow). The result need not be durable.
//!   After a restart, entries are applied again, starting from the last snapshot.
//! - [`Input::Receive`]: the owner passes a message on if it is for this member and cluster, and comes from
//!   the member that it names. Messages of one connection stay in order. Those of an older connection, or of
//!   an older boot of the peer, are dropped once there is a newer one.
//! - [`Input::Tick`] comes at least one tick after the last. An owner that was delayed first passes on
//!   received messages, and then gives one tick. It does not catch up on missed ticks.
//! - `now` is log time: a clock that continues from the time of the last leader. While this member leads, `now`
//!   is monotonic and at least the time of the last entry. Whatever `now` is, no entry gets an earlier time
//!   than the one before it. An owner that corrects `now` also sets a [`DeadlineClock`] before each step.
//!
//! # Entries in memory and on disk
//!
//! The core knows the term and the position of every entry since the snapshot. It holds entries that are not
//! durable, not committed or not applied, and some that peers may still need. The others are only in the
//! owner's log. The owner applies them from there ([`Output::ApplyStored`]) and reads them for peers
//! ([`Output::Load`]).

use std::collections::BTreeMap;
use std::sync::Arc;

use super::COUNTER_MAX;
use super::bootstrap::InitialMemberReply;
use super::message::{Envelope, LeaderError, LeaderResponse, Request};
use super::terms::Terms;
use crate::base::model::entry::{Entry, EntryId, HardState, LogAppend, Membership, Payload};
use crate::base::model::ids::{LogIndex, MemberId, Term, Timestamp};

/// Input of the core.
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
    /// Append these commands of callers, in this order.
    ///
    /// Each gets the next number of this boot (see [`ProposalId`](crate::base::model::entry::ProposalId)) and is applied
    /// once, even if the leader changes. The owner answers the caller when it applies an entry with that
    /// number. If the leader is the only member, proposals get no numbers, and their entries are applied in
    /// the order of the proposals.
    ///
    /// Either all are accepted, or all come back in [`Output::Refuse`] in the same step. They come back while
    /// no leader is known.
    Propose(Vec<Proposal>),
    /// Start a linearizable read of a caller: it sees every write that was answered before.
    Read {
        /// Repeated by [`Output::ReadReady`] or [`Output::ReadRefused`].
        token: u64,
    },
    /// Execute a request of a caller that only the leader can execute.
    Ask {
        /// Repeated by [`Output::Answer`].
        token: u64,
        /// Request for the leader.
        request: Request,
    },
    /// The log append with this number, and all before it, are durable on this member.
    Persisted(u64),
    /// The disk has failed, so pending log appends may be lost. This member stops leading and voting.
    PersistFailed,
    /// One round of replies of the other initial members: see
    /// [`Raft::bootstrap_peers`](super::Raft::bootstrap_peers). All of them were asked together.
    BootstrapReplies(BTreeMap<MemberId, InitialMemberReply>),
    /// The log shows a later boot of this member, so its data is an old copy.
    LaterBootFound,
    /// Stop, because the owner has found that the data of this member conflicts with that of a peer.
    Retire,
    /// Answer to [`Output::Load`].
    Loaded {
        /// Member that needs the entries.
        member: MemberId,
        /// Consecutive entries, at least one. Empty if the log cannot be read.
        entries: Vec<Entry>,
    },
    /// The owner has no more inputs now. The core now sends the commit index, which it delays so that
    /// it can go with new entries. An early `Flush` costs messages, and without any, heartbeats bring the
    /// index.
    Flush,
    /// Bytes of entries that were passed to the owner and are not applied. Not needed from an owner that
    /// applies them at once.
    Backlog(u64),
    /// Space in the log of a member, this one or another.
    Space {
        /// The member.
        member: MemberId,
        /// The space in its log.
        space: LogSpace,
    },
    /// This member has written a snapshot. It covers the entries up to this one, and is durable.
    SnapshotWritten(EntryId),
    /// The owner has dropped the entries up to this position from its log: see
    /// [`Raft::releasable`](super::Raft::releasable).
    Released(LogIndex),
    /// The owner cannot read the part that [`Output::SendChunk`] asks for. The core offers the member a newer
    /// snapshot at once, or the same one later, when the owner has written it again.
    ChunkFailed {
        /// Member that has requested the part.
        member: MemberId,
    },
    /// The part of [`Output::StoreChunk`] is written. An owner that keeps parts over a restart may also send
    /// this unasked. `replica` does not keep them.
    ChunkStored {
        /// Snapshot that is being received.
        snapshot: EntryId,
        /// Number of bytes that are stored. 0 starts the transfer again.
        offset: u64,
    },
    /// A received snapshot is complete, valid and durable. The core installs it in this step or not at all.
    SnapshotStored {
        /// Last entry that the snapshot covers.
        snapshot: EntryId,
        /// Membership at that entry.
        membership: Membership,
        /// Log time of that entry.
        time: Timestamp,
        /// Number of the last proposal of this member's current boot that the snapshot contains.
        applied_sequence: u64,
    },
}

/// Space in the log of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LogSpace {
    /// For deletes at most. The member leads only if no other voter can.
    Full,
    /// For data as soon as the disk has freed space, such as by a snapshot.
    Soon,
    /// For data.
    #[default]
    Enough,
}

/// Command of a caller.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Proposal {
    /// Encoded command of the tree.
    pub command: Arc<[u8]>,
    /// Time after which no leader appends the command, by the [`DeadlineClock`]. The caller has given up by then,
    /// and others may have written newer values. `None` means no limit.
    pub deadline: Option<Timestamp>,
}

impl From<Arc<[u8]>> for Proposal {
    fn from(command: Arc<[u8]>) -> Self {
        Self { command, deadline: None }
    }
}

/// Reading of the clock that measures the deadlines of proposals. Log time does not suit, because a follower
/// corrects it with each message of its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct DeadlineClock {
    /// Time of the step. It never goes back.
    pub now: Timestamp,
    /// Term of the leader from which the log time of the step comes.
    pub log_time_term: Option<Term>,
}

/// Output of the core. The owner executes outputs in order.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Output {
    /// Append this to the log and make it durable. The numbers of appends have no gaps.
    Persist {
        /// Number of the append, for [`Input::Persisted`].
        sequence: u64,
        /// Data to append.
        write: LogAppend,
    },
    /// Send a message.
    Send {
        /// Message with its receiver.
        envelope: Envelope,
        /// Log append that must be durable first. An earlier output has requested it.
        after: Option<u64>,
    },
    /// Apply these entries in order. They are committed, and durable here. Each entry comes once.
    Apply(Vec<Entry>),
    /// Apply the entries at these positions from the owner's log.
    ApplyStored {
        /// First position.
        first: LogIndex,
        /// Last position.
        last: LogIndex,
    },
    /// These proposals are refused. They are not in the log and never will be.
    Refuse {
        /// All commands of one [`Input::Propose`].
        commands: Vec<Arc<[u8]>>,
        /// Reason.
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
        /// Reason.
        reason: ProposalError,
    },
    /// Result of [`Input::Ask`].
    Answer {
        /// Token of [`Input::Ask`].
        token: u64,
        /// Answer of the leader, or an error.
        result: Result<LeaderResponse, LeaderError>,
    },
    /// Read entries from the log for a member that is behind, and return them in [`Input::Loaded`]. There is
    /// one such request for each member at a time.
    Load {
        /// Member that needs the entries.
        member: MemberId,
        /// First position.
        first: LogIndex,
        /// Last position.
        last: LogIndex,
        /// Approximate size to read. At least one entry is needed.
        bytes: u64,
    },
    /// Send the member a part of a snapshot in a [`Message::SnapshotChunk`](super::Message::SnapshotChunk).
    /// The owner may delay it, so that snapshots do not slow down other messages.
    SendChunk {
        /// Member that has requested the part.
        member: MemberId,
        /// Term for the envelope.
        term: Term,
        /// Last entry that the snapshot covers.
        snapshot: EntryId,
        /// First byte of the part.
        offset: u64,
        /// Maximum size of the part.
        bytes: u64,
    },
    /// Write a part of a snapshot that is being received. A part at offset 0 starts a new file, and replaces
    /// an unfinished snapshot.
    ///
    /// The owner answers with [`Input::ChunkStored`], and after the last part with [`Input::SnapshotStored`].
    /// If the snapshot is damaged or has no space, it answers `ChunkStored` with offset 0. The transfer then
    /// starts again at the leader's next offer.
    StoreChunk {
        /// Last entry that the snapshot covers.
        snapshot: EntryId,
        /// First byte of the part.
        offset: u64,
        /// Content of the part.
        bytes: Arc<[u8]>,
        /// Whether this is the last part.
        is_last: bool,
    },
    /// Replace the tree by that of the received snapshot, and tell watchers. After a restart the snapshot
    /// counts if the log has its mark, which the next [`Output::Persist`] writes.
    Install {
        /// Last entry that the snapshot covers.
        snapshot: EntryId,
    },
    /// This member takes no part any more. The outcome of its accepted proposals is unknown.
    Stopped(StopReason),
    /// A peer has sent an impossible message, which was dropped. The owner should close the connection.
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
    /// Too many are waiting. Try again.
    Busy,
    /// No leader is known. Try again.
    NoLeader,
    /// This member takes no part any more: its disk has failed, it was removed, or it must rejoin.
    Stopped,
    /// No leader has accepted the proposal before its deadline, and none will.
    Late,
}

/// Reason why a member takes no part any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum StopReason {
    /// The member was removed. Its id is never reused.
    Removed,
    /// The member lacks entries that it has acknowledged, because its disk lost them or has an old copy. It
    /// can only join as a new member.
    LostData,
    /// The member has an empty disk, and another initial member knows it from before or knows of a membership
    /// change. It can only join as a new member.
    MustRejoin,
    /// The owner has asked for the stop with [`Input::Retire`].
    Retired,
}

/// Role of a member in its term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// Follows a leader, or waits for one.
    Follower,
    /// Asks for pre-votes.
    PreCandidate,
    /// Asks for votes. Its own vote counts once it is durable.
    Candidate,
    /// Appends entries and replicates them.
    Leader,
}

/// State that a member has recovered from its snapshot and its log.
///
/// Create it with [`InitialState::found`], [`InitialState::bootstrap`], [`InitialState::join`] or
/// [`InitialState::from_snapshot`]. Then [`InitialState::push`] each later entry of the log, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct InitialState {
    /// Term, vote, boot id and minimum log position.
    pub hard_state: HardState,
    /// Whether an empty disk may be a lost one, so that the member needs a bootstrap check.
    pub(super) needs_check: bool,
    /// Last entry that the tree has applied.
    pub applied: EntryId,
    /// Known commit index. The log may be committed further.
    pub committed: LogIndex,
    /// Entry before the first one of the log: the last one that the snapshot covers.
    pub(super) before: EntryId,
    /// Terms of the entries in the log.
    pub(super) terms: Terms,
    /// Memberships by log position.
    pub(super) memberships: BTreeMap<LogIndex, Membership>,
    /// Last entry.
    pub(super) last: EntryId,
}

impl InitialState {
    /// Creates the state of a member that forms a new cluster, alone or with others that are given the same
    /// membership.
    #[must_use]
    pub fn found(membership: Membership) -> Self {
        Self { memberships: [(LogIndex::default(), membership)].into(), ..Self::default() }
    }

    /// Creates the state of an initial member that may have lost its disk. It starts with a bootstrap check.
    #[must_use]
    pub fn bootstrap(membership: Membership) -> Self {
        Self { needs_check: true, ..Self::found(membership) }
    }

    /// Whether `member` must check with the other initial members before it takes part.
    pub(super) fn needs_bootstrap_check(&self, member: MemberId) -> bool {
        let has_nothing = self.hard_state.term == Term::default() && self.last == EntryId::default();
        let membership = self.membership();
        self.needs_check && has_nothing && membership.is_voter(member) && !membership.is_alone(member)
    }

    /// Creates the state of a member that joins a cluster. It learns everything from the leader.
    #[must_use]
    pub fn join() -> Self {
        Self::found(Membership::default())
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

    /// Creates the state of `member` as the only member of a cluster, without a log. For data that is only
    /// read.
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

    /// Returns what is wrong with the state, if no correct member can have it.
    #[must_use]
    pub fn contradiction(&self) -> Option<&'static str> {
        let (EntryId { term, index }, own) = (self.last, self.hard_state.term);
        if index.get() > COUNTER_MAX || term.max(own).get() > COUNTER_MAX {
            Some("the log has an impossibly high position or term")
        } else if term > own {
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
        self.memberships.last_key_value().map(|(_, membership)| membership.clone()).unwrap_or_default()
    }
}
