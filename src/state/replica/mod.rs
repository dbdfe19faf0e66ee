//! The decisions of one member of a cluster, separated from its threads, clock and sockets.
//!
//! A [`Replica`] connects four parts: the Raft state machine (the *Raft core*), the log on disk, the tree of
//! keys, and the watchers. It takes inputs, such as a caller's write or a peer's message, and returns
//! outputs, such as a message to send. Start reading at [`Replica::step`].
//!
//! ```text
//!     ClockReading, Input ──► Replica::step ──► Output, Output, …      executed by the owner, in order
//!
//!   caller requests ────┐      ┌─► wal: append …… fsync ─► Persisted ─┐      ┌─► Send   after its fsync
//!   Receive, Tick ──────┴► raft┤                                      ├► raft┤
//!   JobDone, Synced ───────────┴─► tree: apply ─► hub: publish ───────┘      └─► Response, Applied
//! ```
//! The *owner* is the code that drives the replica: an engine, or a simulation in a test. It provides the
//! threads, the clock and the sockets, but makes no decisions. It passes inputs as they arrive, executes the
//! outputs, and calls [`Replica::flush`] when no more inputs are waiting, so that a single fsync makes all
//! new log appends durable.
//!
//! The replica writes to the log itself, in the order that the Raft core requests, because an append only
//! writes to memory. Work that waits for the disk is handed to the owner: a [`SyncJob`] runs on the sync
//! thread, and a [`BackgroundJob`] on another thread. Their results come back as inputs.
//!
//! A *standalone* store, which belongs to no cluster, also uses a replica. Its owner runs the fsyncs on the
//! thread that writes. Three more things differ ([`ReplicaConfig::is_standalone`]):
//!
//! - A step may block until a new log segment is ready, because there are no heartbeats that this could
//!   delay.
//! - The owner receives results during the step ([`Outputs::observer`]). It also supplies the commands that
//!   it still holds in memory, so that they need not be decoded from their entries.
//! - There are no ticks on which to measure the free space in the log. Instead, measuring starts when a write
//!   is refused, and the owner flushes from time to time while [`Replica::needs_retry`] is true.
//!
//! # Terms
//!
//! - A *proposal* is a command that was submitted to Raft. Proposals are numbered, and the *applied
//!   proposals* record which numbers have run, so that a retry does not run twice.
//! - A *token* is a number that the owner chooses for a request, to match the response with its caller.
//! - A *boot* is one run of a member, from its start until it stops. Each boot gets a higher *boot id*.
//! - *Log time* is the clock that all members share, and that decides when keys expire.
//! - A *segment* is one file of the log. It is *sealed* when it is full.
//! - A *snapshot mark* is a log record which says that a snapshot is complete. Recovery ignores a snapshot
//!   without a mark.
//!
//! # Modules
//!
//! | module | topic |
//! | --- | --- |
//! | `step` | handling an input, and executing the outputs of the Raft core |
//! | `open` | opening a replica: new cluster, bootstrap, join, recovery from disk, and rejoining under a new id |
//! | `apply` | running committed commands, and publishing their changes |
//! | `state_machine`, `tree_lock` | the state that other threads read, and how a mirror updates it without Raft |
//! | `versions` | the content of a followed directory after each command |
//! | `backpressure` | delaying or refusing writes when the log or the disk is full |
//! | `log_space` | the log's size limits, and which members have space |
//! | `stalls` | explaining why writes make no progress |
//! | `snapshots`, `snapshot_content` | taking, sending, receiving and installing snapshots, and their format |
//! | `background` | the disk work that the owner runs on other threads |
//! | `pending_syncs`, `waiting_callers` | messages that wait for an fsync, and callers that wait for an entry |
//! | `clock`, `lag_file` | log time |
//! | `wire` | the encoding of messages between members |
//!
//! # Invariants
//!
//! - Log appends are written in the order of their sequence numbers. Once the log has failed, nothing is
//!   written.
//! - A message that depends on a log append is never sent before that append is durable.
//! - Each proposal, read and request gets exactly one response, unless the replica is dropped before.
//! - No code here reads a clock, sleeps, starts a thread, or depends on the order of a hash map.
//!
//! `invariants` checks the first three after each step, except that no response is missing. The simulator checks that,
//! and the last one.

mod apply;
mod background;
mod backpressure;
mod clock;
#[cfg(feature = "testing")]
mod inspection;
mod invariants;
mod lag_file;
mod log_space;
mod open;
mod pending_syncs;
pub(crate) mod snapshot_content;
mod snapshots;
mod stalls;
mod state_machine;
mod step;
pub(crate) mod tree_lock;
pub(crate) mod versions;
mod waiting_callers;
pub mod wire;

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

pub use super::revisions::{
    BATCH_BYTES_MAX, BatchId, Cursor, EventBatch, HistoryError, KeyEvent, KeysAt, RevisionEvents,
    RevisionLog, Revisions,
};
pub use apply::WriteResult;
pub use background::{BackgroundJob, JobResult, SyncJob};
pub use clock::ClockReading;
pub use log_space::LOG_SIZES_MAX;
pub use open::{OpenError, StartMode, UnopenedReplica};
pub(crate) use open::{Recovered, recover};
pub use state_machine::StateMachine;

use crate::base::collections::SmallMap;
use crate::base::model::dedup::AppliedProposals;
use crate::base::model::entry::{Entry, EntryId, LogAppend};
use crate::base::model::ids::{BootId, MemberId, Term, Timestamp};
use crate::base::model::term_history::{EntryMark, TermHistory};
use crate::consensus::raft::events::RaftEvent;
use crate::consensus::raft::{
    self, Envelope, LeaderError, LeaderResponse, ProposalError, Raft, Request, StopCause,
};
use crate::consensus::wal::{
    Disk, Identity, SnapshotHeader, SnapshotKind, Wal, WalConfig, WalError, WriteClass,
};
use crate::state::tree::{Command, EditLimits, TreeError};
use crate::state::watch::{CatchUp, HistoryLimits};
use snapshot_content::{LoadLimits, SnapshotContent};
use wire::SpaceReport;

/// Upper bound for the size of a record that contains only the commit index.
const COMMIT_RECORD_BYTES: usize = 32;

/// Configuration that a replica is opened with.
#[derive(Clone, Debug)]
pub struct ReplicaConfig {
    /// Timeouts and limits of the Raft core.
    pub raft: raft::RaftConfig,
    /// Configuration of the log's files on disk.
    pub wal: WalConfig,
    /// Limits of the history of recent changes, from which watchers catch up.
    pub history: HistoryLimits,
    /// Limits of the edit log, which records who changed which key.
    pub edits: EditLimits,
    /// Name that the edit log shows as the author of a standalone store's writes. A member of a cluster uses
    /// its name from the membership instead.
    pub name: Option<String>,
    /// A snapshot is taken when the full log segments reach this total size in bytes. Default: 64 MiB.
    pub log_bytes: u64,
    /// Whether the size of the tree is added to `log_bytes`, so that a large tree is written less often. A
    /// snapshot then never takes more space than the log that it replaces. Default: false.
    pub log_grows: bool,
    /// Whether a small store takes snapshots before `log_bytes` is reached, so that it opens quickly. Only for
    /// standalone stores. Default: false.
    pub snapshots_early: bool,
    /// Number of applied entries after which a snapshot is taken. Default: 1,000,000.
    pub log_entries: u64,
    /// Lower bound for the boot id, which numbers the starts of a member, when the member starts without a
    /// log. Default: 0.
    ///
    /// Peers ignore messages whose boot id is lower than one that they have seen. If the member has lost its
    /// disk, this value must therefore be greater than every boot id that it used before.
    pub boot_id_base: BootId,
    /// Whether the store belongs to no cluster, and will not gain peers while it is open. Default: false.
    pub is_standalone: bool,
    /// Whether writes are acknowledged before the log is fsynced. Such writes survive a crash of the process,
    /// but not of the machine. Only for standalone stores. Default: false.
    pub defers_syncs: bool,
}

impl ReplicaConfig {
    fn load_limits(&self) -> LoadLimits {
        LoadLimits { history: self.history, edits: self.edits }
    }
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
            snapshots_early: false,
            log_entries: 1_000_000,
            boot_id_base: BootId::new(0),
            is_standalone: false,
            defers_syncs: false,
        }
    }
}

/// An event or request that is passed to [`Replica::step`].
#[derive(Debug)]
pub enum ReplicaInput {
    /// The periodic timer has fired. Raft measures its timeouts in these ticks.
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
        /// Identifies the request. The [`ReplicaOutput::Response`] carries the same token.
        token: u64,
        /// Encoded command of the tree.
        command: Arc<[u8]>,
    },
    /// Run these commands of callers in order, each within its timeout. They are written and sent together.
    ProposeAll(Vec<CallerCommand>),
    /// Start a linearizable read.
    Read {
        /// Identifies the request. The [`ReplicaOutput::Response`] carries the same token.
        token: u64,
    },
    /// Execute a request that only the leader can execute.
    LeaderRequest {
        /// Identifies the request. The [`ReplicaOutput::Response`] carries the same token.
        token: u64,
        /// Request for the leader.
        request: Request,
    },
    /// A peer has reported whether its log has free space, and makes progress. The owner only needs to pass
    /// reports that [have changed](Replica::is_new_report).
    Space {
        /// Sender of the report.
        member: MemberId,
        /// State of the sender's log.
        report: SpaceReport,
    },
    /// A member with an empty disk asks the other initial members whether the cluster already exists. These
    /// are the responses from one round, in which all [`Raft::bootstrap_peers`](raft::Raft::bootstrap_peers)
    /// were probed.
    BootstrapResponses(SmallMap<MemberId, raft::BootstrapResponse>),
    /// Stop, because the data of this member conflicts with that of a peer.
    Retire,
    /// A [`SyncJob`] has finished. On success, this contains the sequence number of the last durable log
    /// append.
    Synced(Result<u64, WalError>),
    /// A [`BackgroundJob`] has finished.
    JobDone(JobResult),
}

/// Command of a caller that waits for the result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallerCommand {
    /// Identifies the request. The [`ReplicaOutput::Response`] carries the same token.
    pub token: u64,
    /// Encoded command of the tree.
    pub command: Arc<[u8]>,
    /// Time within which a leader has to append the command. No leader appends it later, so a delayed command
    /// cannot overwrite newer values. Even if the response is [`Unknown`](CallerResponse::Unknown), the caller
    /// knows that the command is either appended by then, or never runs.
    pub timeout: Duration,
}

/// An action or notification that results from a step. The replica's owner must handle outputs in order.
pub enum ReplicaOutput {
    /// Send this message. It may be lost.
    Send(Envelope),
    /// Run this job on the sync thread, and return the result in [`ReplicaInput::Synced`]. Only one fsync is
    /// in progress at a time.
    Sync(SyncJob),
    /// Run this job on a background thread, and return the result in [`ReplicaInput::JobDone`].
    Run(BackgroundJob),
    /// Respond to a caller.
    Response {
        /// Token of the caller's input.
        token: u64,
        /// Result of the caller's request.
        response: CallerResponse,
    },
    /// These entries were applied.
    Applied(Vec<Entry>),
    /// A received snapshot has replaced the tree. This is the last entry that it covers.
    Installed(EntryId),
    /// An attempt to write a snapshot and record it in the log has finished, either successfully or with this
    /// error message.
    SnapshotWritten(Result<(), String>),
    /// This member has stopped taking part in the cluster.
    Stopped(StopCause),
    /// The log has failed, so nothing more is written. The owner has to open the replica again.
    Failed(Arc<WalError>),
    /// A peer has sent a message that violates the protocol. The owner should close the connection.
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
    fn push(&mut self, output: ReplicaOutput);

    /// Receives the entries that were applied, after the responses to their callers.
    fn applied(&mut self, entries: Cow<'_, [Entry]>) {
        self.push(ReplicaOutput::Applied(entries.into_owned()));
    }

    /// Returns the command of the caller with this token, if the owner has kept it. That saves decoding the
    /// entry.
    fn take_command(&mut self, _token: u64) -> Option<Command> {
        None
    }

    /// Tells an owner without a periodic tick at which log time to check for expired keys.
    fn schedule_expiry(&mut self, _time: Option<Timestamp>) {}

    /// Tells an owner without a permanent catch-up thread whether a watcher has fallen behind and needs one.
    fn catch_up_watchers(&mut self, _catch_up: CatchUp) {}
}

impl Outputs for Vec<ReplicaOutput> {
    fn push(&mut self, output: ReplicaOutput) {
        self.push(output);
    }
}

/// Result of a caller's write, read, or request to the leader.
#[derive(Clone, Debug)]
pub enum CallerResponse {
    /// The command has run on this member. Readers can see its changes, and watchers have been notified.
    Written {
        /// What the command did, or the reason why the tree rejected it.
        result: Result<WriteResult, TreeError>,
    },
    /// The linearizable read can run on this member now.
    Readable,
    /// The leader's response to a request. A change succeeds only once this member has applied its entry.
    FromLeader(Result<LeaderResponse, LeaderError>),
    /// The command or the read was refused. It has no effect.
    Refused(ProposalError),
    /// The command was not run, because a log or the leader's tree has no space for it. The text explains why.
    NoSpace(String),
    /// It is unknown whether the command has run or will run.
    Unknown,
}

/// Header and content of a snapshot of the current state.
pub(crate) type CapturedSnapshot = (SnapshotHeader, SnapshotContent);

/// The Raft core, log, tree and watchers of one member. Drive it with [`Replica::step`] and
/// [`Replica::flush`].
pub struct Replica {
    identity: Identity,
    config: ReplicaConfig,
    raft: Raft,
    clock: clock::LogClock,
    /// The log on disk. `None` for an in-memory store, before the log is opened, and after it is closed.
    wal: Option<Wal>,
    lag_file: Option<lag_file::LagFile>,
    pending_syncs: pending_syncs::PendingSyncs,
    state: Arc<StateMachine>,
    replicated: apply::AppliedState,
    proposals: waiting_callers::WaitingCallers,
    changes: Vec<step::PendingChange>,
    /// Empty in builds without debug assertions.
    open_requests: invariants::OpenRequests,
    snapshots: snapshots::Snapshots,
    early_snapshots: snapshots::EarlySnapshots,
    delayed: backpressure::DelayedProposals,
    /// The leader's entry that did not fit into this member's log. Until the entry fits, the leader is told
    /// to send no entries.
    missing: Option<backpressure::MissingEntry>,
    space_monitor: log_space::SpaceMonitor,
    /// The latest report of each peer that is short of log space or stalls. Peers that report no problem are
    /// left out.
    reports: SmallMap<MemberId, SpaceReport>,
    /// The error with which the log has failed. Once it is set, nothing more is written.
    failure: Option<Arc<WalError>>,
    /// Buffer for the outputs of the Raft core. It is empty between steps, and only kept to reuse its
    /// allocation.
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

    /// See [`Raft::enable_events`]. Call this again after [`Replica::rejoin`].
    pub(crate) fn enable_raft_events(&mut self) {
        self.raft.enable_events();
    }

    /// See [`Raft::take_events`].
    pub(crate) fn take_raft_events(&mut self) -> Option<Vec<(Term, RaftEvent)>> {
        self.raft.take_events()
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

    /// Whether the log is being fsynced. Entries that are appended now become durable only with the next
    /// fsync.
    #[must_use]
    pub fn is_syncing(&self) -> bool {
        self.failure.is_none() && self.pending_syncs.is_syncing()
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

    /// Whether the log's files were deleted from the data directory while the store was open.
    pub(crate) fn is_log_removed(&self) -> bool {
        self.wal.as_ref().is_some_and(Wal::is_removed)
    }

    /// Whether the log has appends that no fsync has covered yet.
    pub(crate) fn has_unsynced(&self) -> bool {
        self.failure.is_none() && self.pending_syncs.has_unsynced()
    }

    /// Whether a snapshot mark is waiting for its fsync.
    pub(crate) fn has_unsynced_mark(&self) -> bool {
        self.failure.is_none() && self.pending_syncs.has_mark()
    }

    /// Returns the disk that holds the log and the snapshots.
    ///
    /// # Panics
    ///
    /// Panics if the replica is in memory. Such a replica never needs this, because it writes no snapshots
    /// and has no peers to send stored entries to.
    fn disk(&self) -> &Arc<dyn Disk> {
        self.wal.as_ref().expect("the replica has a log").disk()
    }

    /// Returns the number of proposals that wait for a response.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.proposals.len() + self.delayed.len()
    }

    /// Whether `member` is known to have been active in the cluster, because one of its proposals was applied
    /// or it has acknowledged entries.
    #[must_use]
    pub fn has_seen(&self, member: MemberId) -> bool {
        let has_acknowledged_entries = self.raft.matched(member).is_some_and(|matched| matched.get() > 0);
        self.replicated.applied_proposals.has_seen(member) || has_acknowledged_entries
    }

    /// Whether a proposal that this member made since its last start has been applied. If so, all members
    /// will learn its current boot id from the log.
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

    /// Returns the current log time, the cluster-wide clock by which keys expire. Falls back to the wall
    /// clock until this member has learned log time.
    #[must_use]
    pub fn log_time(&self, reading: ClockReading) -> Timestamp {
        self.raft.log_time(self.clock.now(reading))
    }

    /// Returns the current log time, which the owner attaches to each outgoing message. Returns `None` until
    /// this member has learned it.
    #[must_use]
    pub fn known_log_time(&self, reading: ClockReading) -> Option<Timestamp> {
        self.clock.known(reading)
    }

    /// Learns log time from a peer's message. Has no effect once this member has heard from a leader, or has
    /// led.
    pub fn learn_log_time(&mut self, reading: ClockReading, time: Timestamp) {
        self.clock.learn(reading, time);
    }

    /// Makes log time follow the clock of a standalone store, which showed `time` when it started.
    pub(crate) fn start_log_time(&mut self, time: Timestamp) {
        self.clock = clock::LogClock::starting_at(time);
    }

    /// Captures the current state for a backup, which can then be written while the replica continues. The
    /// table of applied proposals is left out, because restoring a backup starts a new cluster.
    pub(crate) fn capture(&self) -> CapturedSnapshot {
        let mut content = self.state.capture(AppliedProposals::default(), self.replicated.time);
        // A restore starts at a new revision, and has no use for earlier ones.
        content.revisions.clear();
        // A restore gives each renewed key the time that it had left, so it needs no grace periods either.
        content.grace = None;
        (self.header(SnapshotKind::Backup, &content), content)
    }

    /// Closes the log cleanly, so that the next start can distinguish corruption of the last records from a
    /// torn write.
    ///
    /// The commit index is written first, so that the next start can apply all committed entries without
    /// waiting for a leader.
    ///
    /// Fails on a disk error, which leaves the log in the same state as a crash would.
    pub fn close(mut self) -> Result<(), WalError> {
        self.close_log()
    }

    /// Closes the log, as [`Replica::close`] does. The state can still be read.
    pub(crate) fn close_log(&mut self) -> Result<(), WalError> {
        let Some(mut wal) = self.wal.take() else { return Ok(()) };
        if self.failure.is_none() && !self.config.is_standalone {
            // If the disk is full, the member learns the commit index from its peers after the next start.
            let _ = wal.append(&LogAppend { committed: self.raft.committed(), ..LogAppend::default() });
        }
        if self.config.snapshots_early && self.failure.is_none() && !self.lacks_space() {
            wal.remove_surplus_spare();
        }
        let lag_synced = self.lag_file.take().map_or(Ok(()), |mut file| file.sync(&**wal.disk()));
        wal.close().and(lag_synced)
    }

    /// Returns the error with which the log has failed, if it has. The replica writes nothing after such an
    /// error.
    #[must_use]
    pub fn failure(&self) -> Option<&Arc<WalError>> {
        self.failure.as_ref()
    }

    /// Returns the recent terms of the log, including those that are not applied yet.
    #[must_use]
    pub fn term_history(&self) -> TermHistory {
        let mut terms = self.replicated.terms.clone();
        for first in self.raft.term_starts_after(self.replicated.applied.term) {
            terms.push(first);
        }
        terms
    }

    /// Returns the id and log time of the entry `id`, which members compare to detect diverged logs. Returns
    /// `None` if the entry is not available here. This may read from disk.
    #[must_use]
    pub fn mark_of(&self, id: EntryId) -> Option<EntryMark> {
        // The time of the last applied entry is in memory. Do not use it if it may come from a snapshot,
        // because a snapshot's time can be later than the time of its last entry.
        if id == self.replicated.applied && id != self.last_snapshot() {
            return Some(EntryMark { time: self.replicated.time, id });
        }
        if self.raft.term_at(id.index) != Some(id.term) {
            return None;
        }
        if let Some(entry) = self.raft.entry_in_memory(id.index) {
            return Some(EntryMark::of(entry));
        }
        let stored = self.wal.as_ref()?.entries(id.index, id.index, 1).ok()?;
        stored.iter().find(|entry| entry.id == id).map(EntryMark::of)
    }

    /// Returns the highest boot id, which numbers the starts of a member, among the applied proposals of
    /// `member`.
    #[must_use]
    pub fn newest_boot_of(&self, member: MemberId) -> BootId {
        self.replicated.applied_proposals.newest_boot(member)
    }

    /// Writes the commit index to the log, without an fsync. The owner calls this when writes pause.
    ///
    /// Normally the commit index is stored only together with the next entry. Without this call, a member
    /// that crashes would not know that its last write was committed, and would not notice if a leader that
    /// has lost this write replaced it.
    pub fn record_commit_index(&mut self) {
        let Some(wal) = &mut self.wal else { return };
        if self.failure.is_none()
            && wal.try_ensure_space(COMMIT_RECORD_BYTES, WriteClass::Ordinary).unwrap_or(false)
        {
            // An error can be ignored: the stored commit index is only a hint, and a failed append leaves the
            // log unchanged.
            let _ = wal.append_commit_hint(self.raft.committed());
        }
    }
}
