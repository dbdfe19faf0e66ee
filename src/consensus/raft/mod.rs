//! Raft consensus core, without clock, disk, sockets or threads.
//!
//! ```text
//!   Input ──► step ──► Output, Output, …       executed in order, by the rules in `interface`
//!
//!   leader     Propose ──► Send(Append) ──────────────────────────┐
//!                    └───► Persist{7} ··· Persisted{7} ──► commit ─┴─► Apply ··· Flush ──► Send(Committed)
//!   follower   Receive(Append) ──► Persist{4}, Send{AppendAnswer, after: 4} ··· ──► Apply
//!
//!                ┌──── the election is lost, or a leader is heard ────┐
//!                ▼                                                    │
//!            Follower ── election timeout ──► PreCandidate ── quorum ──► Candidate ── quorum ──► Leader
//!                ▲                                        of pre-votes             of votes        │
//!                └──────── a newer term, no quorum answers, or the disk is full, stalls or fails ─┘
//! ```
//! The protocol is Raft (Ongaro, "Consensus: Bridging Theory and Practice", 2014) with pre-votes, quorum
//! checks of the leader, joint consensus, learners, leadership transfer and linearizable reads. Time is
//! counted in ticks, random numbers come from a seed, and maps are ordered. So a core is a plain value: tests
//! clone, compare and hash it, repeat its runs, and explore all of its states.
//!
//! # Where to find it
//!
//! | question | open |
//! | --- | --- |
//! | When is a vote granted? | `election`: [`Raft::answer_vote`], and [`Raft::answer_pre_vote`] for pre-votes |
//! | When does a member campaign? | `election`: [`Raft::tick`], [`Raft::start_pre_vote`], [`Raft::start_election`] |
//! | When does the commit index advance? | `commit`: [`Raft::advance_commit_index`] |
//! | May a member with an empty disk take part (bootstrap)? | `bootstrap`: [`BootstrapCheck`] |
//! | What does a leader send, and what does it count? | `leader`, `replication`, `progress` |
//! | When does a follower append or truncate entries? | `follower`: [`Raft::handle_append`] |
//! | How is a linearizable read confirmed, by a quorum or a lease? | `reads` |
//! | How do proposals reach the leader, and are applied once? | `proposals`, and `crate::base::model::dedup` |
//! | How does the membership change (joint consensus, learners)? | `membership`, `membership_history`, `voter_check` |
//! | How does another member take over the leadership? | `transfer` |
//! | When is a snapshot sent? | `snapshots` |
//! | Which messages count, and who handles them? | `receive` |
//! | What are the messages, inputs, outputs and settings? | `message`, `interface`, `config` |
//!
//! The other files are small parts with their own tests: `log`, `pending_syncs`, `quorum`, `leader_requests`,
//! `random`.
//!
//! # Rules
//!
//! - **Durable first.** A member asks for votes, votes, acknowledges entries or answers a new leader only
//!   when the term, vote and entries behind that are durable ([`Output::Send`]'s `after`). A leader counts
//!   its own copy of an entry only when it is durable.
//! - **Quorums overlap.** Each decision needs a majority of the voters and, while they change, a majority of
//!   the old voters too (`quorum`). A membership takes effect when it is appended, and loses it when it is
//!   truncated. At most one is not committed.
//! - **A leader commits entries of its own term.** Older entries are committed along with them.
//! - **Followers truncate only on conflict**, and never committed entries. A leader that no quorum answers
//!   truncates the entries of its own term that no other member has, and steps down.
//! - **Answers count only in their term.** Reads count only in heartbeat rounds that started after them.
//!
//! `invariants` lists what is asserted after each step.

mod bootstrap;
mod commit;
mod config;
mod election;
mod follower;
mod interface;
mod invariants;
mod leader;
mod leader_requests;
mod log;
mod membership;
mod membership_history;
mod message;
mod pending_syncs;
mod progress;
mod proposals;
mod quorum;
mod reads;
mod receive;
mod replication;
mod snapshots;
mod terms;
mod transfer;
mod voter_check;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use crate::base::model::random::Random;
use bootstrap::BootstrapCheck;
pub use bootstrap::InitialMemberReply;
pub use commit::is_initial_member;
pub use config::{BadSetting, Lease, RaftConfig};
use election::Election;
pub use interface::{
    DeadlineClock, InitialState, Input, LogSpace, Output, Proposal, ProposalError, Role, StopReason,
};
use leader::Leader;
use leader_requests::LeaderRequests;
use log::Log;
pub use membership::Change;
use membership_history::MembershipHistory;
pub use message::{AppendOutcome, Command, Envelope, LeaderError, LeaderResponse, Message, Request};
use pending_syncs::PendingSyncs;
use proposals::Proposals;
pub(crate) use quorum::is_quorum;
use reads::Reads;
use snapshots::Receiving;

use crate::base::model::entry::{Entry, EntryId, HardState, LogAppend, Membership};
use crate::base::model::ids::{BootId, LogIndex, MemberId, Term, Timestamp};
use crate::base::model::term_history::EntryMark;

/// Maximum plausible value of a counter that starts at 0. A greater one in a message or in the log is an
/// error.
const COUNTER_MAX: u64 = u64::MAX / 2;

/// Maximum difference between the boot ids of two consecutive starts. An owner may derive the first boot id
/// from a clock in nanoseconds. Its ids are then greater than those on a lost disk if each start took more
/// than a millisecond.
const BOOT_ID_STEP_MAX: u32 = 1 << 20;

/// Consensus core of one member.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Raft {
    id: MemberId,
    config: RaftConfig,
    random: Random,
    hard_state: HardState,
    /// Whether the hard state has changed since it was last written.
    is_unwritten: bool,
    /// Number of the log append that last wrote the hard state.
    hard_state_write: u64,
    log: Log,
    writes: PendingSyncs,
    /// Commit index: `applied <= committed <= last`.
    committed: LogIndex,
    applied: EntryId,
    /// Last entry that this member's newest snapshot covers. `last_snapshot <= applied`.
    last_snapshot: EntryId,
    memberships: MembershipHistory,
    state: State,
    /// Known leader of this term.
    leader: Option<MemberId>,
    election: Election,
    proposals: Proposals,
    reads: Reads,
    requests: LeaderRequests,
    receiving: Option<Receiving>,
    /// Space in the logs of members, without those that have [enough](LogSpace::Enough).
    spaces: BTreeMap<MemberId, LogSpace>,
    /// Check that an initial member with an empty disk makes before it takes part.
    bootstrap_check: Option<BootstrapCheck>,
    /// Whether this member takes no part any more.
    is_stopped: bool,
}

/// Role of a member, with the state that it needs.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum State {
    Follower,
    PreCandidate(election::Votes),
    Candidate {
        votes: election::Votes,
        /// Number of the log append with the candidate's own vote.
        write: u64,
    },
    Leader(Box<Leader>),
}

/// Sends messages of one member in one term.
#[derive(Clone, Copy)]
struct MessageSender {
    from: MemberId,
    term: Term,
}

impl MessageSender {
    /// Sends `message` at once.
    fn send(self, to: MemberId, message: Message, outputs: &mut Vec<Output>) {
        self.send_after(None, to, message, outputs);
    }

    fn send_after(self, after: Option<u64>, to: MemberId, message: Message, outputs: &mut Vec<Output>) {
        let envelope = Envelope { from: self.from, to, term: self.term, message };
        outputs.push(Output::Send { envelope, after });
    }
}

impl Raft {
    /// Creates the core of member `id`, as a follower. All of `known` is durable.
    ///
    /// `seed` must be random. Members then campaign at different times, and a disk with an old copy does not
    /// lead to a boot id that was used before.
    ///
    /// # Panics
    ///
    /// If `config` are invalid (see [`RaftConfig::check`]), or `known` is inconsistent.
    #[must_use]
    pub fn new(id: MemberId, config: RaftConfig, known: InitialState, seed: u64) -> Self {
        config.check().expect("the owner has checked the settings");
        let bootstrap_check =
            known.needs_bootstrap_check(id).then(|| BootstrapCheck::new(&known.membership(), id));
        let InitialState { mut hard_state, applied, committed, before, terms, memberships, last, .. } = known;
        assert!(
            before.index <= applied.index && applied.index <= last.index,
            "the applied index is outside the log"
        );
        let mut random = Random::new(seed);
        // The random step makes it unlikely that a disk with an old copy leads to a boot id that others know.
        let step = 1 + u64::from(random.between(0, BOOT_ID_STEP_MAX - 1));
        hard_state.boot = BootId::new(hard_state.boot.get().saturating_add(step));
        let mut memberships = MembershipHistory::new(memberships);
        let committed = committed.max(applied.index).min(last.index);
        memberships.forget_before(committed);
        Self {
            id,
            election: Election::new(&config, &mut random, hard_state.term),
            config,
            random,
            hard_state,
            is_unwritten: true,
            hard_state_write: 0,
            log: Log::new(before, terms, last),
            writes: PendingSyncs::new(last.index),
            committed,
            applied,
            last_snapshot: before,
            memberships,
            state: State::Follower,
            leader: None,
            proposals: Proposals::new(hard_state.boot),
            reads: Reads::default(),
            requests: LeaderRequests::default(),
            receiving: None,
            spaces: BTreeMap::new(),
            bootstrap_check,
            is_stopped: false,
        }
    }

    /// Handles one input, and appends the resulting outputs. `now` is log time: see the duties of the owner
    /// in `interface`.
    pub fn step(&mut self, now: Timestamp, input: Input, outputs: &mut Vec<Output>) {
        let before = cfg!(debug_assertions).then(|| (self.before_step(), outputs.len()));
        match input {
            Input::Tick => self.tick(now, outputs),
            Input::Campaign => self.campaign(outputs),
            Input::Receive(envelope) => self.receive(now, envelope, outputs),
            Input::Connected(member) => self.connected(member, outputs),
            Input::Disconnected(member) => self.disconnected(member),
            Input::Propose(commands) => self.propose(now, commands, outputs),
            Input::Read { token } => self.read(token, outputs),
            Input::Ask { token, request } => self.handle_request(now, token, request, outputs),
            Input::Persisted(sequence) => self.persisted(now, sequence, outputs),
            Input::PersistFailed => self.stop(None, outputs),
            Input::BootstrapReplies(answers) => self.handle_initial_member_replies(answers, outputs),
            Input::LaterBootFound => self.stop(Some(StopReason::LostData), outputs),
            Input::Retire => self.stop(Some(StopReason::Retired), outputs),
            Input::Loaded { member, entries } => self.loaded(now, member, entries, outputs),
            Input::Backlog(bytes) => self.proposals.backlog = bytes,
            Input::Space { member, space } => self.note_space(member, space),
            Input::Flush => self.send_commit_index(now, outputs),
            Input::SnapshotWritten(snapshot) => self.snapshot_written(snapshot, outputs),
            Input::Released(upto) => self.log.release(upto.min(self.last_snapshot.index)),
            Input::ChunkFailed { member } => self.chunk_failed(member, outputs),
            Input::ChunkStored { snapshot, offset } => self.chunk_stored(snapshot, offset, outputs),
            Input::SnapshotStored { snapshot, membership, time, applied_sequence } => {
                self.snapshot_stored(snapshot, membership, time, applied_sequence, outputs);
            }
        }
        self.serve_callers(now, outputs);
        self.write_hard_state(outputs);
        self.check_invariants();
        if let Some((before, first)) = before {
            before.check(self, &outputs[first..]);
        }
    }

    /// Becomes a follower of `leader`, if known, in this term or a newer one.
    fn become_follower(&mut self, term: Term, leader: Option<MemberId>) {
        debug_assert!(term >= self.hard_state.term);
        if term > self.hard_state.term {
            self.hard_state = HardState { term, vote: None, ..self.hard_state };
            self.is_unwritten = true;
        }
        if !matches!(self.state, State::Follower) {
            self.stop_leading();
            self.state = State::Follower;
        }
        if self.leader != leader {
            self.leader = leader;
            self.proposals.reset_sent();
            self.reads.reset_sent();
        }
        self.election.restart(&self.config, &mut self.random);
    }

    fn persisted(&mut self, now: Timestamp, sequence: u64, outputs: &mut Vec<Output>) {
        if !self.writes.confirm(sequence) {
            return;
        }
        self.finish_bootstrap();
        self.count_own_vote(now, outputs);
        if let State::Leader(_) = self.state {
            self.advance_commit_index(now, outputs);
        }
        self.apply_committed(outputs);
    }

    /// Requests a log append, and adds the hard state if it has changed. Returns the number of the append.
    fn persist(&mut self, mut write: LogAppend, outputs: &mut Vec<Output>) -> u64 {
        let has_hard_state = std::mem::take(&mut self.is_unwritten);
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
        if self.is_unwritten && !self.is_stopped {
            self.persist(LogAppend::default(), outputs);
        }
    }

    /// Sends `message` when all log appends so far are durable.
    fn send_when_durable(&mut self, to: MemberId, message: Message, outputs: &mut Vec<Output>) {
        self.write_hard_state(outputs);
        self.message_sender().send_after(self.writes.newest(), to, message, outputs);
    }

    /// Whether the current term and vote are durable.
    fn is_hard_state_durable(&self) -> bool {
        !self.is_unwritten && self.writes.is_durable(self.hard_state_write)
    }

    fn message_sender(&self) -> MessageSender {
        MessageSender { from: self.id, term: self.hard_state.term }
    }

    /// Stops taking part: this member no longer leads, votes or answers.
    fn stop(&mut self, why: Option<StopReason>, outputs: &mut Vec<Output>) {
        if self.is_stopped {
            return;
        }
        self.is_stopped = true;
        self.stop_leading();
        self.state = State::Follower;
        self.leader = None;
        self.receiving = None;
        self.bootstrap_check = None;
        outputs.extend(why.map(Output::Stopped));
        self.refuse_all(outputs);
    }

    /// Whether the boot id is durable. Only then may other members learn it. The first log append contains
    /// it.
    fn is_booted(&self) -> bool {
        self.writes.is_durable(1)
    }

    /// Returns the role of this member.
    #[must_use]
    pub fn role(&self) -> Role {
        match self.state {
            State::Follower => Role::Follower,
            State::PreCandidate(_) => Role::PreCandidate,
            State::Candidate { .. } => Role::Candidate,
            State::Leader(_) => Role::Leader,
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

    /// Returns term, vote, boot id and minimum log position.
    #[must_use]
    pub fn hard_state(&self) -> HardState {
        self.hard_state
    }

    /// Returns the boot id of this start, which is greater than all before. Other members learn it when the
    /// first log append is durable.
    #[must_use]
    pub fn boot(&self) -> BootId {
        self.hard_state.boot
    }

    /// Returns the newest membership, committed or not. The owner connects to these members.
    #[must_use]
    pub fn membership(&self) -> &Membership {
        self.memberships.current()
    }

    /// Returns the log position of that membership, for [`Request::Change`].
    #[must_use]
    pub fn membership_index(&self) -> LogIndex {
        self.memberships.index()
    }

    /// Returns the membership at the last applied entry, for a snapshot.
    #[must_use]
    pub fn applied_membership(&self) -> &Membership {
        self.memberships.as_of(self.applied.index).1
    }

    /// Returns the last entry of the log.
    #[must_use]
    pub fn last(&self) -> EntryId {
        self.log.last()
    }

    /// Returns the term of the entry at `index`, if the log has it.
    #[must_use]
    pub fn term_at(&self, index: LogIndex) -> Option<Term> {
        self.log.term_at(index)
    }

    /// Returns the entry at `index`, unless it is only on disk.
    #[must_use]
    pub fn entry_in_memory(&self, index: LogIndex) -> Option<&Entry> {
        self.log.from(index).next().filter(|entry| entry.id.index == index)
    }

    /// Iterates over the first entries of the terms after `term`, which is that of the last applied entry or a later one.
    pub fn term_starts_after(&self, term: Term) -> impl Iterator<Item = EntryMark> {
        self.log.terms().starts_after(term)
    }

    /// Returns the last position up to which the log is durable here.
    #[must_use]
    pub fn durable(&self) -> LogIndex {
        self.writes.durable()
    }

    /// Returns the known commit index.
    #[must_use]
    pub fn committed(&self) -> LogIndex {
        self.committed
    }

    /// Returns the last entry that was passed to the owner to apply.
    #[must_use]
    pub fn applied(&self) -> EntryId {
        self.applied
    }

    /// Returns the last entry that another member has acknowledged. `None` if this member does not lead.
    #[must_use]
    pub fn matched(&self, member: MemberId) -> Option<LogIndex> {
        self.progress_of(member).map(|progress| progress.matched)
    }

    /// Whether this member leads, and `member` has answered it within an election timeout.
    #[must_use]
    pub fn is_answered_by(&self, member: MemberId) -> bool {
        self.progress_of(member).is_some_and(|progress| progress.is_active(&self.config))
    }

    /// Whether this member leads, and `member` keeps up well enough to vote.
    #[must_use]
    pub fn has_caught_up(&self, member: MemberId) -> bool {
        self.progress_of(member).is_some_and(|progress| progress.has_caught_up(&self.config))
    }

    fn progress_of(&self, member: MemberId) -> Option<&progress::Progress> {
        match &self.state {
            State::Leader(leader) => leader.peers.get(&member),
            _ => None,
        }
    }

    /// Whether this member takes no part any more.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.is_stopped
    }

    /// Returns a copy in which all timers have just started. A search that lets events happen at any time
    /// uses it to compare states.
    #[must_use]
    pub fn without_time(&self) -> Self {
        let mut timeless = self.clone();
        timeless.random = Random::new(0);
        timeless.election = Election::new(&self.config, &mut timeless.random, Term::default());
        timeless.proposals.reset_sent();
        timeless
    }

    /// Returns the log time of an entry that this member would append at `now`. Deadlines are compared with
    /// it.
    #[must_use]
    pub fn log_time(&self, now: Timestamp) -> Timestamp {
        self.log.time().max(now)
    }
}
