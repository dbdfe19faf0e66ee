//! Replica: the Raft core, the log, the tree and the watchers of one member, without threads, clock or
//! sockets.
//!
//! ```text
//!     ClockReading, Input ──► Replica::step ──► Output, Output, …      executed by the owner, in order
//!
//!   Propose, Read, Ask ─┐      ┌─► wal: append ……… sync ─► Persisted ─┐      ┌─► Send   after its sync
//!   Receive, Tick ──────┴► raft┤                                      ├► raft┤
//!   Done, Synced ──────────────┴─► tree: apply ─► hub: publish ───────┘      └─► Answer, Applied
//! ```
//! The owner has the threads, the clock and the sockets, and makes no decisions. It passes inputs as they
//! arrive, executes the outputs, and calls [`Replica::flush`] when no more inputs wait. One sync then makes
//! all new log appends durable. Slow work runs elsewhere: a [`SyncJob`] on the sync thread, a
//! [`BackgroundJob`] on another. Their results come back as inputs.
//!
//! The replica writes to its disk itself, in the order that the core requests. A log append only writes to
//! memory. Only jobs wait for the disk.
//!
//! A store without a cluster is a replica, too. Its owner runs the syncs on the thread that writes. Three
//! things are special for it ([`ReplicaConfig::is_standalone`]):
//!
//! - A step may wait for a new log segment, because no heartbeat can be late.
//! - The owner passes results on during the step ([`Outputs::observer`]), and lends the commands that it still
//!   has in memory, so that they are not decoded again.
//! - There are no ticks. The space in the log is measured again after each refusal, until there is space.
//!
//! # Where to find it
//!
//! | question | open |
//! | --- | --- |
//! | What follows from an input? | `step` |
//! | How is a replica opened: new cluster, bootstrap, join, or recovery from its disk? | `open` |
//! | How do committed commands run, and when do watchers learn of them? | `apply`, `state_machine` |
//! | Which writes are refused or delayed when the log or the disk is full? | `admission` |
//! | How long may the log become, and which members have space? | `log_space`, `space_watch` |
//! | When is a snapshot taken, sent, received and installed? | `snapshots`, `snapshot_content` |
//! | How does a removed member go on as a new one? | `rejoin` |
//! | What do members compare to find a fork? | `log_marks` |
//! | Where does log time come from? | `clock` |
//! | What is encoded between members? | `wire` |
//!
//! # Invariants
//!
//! - Log appends are written in the order of their numbers. After a failure nothing is written.
//! - A message that waits for a log append leaves after the sync that covers it, or never.
//! - Each proposal, read and request is answered exactly once, unless the replica is dropped before.
//! - No code here reads a clock, sleeps, starts a thread, or depends on the order of a hash map.

mod admission;
mod apply;
mod background;
mod clock;
mod log_marks;
mod log_space;
#[cfg(feature = "connect")]
mod mirrored;
mod open;
mod pending_syncs;
mod rejoin;
pub(crate) mod snapshot_content;
mod snapshots;
mod space_watch;
mod state_machine;
mod step;
pub(crate) mod tree_lock;
mod waiting_callers;
pub mod wire;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub use super::revisions::{
    BATCH_BYTES_MAX, Cursor, HistoryError, KeyEvent, RevisionEvents, RevisionLog, Revisions,
};
pub use apply::ApplyObserver;
pub use background::{BackgroundJob, JobResult, SyncJob};
pub use clock::ClockReading;
pub use log_space::LOG_SIZES_MAX;
pub use open::{OpenError, StartMode, UnopenedReplica};
pub(crate) use open::{Recovered, recover};
pub use state_machine::StateMachine;

use crate::base::model::dedup::AppliedProposals;
use crate::base::model::entry::{Entry, EntryId, LogAppend};
use crate::base::model::event::Change;
use crate::base::model::ids::{BootId, MemberId, Timestamp};
use crate::consensus::raft::{
    self, Envelope, LeaderError, LeaderResponse, ProposalError, Raft, Request, StopReason,
};
use crate::consensus::wal::{Disk, Identity, SnapshotHeader, SnapshotKind, Wal, WalConfig, WalError};
use crate::state::tree::{EditLimits, TreeError, v3};
use crate::state::watch::HistoryLimits;
use snapshot_content::SnapshotContent;
use wire::SpaceReport;

/// Settings of a replica.
#[derive(Clone, Debug)]
pub struct ReplicaConfig {
    /// Timeouts and limits of the Raft core.
    pub raft: raft::RaftConfig,
    /// Segments of the log.
    pub wal: WalConfig,
    /// Limits of the history for watchers.
    pub history: HistoryLimits,
    /// Limits of the edit log.
    pub edits: EditLimits,
    /// Author of the edits of a store without a cluster, whose membership has no name.
    pub name: Option<String>,
    /// Size of the full log segments at which a snapshot is taken. Default: 64 MiB.
    pub log_bytes: u64,
    /// Whether the log may in addition grow by the size of the tree. A snapshot then never takes more space
    /// than the log that it replaces. Default: no.
    pub log_grows: bool,
    /// Number of applied entries after which a snapshot is taken. Default: 1,000,000.
    pub log_entries: u64,
    /// Lower bound for the boot id of a member without a log. Peers ignore all boots but the newest that they
    /// know. So this must be greater than any boot id on a disk that was lost. Default: 0.
    pub boot_id_base: BootId,
    /// Whether this is a store without a cluster, which gets no peers while it is open. Default: no.
    pub is_standalone: bool,
    /// Whether log appends count as durable before they are synced. They survive a crash of the process only.
    /// For a store without a cluster. Default: no.
    pub defers_syncs: bool,
}

impl Default for ReplicaConfig {
    fn default() -> Self {
        Self {
            raft: raft::RaftConfig::default(),
            wal: WalConfig::default(),
            history: HistoryLimits::default(),
            edits: EditLimits::default(),
            name: None,
            log_bytes: 64 << 20,
            log_grows: false,
            log_entries: 1_000_000,
            boot_id_base: BootId::new(0),
            is_standalone: false,
            defers_syncs: false,
        }
    }
}

/// Input of a replica.
#[derive(Debug)]
pub enum Input {
    /// One tick has passed.
    Tick,
    /// Start an election now.
    Campaign,
    /// A message of a peer has arrived.
    Receive(Envelope),
    /// A connection to this peer is open.
    Connected(MemberId),
    /// The connection to this peer was closed or reset.
    Disconnected(MemberId),
    /// Run this command of a caller, without a time limit.
    Propose {
        /// Repeated by the answer.
        token: u64,
        /// Encoded command of the tree.
        command: Arc<[u8]>,
    },
    /// Run these commands of callers in order, each within its timeout. They are written and sent together.
    ProposeAll(Vec<Proposal>),
    /// Start a linearizable read.
    Read {
        /// Repeated by the answer.
        token: u64,
    },
    /// Execute a request that only the leader can execute.
    Ask {
        /// Repeated by the answer.
        token: u64,
        /// Request for the leader.
        request: Request,
    },
    /// Another member reports about the space in its log. Needed for [new reports](Replica::is_new_report)
    /// only.
    Space {
        /// The member.
        member: MemberId,
        /// Its report.
        report: SpaceReport,
    },
    /// One round of replies of the other initial members: see
    /// [`Raft::bootstrap_peers`](raft::Raft::bootstrap_peers). All of them were asked together.
    BootstrapReplies(BTreeMap<MemberId, raft::InitialMemberReply>),
    /// Stop, because the data of this member conflicts with that of a peer.
    Retire,
    /// A [`SyncJob`] has ended.
    Synced(Result<u64, WalError>),
    /// A [`BackgroundJob`] has ended.
    Done(JobResult),
}

/// Command of a caller that waits for the result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// Repeated by the answer.
    pub token: u64,
    /// Encoded command of the tree.
    pub command: Arc<[u8]>,
    /// Time within which a leader has to append the command. No leader appends it later, so it never
    /// overwrites newer values. After an answer [`Unknown`](Answer::Unknown), it has run by then or never
    /// will.
    pub timeout: Duration,
}

/// Output of a replica. The owner executes outputs in order.
pub enum Output {
    /// Send this message. It may be lost.
    Send(Envelope),
    /// Run this on the sync thread, and return the result in [`Input::Synced`]. There is one at a time.
    Sync(SyncJob),
    /// Run this on a background thread, and return the result in [`Input::Done`].
    Run(BackgroundJob),
    /// Answer a caller.
    Answer {
        /// Token of the caller's input.
        token: u64,
        /// Result.
        answer: Answer,
    },
    /// These entries were applied.
    Applied(Vec<Entry>),
    /// A received snapshot has replaced the tree. This is the last entry that it covers.
    Installed(EntryId),
    /// This member has written a snapshot and marked it in the log, or an error has prevented that.
    SnapshotWritten(Result<(), String>),
    /// This member takes no part any more.
    Stopped(StopReason),
    /// The log has failed, so nothing more is written. The owner has to open the replica again.
    Failed(Arc<WalError>),
    /// A peer has sent an impossible message. The owner should close the connection.
    Fault {
        /// Sender of the message.
        member: MemberId,
        /// Description of the fault.
        what: &'static str,
    },
}

/// Receiver of the outputs of a step. A `Vec` keeps them in order until the step is over.
pub trait Outputs {
    /// Receives the next output.
    fn push(&mut self, output: Output);

    /// Returns the receiver of results during the step. If there is none, [`Output::Applied`] and
    /// [`Output::Answer`] report them.
    fn observer(&mut self) -> Option<&mut dyn ApplyObserver> {
        None
    }
}

impl Outputs for Vec<Output> {
    fn push(&mut self, output: Output) {
        self.push(output);
    }
}

impl dyn Outputs + '_ {
    fn extend(&mut self, outputs: impl IntoIterator<Item = Output>) {
        outputs.into_iter().for_each(|output| self.push(output));
    }
}

/// Result for a caller.
#[derive(Clone, Debug)]
pub enum Answer {
    /// The command has run on this member.
    Written {
        /// Entry of the command.
        entry: EntryId,
        /// Changes in order, or the error of the tree.
        result: Result<Vec<Arc<Change>>, TreeError>,
    },
    /// The command of etcd's v3 API has run on this member.
    WrittenV3 {
        /// Entry of the command.
        entry: EntryId,
        /// Reply, or the error of the tree.
        result: Box<Result<v3::Reply, v3::Error>>,
    },
    /// The linearizable read can run on this member now.
    Readable,
    /// Answer of the leader to a request.
    FromLeader(Result<LeaderResponse, LeaderError>),
    /// The command or the read was refused. It has no effect.
    Refused(ProposalError),
    /// The log has no space for the command, for this reason. It has no effect.
    NoSpace(String),
    /// It is unknown whether the command has run or will run.
    Unknown,
}

/// Header and content of a snapshot of the current state.
pub(crate) type Captured = (SnapshotHeader, SnapshotContent);

/// Replica of one member. The module's documentation describes how to drive it.
pub struct Replica {
    identity: Identity,
    config: ReplicaConfig,
    raft: Raft,
    clock: clock::LogClock,
    /// `None` in memory, and after the log was closed.
    wal: Option<Wal>,
    writes: pending_syncs::PendingSyncs,
    state: Arc<StateMachine>,
    replicated: state_machine::AppliedState,
    proposals: waiting_callers::WaitingCallers,
    snapshots: snapshots::Snapshots,
    blocked: admission::BlockedProposals,
    /// Size of an entry for which the disk has no space. Leaders are told to send none. 0 if there is space.
    missing_bytes: usize,
    space_watch: space_watch::SpaceWatch,
    /// Reports of other members about space in their logs, without those that nothing is wrong.
    reports: BTreeMap<MemberId, SpaceReport>,
    /// Error after which nothing is written.
    failure: Option<Arc<WalError>>,
    /// Empty between steps. Kept to reuse its memory.
    raft_outputs: Vec<raft::Output>,
}

impl Replica {
    /// Returns the cluster and member of this replica.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.identity
    }

    /// Returns the Raft core, read-only.
    #[must_use]
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// Returns the tree and the watchers, for other threads.
    #[must_use]
    pub fn state(&self) -> &Arc<StateMachine> {
        &self.state
    }

    /// Returns the last entry that the tree has applied.
    #[must_use]
    pub fn applied(&self) -> EntryId {
        self.replicated.applied
    }

    /// Whether a sync is in progress. New proposals wait for the next one.
    #[must_use]
    pub fn is_syncing(&self) -> bool {
        self.failure.is_none() && self.writes.is_syncing()
    }

    /// Returns the size of the log in bytes.
    #[must_use]
    pub fn log_bytes(&self) -> u64 {
        self.wal.as_ref().map_or(0, Wal::bytes)
    }

    /// Whether the replica has a log on a disk.
    pub(crate) fn has_log(&self) -> bool {
        self.wal.is_some()
    }

    /// Whether the log was removed from its directory.
    pub(crate) fn is_log_removed(&self) -> bool {
        self.wal.as_ref().is_some_and(Wal::is_removed)
    }

    /// Whether the log has appends that no sync has covered yet.
    pub(crate) fn has_unsynced(&self) -> bool {
        self.failure.is_none() && self.writes.has_unsynced()
    }

    /// Disk with the log and the snapshots.
    ///
    /// # Panics
    ///
    /// In memory. Such a replica has no snapshots, and no peers that need entries from its log.
    fn disk(&self) -> &Arc<dyn Disk> {
        self.wal.as_ref().expect("the replica has a log").disk()
    }

    /// Returns the number of proposals that wait for an answer.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.proposals.len() + self.blocked.len()
    }

    /// Whether `member` has taken part before, as far as this member knows.
    #[must_use]
    pub fn has_seen(&self, member: MemberId) -> bool {
        let has_said_what_it_has = self.raft.matched(member).is_some_and(|matched| matched.get() > 0);
        self.replicated.applied_proposals.has_seen(member) || has_said_what_it_has
    }

    /// Whether the cluster has applied a proposal of this boot, so that all members will know of it.
    #[must_use]
    pub fn has_applied_own_proposal(&self) -> bool {
        self.replicated.applied_proposals.applied(self.identity.member, self.raft.boot()) > 0
    }

    /// Returns the last entry that this member's newest snapshot covers.
    #[must_use]
    pub fn last_snapshot(&self) -> EntryId {
        self.snapshots.last_snapshot()
    }

    /// Whether a snapshot is being taken.
    #[must_use]
    pub fn is_taking_snapshot(&self) -> bool {
        self.snapshots.is_taking_snapshot()
    }

    /// Returns log time, to compare deadlines with. Returns the wall clock while this member does not know
    /// log time.
    #[must_use]
    pub fn log_time(&self, reading: ClockReading) -> Timestamp {
        self.raft.log_time(self.clock.now(reading))
    }

    /// Returns log time, to send with each message. `None` while this member does not know it.
    #[must_use]
    pub fn known_log_time(&self, reading: ClockReading) -> Option<Timestamp> {
        self.clock.known(reading)
    }

    /// Adopts the log time from a peer's message, if this member does not know it yet.
    pub fn learn_log_time(&mut self, reading: ClockReading, time: Timestamp) {
        self.clock.learn(reading, time);
    }

    /// Captures the current state for a backup, so that it can be written while the replica continues. A
    /// restored backup is a new cluster, so it has no applied proposals.
    pub(crate) fn capture(&self) -> Captured {
        let mut content = self.state.capture(AppliedProposals::default(), self.replicated.time);
        // A restore starts at a new revision, and has no use for earlier ones.
        content.revisions.clear();
        (self.header(SnapshotKind::Backup, &content), content)
    }

    /// Closes the log. Damage to its last records can then be told from a torn write. The commit index is
    /// written too, so that the member applies as much at its next start, before it hears from others.
    ///
    /// Fails if the disk refuses. The log is then as after a crash.
    pub fn close(mut self) -> Result<(), WalError> {
        self.close_log()
    }

    /// Closes the log, as [`Replica::close`] does. The state can still be read.
    pub(crate) fn close_log(&mut self) -> Result<(), WalError> {
        let Some(mut wal) = self.wal.take() else { return Ok(()) };
        if self.failure.is_none() && !self.config.is_standalone {
            // If there is no space, other members report the commit index.
            let _ = wal.append(&LogAppend { committed: self.raft.committed(), ..LogAppend::default() });
        }
        wal.close()
    }

    /// Returns the error after which nothing is written.
    #[must_use]
    pub fn failure(&self) -> Option<&Arc<WalError>> {
        self.failure.as_ref()
    }
}
