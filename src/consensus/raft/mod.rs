//! The Raft consensus algorithm, written as a state machine that uses no clock, disk, socket or thread.
//!
//! Start reading at [`Raft::step`]. It takes one [`Input`], such as a message or a tick, and produces a list
//! of [`Output`]s, such as "write these entries" or "send this message".
//!
//! ```text
//!   Input ──► step ──► Output, Output, …       executed in order, by the rules in `interface`
//!
//!   leader     Propose ──► Send(Append) ──────────────────────────┐
//!                    └───► Persist{7} ··· Persisted{7} ──► commit ─┴─► Apply ··· Flush ──► Send(Committed)
//!   follower   Receive(Append) ──► Persist{4}, Send{AppendResponse, after: 4} ··· ──► Apply
//!
//!                ┌──── the election is lost, or a leader is heard ────┐
//!                ▼                                                    │
//!            Follower ── election timeout ──► PreCandidate ── quorum ──► Candidate ── quorum ──► Leader
//!                ▲                                        of pre-votes             of votes        │
//!                └──────── a newer term, no quorum responds, it stalls, or the disk fails ────────┘
//! ```
//! The protocol is Raft (Ongaro, "Consensus: Bridging Theory and Practice", 2014) with PreVote, CheckQuorum,
//! joint consensus, learners, leadership transfer and linearizable reads (ReadIndex). Time is counted in
//! ticks, random numbers come from a seed, and all maps are ordered. A [`Raft`] is therefore a plain,
//! deterministic value: tests can clone, compare and hash it, repeat a run, and explore all of its states.
//!
//! # Vocabulary
//!
//! - The *core* is the [`Raft`] value of one member. Its *owner* is the code that calls [`Raft::step`] and
//!   executes the outputs: `crate::state::replica`, or a test.
//! - A *caller* is a user of the local store who waits for a read or a write. A *proposal* is a caller's
//!   write on its way into the log. The *tree* is the key-value state to which entries are applied.
//! - A *log append* is one write to the log on disk ([`Output::Persist`]). Appends have sequence numbers.
//!   Data is *durable* once it is fsynced, so that it survives a power loss.
//! - The *hard state* is what a member stores besides its entries, above all its term and its vote.
//! - A *boot id* identifies one run of a member's process. It grows with every restart.
//! - *Log time* is the clock that timestamps entries. Each leader continues it from the previous leader, so
//!   it never goes back along the log.
//! - A *membership* lists the voters and the learners; the Raft paper calls it a configuration. It is *joint*
//!   while it contains both the old and the new set of voters.
//! - An *initial member* is one of the members that formed the cluster, as opposed to those added later.
//! - A *lease* is a follower's promise not to vote for another candidate for some time. It lets the leader
//!   serve reads without a round trip, and is unrelated to the leases of keys and locks.
//!
//! # Index
//!
//! | topic | module |
//! | --- | --- |
//! | When is a vote granted? | `election`: [`Raft::handle_vote_request`], and [`Raft::handle_pre_vote_request`] for pre-votes |
//! | When does a member campaign? | `election`: [`Raft::tick`], [`Raft::request_pre_votes`], [`Raft::start_election`] |
//! | When does the commit index advance? | `commit`: [`Raft::advance_commit_index`] |
//! | May a member with an empty disk participate (bootstrap)? | `bootstrap`: [`BootstrapCheck`] |
//! | What does a leader send, and what does it count? | `leader`, `replication`, `progress` |
//! | When does a follower append or truncate entries? | `follower`: [`Raft::handle_append`] |
//! | How is a linearizable read confirmed, by a quorum or a lease? | `reads` |
//! | How does a proposal reach the leader, and why is it applied only once? | `proposals`, and `crate::base::model::dedup` |
//! | How does the membership change (joint consensus, learners)? | `membership`, `membership_history`, `voter_check` |
//! | How is leadership transferred? | `transfer` |
//! | When is a leader with a bad disk or a saturated link replaced? | `health`, `disk_limits`, `commit_latency` |
//! | When is a snapshot sent? | `snapshots` |
//! | What reaches the diagnostic log? | `events` |
//! | Which messages are accepted, and which function handles each? | `receive` |
//! | What are the messages, inputs, outputs and options? | `message`, `interface`, `config` |
//!
//! The remaining files are building blocks. `log` and `terms` hold the in-memory part of the log,
//! `unsynced_appends` tracks which appends are durable, `quorum` computes quorums, and `leader_requests`
//! forwards membership changes and transfers to the leader.
//!
//! # Safety invariants
//!
//! - **Durable first.** A member requests votes, grants a vote, acknowledges entries or responds to a new
//!   leader only after the term, vote and entries that the message relies on are durable (see `after` in
//!   [`Output::Send`]). A leader counts its own copy of an entry only once that copy is durable.
//! - **Quorums overlap.** Each decision requires a majority of the voters and, while the voters change, a
//!   majority of the old voters too (`quorum`). A membership takes effect as soon as it is appended, and is
//!   undone if its entry is truncated. At most one membership is uncommitted at a time.
//! - **A leader commits entries of its own term.** Older entries are committed along with them.
//! - **Followers truncate only on conflict**, and never truncate committed entries. A leader that cannot make
//!   progress steps down, and truncates the entries of its own term that no other member has acknowledged.
//! - **Responses are valid only in their term.** A read is confirmed only by heartbeats sent after it
//!   arrived.
//!
//! `invariants` lists what is asserted after each step.

mod bootstrap;
mod commit;
mod commit_latency;
mod config;
mod disk_limits;
mod election;
pub(crate) mod events;
mod follower;
mod health;
mod interface;
mod invariants;
mod leader;
mod leader_requests;
mod log;
mod membership;
mod membership_history;
mod message;
mod progress;
mod proposals;
mod quorum;
mod reads;
mod receive;
mod replication;
mod snapshots;
mod terms;
mod transfer;
mod unsynced_appends;
mod voter_check;

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use bootstrap::BootstrapCheck;
pub use bootstrap::BootstrapResponse;
pub use commit::is_initial_member;
use commit_latency::CommitLatency;
pub use config::{BadOption, Lease, RaftConfig};
pub(crate) use disk_limits::DiskLimits;
use election::ElectionTimer;
use events::{RaftEvent, StepDownReason};
pub use interface::{
    DeadlineClock, InitialState, Input, LogSpace, Output, Proposal, ProposalError, Role, StopCause,
};
use leader::Leader;
use leader_requests::LeaderRequests;
use log::Log;
pub use membership::Change;
use membership_history::MembershipHistory;
pub use message::{AppendOutcome, Command, Envelope, LeaderError, LeaderResponse, Message, Request};
use proposals::Proposals;
pub(crate) use quorum::is_quorum;
use reads::Reads;
use snapshots::IncomingSnapshot;
use unsynced_appends::UnsyncedAppends;

use crate::base::collections::SmallMap;
use crate::base::model::entry::{Entry, EntryId, HardState, LogAppend, Membership};
use crate::base::model::ids::{BootId, LogIndex, MemberId, Term, Timestamp};
use crate::base::model::random::Random;
use crate::base::model::term_history::EntryMark;

/// The largest plausible value of a counter that starts at 0, such as a term or a log index. A larger value
/// in a message or in the log is rejected as an error.
const COUNTER_MAX: u64 = u64::MAX / 2;

/// Each start increases the boot id by a random amount of at most this size, about one million.
///
/// A member with an empty disk may take its first boot id from a clock in nanoseconds. That id is greater
/// than all ids on a disk that the member has lost, as long as each earlier start took more than a
/// millisecond.
const BOOT_ID_STEP_MAX: u32 = 1 << 20;

/// The Raft state machine of one member. Drive it with [`Raft::step`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Raft {
    id: MemberId,
    config: RaftConfig,
    random: Random,
    hard_state: HardState,
    /// True if the hard state (term, vote and so on) has changed since it was last handed to the disk.
    is_hard_state_dirty: bool,
    /// The sequence number of the last log append that contained the hard state.
    hard_state_write: u64,
    log: Log,
    writes: UnsyncedAppends,
    /// The commit index. It lies between the last applied entry and the last entry of the log.
    committed: LogIndex,
    applied: EntryId,
    /// The last entry that this member's newest snapshot covers. It is never ahead of `applied`.
    last_snapshot: EntryId,
    memberships: MembershipHistory,
    state: RoleState,
    /// The leader of the current term, if this member knows it.
    leader: Option<MemberId>,
    election: ElectionTimer,
    proposals: Proposals,
    reads: Reads,
    requests: LeaderRequests,
    receiving: Option<IncomingSnapshot>,
    /// The members that are short of space for their log. All others have [enough](LogSpace::Enough).
    spaces: SmallMap<MemberId, LogSpace>,
    /// True while the log lacks the space for the leader's next entry: see [`Input::AppendBlocked`].
    is_append_blocked: bool,
    /// The peers that are reported as stalled.
    stalled_peers: BTreeSet<MemberId>,
    commit_latency: CommitLatency,
    /// Set while an initial member that started with an empty disk asks its peers whether it may take part.
    bootstrap_check: Option<BootstrapCheck>,
    /// True once this member has stopped taking part in Raft, for example after its removal or a disk
    /// failure.
    is_stopped: bool,
    /// The events that the owner has yet to log. `None` unless the owner has enabled them.
    events: Option<Vec<(Term, RaftEvent)>>,
}

/// The current role of a member, together with the data that only this role needs.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum RoleState {
    Follower,
    /// Requests pre-votes, and knows no leader.
    PreCandidate,
    Candidate(election::Candidacy),
    Leader(Box<Leader>),
}

/// Wraps outgoing messages in envelopes with this member's id and current term.
#[derive(Clone, Copy)]
struct MessageSender {
    from: MemberId,
    term: Term,
}

impl MessageSender {
    /// Sends `message` without waiting for the disk.
    fn send(self, to: MemberId, message: Message, outputs: &mut Vec<Output>) {
        self.send_after(None, to, message, outputs);
    }

    /// Sends `message` once the log append with the sequence number `after` is durable. `None` does not wait.
    fn send_after(self, after: Option<u64>, to: MemberId, message: Message, outputs: &mut Vec<Output>) {
        let envelope = Envelope { from: self.from, to, term: self.term, message };
        outputs.push(Output::Send { envelope, after });
    }
}

impl Raft {
    /// Creates the state machine of member `id`, as a follower. `initial` is the state that was recovered from
    /// disk, and all of it must be durable.
    ///
    /// `seed` must be random, so that members campaign at different times, and so that a member that starts
    /// from an old copy of its disk does not reuse a boot id.
    ///
    /// # Panics
    ///
    /// If `config` is invalid (see [`RaftConfig::check`]), or `initial` is inconsistent.
    #[must_use]
    pub fn new(id: MemberId, config: RaftConfig, initial: InitialState, seed: u64) -> Self {
        config.check().expect("the owner has checked the options");
        let bootstrap_check = if initial.needs_bootstrap_check(id) {
            Some(BootstrapCheck::new(&initial.membership(), id))
        } else {
            None
        };

        let InitialState { mut hard_state, applied, committed, before, terms, memberships, last, .. } =
            initial;
        assert!(
            before.index <= applied.index && applied.index <= last.index,
            "the applied index is outside the log"
        );

        let mut random = Random::new(seed);

        // If the boot id grew by a fixed amount, a member that starts from an old copy of its disk would
        // repeat an id that its peers have already seen. A random amount makes that unlikely.
        let step = 1 + u64::from(random.between(0, BOOT_ID_STEP_MAX - 1));
        hard_state.boot = BootId::new(hard_state.boot.get().saturating_add(step));

        let mut memberships = MembershipHistory::new(memberships);
        let committed = committed.max(applied.index).min(last.index);
        memberships.forget_before(committed);

        Self {
            id,
            election: ElectionTimer::new(&config, &mut random, hard_state.term),
            config,
            random,
            hard_state,
            is_hard_state_dirty: true,
            hard_state_write: 0,
            log: Log::new(before, terms, last),
            writes: UnsyncedAppends::new(last.index),
            committed,
            applied,
            last_snapshot: before,
            memberships,
            state: RoleState::Follower,
            leader: None,
            proposals: Proposals::new(hard_state.boot),
            reads: Reads::default(),
            requests: LeaderRequests::default(),
            receiving: None,
            spaces: SmallMap::new(),
            is_append_blocked: false,
            stalled_peers: BTreeSet::new(),
            commit_latency: CommitLatency::default(),
            bootstrap_check,
            is_stopped: false,
            events: None,
        }
    }

    /// Handles one input, and appends the resulting actions to `outputs`. `now` is the current log time, the
    /// clock that timestamps entries. The module `interface` lists the rules that the caller must follow.
    pub fn step(&mut self, now: Timestamp, input: Input, outputs: &mut Vec<Output>) {
        let before = if cfg!(debug_assertions) { Some((self.before_step(), outputs.len())) } else { None };

        match input {
            Input::Tick => self.tick(now, outputs),
            Input::Campaign => self.campaign(outputs),
            Input::Receive(envelope) => self.receive(now, envelope, outputs),
            Input::Connected(member) => self.connected(member, outputs),
            Input::Disconnected(member) => self.disconnected(member),
            Input::Propose(commands) => self.propose(now, commands, outputs),
            Input::Read { token } => self.read(token, outputs),
            Input::LeaderRequest { token, request } => self.handle_request(now, token, request, outputs),
            Input::Persisted(sequence) => self.persisted(now, sequence, outputs),
            Input::PersistFailed => self.stop(None, outputs),
            Input::BootstrapResponses(responses) => self.handle_bootstrap_responses(responses, outputs),
            Input::LaterBootFound => self.stop(Some(StopCause::LostData), outputs),
            Input::Retire => self.stop(Some(StopCause::Retired), outputs),
            Input::Loaded { member, entries } => self.loaded(now, member, entries, outputs),
            Input::AppendBlocked(is_blocked) => self.is_append_blocked = is_blocked,
            Input::Space { member, space } => self.set_space(member, space),
            Input::Stalled { member, is_stalled } => self.set_stalled(member, is_stalled),
            Input::Flush => self.send_commit_index(now, outputs),
            Input::SnapshotWritten(snapshot) => self.snapshot_written(snapshot, outputs),
            Input::Released(upto) => self.log.release(upto.min(self.last_snapshot.index)),
            Input::ChunkFailed { member } => self.offer_newer_snapshot(member, outputs),
            Input::ChunkStored { snapshot, offset } => self.chunk_stored(snapshot, offset, outputs),
            Input::SnapshotStored { snapshot, membership, time, applied_sequence } => {
                self.snapshot_stored(snapshot, membership, time, applied_sequence, outputs);
            }
        }

        // Any input may have unblocked waiting proposals and reads, or changed the term or the vote.
        self.serve_callers(now, outputs);
        self.write_hard_state(outputs);

        self.check_invariants();
        if let Some((before, first)) = before {
            before.check(self, &outputs[first..]);
        }
    }

    /// Becomes a follower in `term`, which must be the current term or a newer one. `leader` is `None` if the
    /// leader of that term is not known.
    fn become_follower(&mut self, term: Term, leader: Option<MemberId>) {
        debug_assert!(term >= self.hard_state.term);
        let has_changed = (term, leader) != (self.hard_state.term, self.leader);
        if term > self.hard_state.term {
            self.hard_state = HardState { term, vote: None, ..self.hard_state };
            self.is_hard_state_dirty = true;
        }

        if !matches!(self.state, RoleState::Follower) {
            self.stop_leading();
            self.commit_latency.step_down(self.config.commit_ticks);
            self.state = RoleState::Follower;
        }

        if self.leader != leader {
            self.leader = leader;
            self.proposals.reset_sent();
            self.reads.reset_sent();
        }
        self.election.pre_votes.clear();
        self.election.restart(&self.config, &mut self.random);
        if has_changed && let Some(leader) = leader {
            self.record(RaftEvent::LeaderChanged(leader));
        }
    }

    /// Removes the entries from `first` on, and undoes their membership changes. The caller must persist the truncation.
    fn truncate(&mut self, first: LogIndex) {
        self.record(RaftEvent::Truncated { first, last: self.log.last().index });
        self.log.truncate(first);
        self.memberships.truncate(first);
    }

    /// Handles the report that all log appends up to `sequence` are durable, and resumes whatever waited for
    /// them.
    fn persisted(&mut self, now: Timestamp, sequence: u64, outputs: &mut Vec<Output>) {
        if !self.writes.confirm(sequence) {
            return;
        }
        self.finish_bootstrap();
        self.count_own_vote(now, outputs);
        if let RoleState::Leader(_) = self.state {
            self.advance_commit_index(now, outputs);
        }
        self.apply_committed(outputs);
    }

    /// Asks for `write` to be appended to the log on disk, together with the hard state if that has changed.
    /// Returns the sequence number of the append.
    fn persist(&mut self, mut write: LogAppend, outputs: &mut Vec<Output>) -> u64 {
        let has_hard_state = std::mem::take(&mut self.is_hard_state_dirty);
        if has_hard_state {
            write.hard_state = Some(self.hard_state);
        }

        if !self.memberships.current().is_alone(self.id) {
            write.committed = self.committed;
        }

        let sequence = self.writes.push(write.truncate_from, self.log.last().index);
        if has_hard_state {
            self.hard_state_write = sequence;
        }

        outputs.push(Output::Persist { sequence, write });
        sequence
    }

    fn write_hard_state(&mut self, outputs: &mut Vec<Output>) {
        if self.is_hard_state_dirty && !self.is_stopped {
            self.persist(LogAppend::default(), outputs);
        }
    }

    /// Sends `message` once everything that this member has written so far is durable, including its term and
    /// vote.
    fn send_when_durable(&mut self, to: MemberId, message: Message, outputs: &mut Vec<Output>) {
        self.write_hard_state(outputs);
        self.message_sender().send_after(self.writes.newest(), to, message, outputs);
    }

    /// Whether the current term and vote are durable.
    fn is_hard_state_durable(&self) -> bool {
        !self.is_hard_state_dirty && self.writes.is_durable(self.hard_state_write)
    }

    fn message_sender(&self) -> MessageSender {
        MessageSender { from: self.id, term: self.hard_state.term }
    }

    /// Stops taking part: this member no longer leads, votes or responds. If `why` is given, it is reported
    /// in an [`Output::Stopped`].
    fn stop(&mut self, why: Option<StopCause>, outputs: &mut Vec<Output>) {
        if self.is_stopped {
            return;
        }

        self.record_step_down(StepDownReason::Stopped);
        self.is_stopped = true;
        self.stop_leading();
        self.state = RoleState::Follower;
        self.leader = None;
        self.election.pre_votes.clear();
        self.receiving = None;
        self.bootstrap_check = None;
        outputs.extend(why.map(Output::Stopped));
        self.refuse_all(outputs);
    }

    /// Whether the boot id, which identifies this run of the process, is durable. It is written by the first
    /// log append, and must not be sent to other members before that append is durable.
    fn is_boot_id_durable(&self) -> bool {
        self.writes.is_durable(1)
    }

    /// Returns the role of this member.
    #[must_use]
    pub fn role(&self) -> Role {
        match self.state {
            RoleState::Follower => Role::Follower,
            RoleState::PreCandidate => Role::PreCandidate,
            RoleState::Candidate(_) => Role::Candidate,
            RoleState::Leader(_) => Role::Leader,
        }
    }

    /// Returns the id of this member.
    #[must_use]
    pub fn id(&self) -> MemberId {
        self.id
    }

    /// Returns the leader of this term, if it is known.
    #[must_use]
    pub fn leader(&self) -> Option<MemberId> {
        self.leader
    }

    /// Returns the state that is stored besides the entries: term, vote, boot id and minimum log position.
    #[must_use]
    pub fn hard_state(&self) -> HardState {
        self.hard_state
    }

    /// Returns the id of this run of the process, which is greater than the ids of all earlier runs. Other
    /// members learn it only after it is durable.
    #[must_use]
    pub fn boot(&self) -> BootId {
        self.hard_state.boot
    }

    /// Returns the newest membership in the log, even if it is not committed yet. These are the members to
    /// keep connections to.
    #[must_use]
    pub fn membership(&self) -> &Membership {
        self.memberships.current()
    }

    /// Returns the log index of the newest membership, for use as `expected` in [`Request::Change`].
    #[must_use]
    pub fn membership_index(&self) -> LogIndex {
        self.memberships.index()
    }

    /// Returns the newest committed membership. If the local disk lags, its entry may not be applied yet.
    #[must_use]
    pub fn committed_membership(&self) -> &Membership {
        self.memberships.as_of(self.applied.index).1
    }

    /// Returns the last entry of the log.
    #[must_use]
    pub fn last(&self) -> EntryId {
        self.log.last()
    }

    /// Returns the term of the entry at `index`, or `None` if the index is outside the log.
    #[must_use]
    pub fn term_at(&self, index: LogIndex) -> Option<Term> {
        self.log.term_at(index)
    }

    /// Returns the entry at `index`, or `None` if it is not held in memory.
    #[must_use]
    pub fn entry_in_memory(&self, index: LogIndex) -> Option<&Entry> {
        self.log.entries_from(index).next().filter(|entry| entry.id.index == index)
    }

    /// Iterates over the first entry of each term that is newer than `term`. `term` must not be older than
    /// the term of the last applied entry, because older entries may have been compacted.
    pub fn term_starts_after(&self, term: Term) -> impl Iterator<Item = EntryMark> {
        self.log.terms().starts_after(term)
    }

    /// Returns the index up to which this member's log is durable.
    #[must_use]
    pub fn durable(&self) -> LogIndex {
        self.writes.durable()
    }

    /// Returns the known commit index.
    #[must_use]
    pub fn committed(&self) -> LogIndex {
        self.committed
    }

    /// Returns the last entry that was handed out to be applied.
    #[must_use]
    pub fn applied(&self) -> EntryId {
        self.applied
    }

    /// Returns the last log index that `member` has acknowledged. Returns `None` if this member is not the
    /// leader, or does not replicate to `member`.
    #[must_use]
    pub fn matched(&self, member: MemberId) -> Option<LogIndex> {
        self.progress_of(member).map(|progress| progress.matched)
    }

    /// Whether this member leads, and `member` has responded to it within an election timeout.
    #[must_use]
    pub fn is_peer_active(&self, member: MemberId) -> bool {
        self.progress_of(member).is_some_and(|progress| progress.is_active(&self.config))
    }

    /// Whether this member is the leader, and `member` follows its log closely enough to become a voter.
    #[must_use]
    pub fn has_caught_up(&self, member: MemberId) -> bool {
        self.progress_of(member).is_some_and(|progress| progress.has_caught_up(&self.config))
    }

    fn progress_of(&self, member: MemberId) -> Option<&progress::Progress> {
        match &self.state {
            RoleState::Leader(leader) => leader.peers.get(&member),
            _ => None,
        }
    }

    /// Returns messages that only show the peers that this member is alive. The owner may send them any number of
    /// times while it is too busy to step the core. Unlike heartbeats, they contain no time, which would go stale.
    #[must_use]
    pub fn keepalives(&self) -> Vec<Envelope> {
        let to = |to, message| Envelope { from: self.id, to, term: self.hard_state.term, message };
        match (&self.state, self.leader) {
            (RoleState::Leader(leader), _) => leader
                .peers
                .keys()
                .map(|peer| to(*peer, Message::Committed { upto: EntryId::default() }))
                .collect(),
            (_, Some(leader)) if self.is_hard_state_durable() => {
                vec![to(leader, self.empty_append_response())]
            }
            _ => Vec::new(),
        }
    }

    /// Whether this member has stopped taking part in Raft.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.is_stopped
    }

    /// Returns a copy with the election timer, the retries of proposals and the random generator reset. The
    /// exhaustive tests use it to treat states as equal that differ only in timing.
    #[must_use]
    pub fn without_time(&self) -> Self {
        let mut timeless = self.clone();
        timeless.random = Random::new(0);
        timeless.election = ElectionTimer::new(&self.config, &mut timeless.random, Term::default());
        timeless.election.pre_votes.clone_from(&self.election.pre_votes);
        timeless.proposals.reset_sent();
        timeless.writes.reset_times();
        timeless
    }

    /// Returns the timestamp that an entry would get if it were appended at `now`. It is never earlier than
    /// the timestamp of the last entry. A leader compares the deadlines of proposals with this time.
    #[must_use]
    pub fn log_time(&self, now: Timestamp) -> Timestamp {
        self.log.time().max(now)
    }
}
