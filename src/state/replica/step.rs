//! The main loop of a replica: passes each input to the Raft core, and executes the outputs that the core
//! returns.

use std::borrow::Cow;
use std::sync::Arc;

use super::background::SyncJob;
use super::clock::ClockReading;
use super::lag_file::LagFile;
use super::{CallerCommand, CallerResponse, Outputs, Replica, ReplicaInput, ReplicaOutput};
use crate::base::model::entry::{Entry, EntryId, LogAppend, Payload};
use crate::base::model::ids::{LogIndex, MemberId, Term, Timestamp};
use crate::base::options::TREE_BYTES;
use crate::consensus::raft::{self, Envelope, LeaderError, LeaderResponse, Message};
use crate::consensus::wal::{Identity, WalError};

/// Maximum size of the entries that are read from the log at once to be applied.
const APPLY_BATCH_BYTES_MAX: u64 = 1 << 20;

/// The log time that a leader has attached to an append or a heartbeat.
struct LeaderTime {
    leader: MemberId,
    term: Term,
    time: Timestamp,
}

impl LeaderTime {
    fn of(envelope: &Envelope) -> Option<Self> {
        let Envelope { from, term, ref message, .. } = *envelope;
        let &Message::Append { clock, .. } = message else { return None };
        Some(Self { leader: from, term, time: clock })
    }
}

impl Replica {
    /// Handles one input, and appends the resulting outputs.
    pub fn step(&mut self, reading: ClockReading, input: ReplicaInput, outputs: &mut dyn Outputs) {
        if cfg!(debug_assertions) {
            self.open_requests.add(&input);
        }
        self.checked(outputs, |replica, outputs| replica.handle_input(reading, input, outputs));
    }

    fn handle_input(&mut self, reading: ClockReading, input: ReplicaInput, outputs: &mut dyn Outputs) {
        let now = self.read_clocks(reading);
        match input {
            ReplicaInput::Tick => self.tick(now, outputs),
            ReplicaInput::Campaign => self.step_raft(now, raft::Input::Campaign, outputs),
            ReplicaInput::Receive(envelope) => {
                let leader_time = LeaderTime::of(&envelope);
                self.receive(now, envelope, outputs);
                self.follow_log_time(reading, leader_time);
            }
            ReplicaInput::Connected(member) => self.step_raft(now, raft::Input::Connected(member), outputs),
            ReplicaInput::Disconnected(member) => {
                self.step_raft(now, raft::Input::Disconnected(member), outputs)
            }
            ReplicaInput::Propose { token, command } if self.is_durable_at_once(&command) => {
                self.propose_at_once(now, token, command, outputs);
            }
            ReplicaInput::Propose { token, command } => {
                self.propose(now, [(Some(token), command.into())], outputs);
            }
            ReplicaInput::ProposeAll(all) => {
                let limited = all.into_iter().map(|CallerCommand { token, command, timeout }| {
                    (Some(token), raft::Proposal { command, deadline: Some(reading.deadline(timeout)) })
                });
                self.propose(now, limited.collect::<Vec<_>>(), outputs);
            }
            ReplicaInput::Read { token } => self.step_raft(now, raft::Input::Read { token }, outputs),
            ReplicaInput::LeaderRequest { token, request } => {
                self.step_raft(now, raft::Input::LeaderRequest { token, request }, outputs)
            }
            ReplicaInput::Space { member, report } => self.handle_space_report(now, member, report, outputs),
            ReplicaInput::BootstrapResponses(responses) => {
                self.step_raft(now, raft::Input::BootstrapResponses(responses), outputs)
            }
            ReplicaInput::Retire => self.step_raft(now, raft::Input::Retire, outputs),
            ReplicaInput::Synced(Ok(sequence)) => self.handle_synced(now, sequence, outputs),
            ReplicaInput::Synced(Err(error)) => {
                if let Some(input) = self.fail(error, outputs) {
                    self.step_raft(now, input, outputs);
                }
            }
            ReplicaInput::JobDone(done) => {
                if let Some(input) = self.handle_job_outcome(done.0, outputs) {
                    self.step_raft(now, input, outputs);
                }
                self.discard_unused_snapshot(outputs);
            }
        }

        if !self.changes.is_empty() {
            self.complete_pending_changes(outputs);
        }

        if self.raft.role() == raft::Role::Leader {
            self.continue_log_time(reading);
        } else {
            self.clock.note_applied(reading, self.replicated.time);

            // Only a leader that is the sole member makes proposals without a number. They cannot be retried
            // safely, so their outcome is unknown once it has stepped down.
            for token in self.proposals.take_unnumbered() {
                respond(Some(token), CallerResponse::Unknown, outputs);
            }
        }
    }

    /// Starts an fsync of the new log appends, retries proposals that wait for space, and starts a snapshot
    /// if one is due. The owner calls this when no more inputs are waiting, so that one fsync covers many
    /// writes.
    pub fn flush(&mut self, reading: ClockReading, outputs: &mut dyn Outputs) {
        self.checked(outputs, |replica, outputs| replica.start_due_work(reading, outputs));
    }

    fn start_due_work(&mut self, reading: ClockReading, outputs: &mut dyn Outputs) {
        let now = self.read_clocks(reading);

        if self.has_delayed_writes() {
            self.retry_delayed(now, outputs);
        }

        // A snapshot mark is fsynced even if fsyncs are deferred, because the log cannot shrink until the
        // mark is durable.
        let needs_sync = !self.config.defers_syncs || self.pending_syncs.has_mark();
        if needs_sync && let Some(job) = self.begin_sync() {
            outputs.push(ReplicaOutput::Sync(job));
        }
        if !self.config.is_standalone {
            self.step_raft(now, raft::Input::Flush, outputs);
        }

        if let Some(upto) = self.release_old_entries()
            && !self.is_waiting_for_term()
        {
            self.step_raft(now, raft::Input::Released(upto), outputs);
        }
        self.maintain_log(outputs);
    }

    /// Records how far log time is behind the wall clock. The lag becomes durable with the next fsync of the
    /// log.
    pub(crate) fn record_lag(&mut self, reading: ClockReading) {
        if let Some(file) = &mut self.lag_file
            && let Some(lag) = self.clock.lag(reading)
        {
            file.update(lag);
        }
    }

    /// Returns a job that fsyncs the new log appends. Pass its result back as [`ReplicaInput::Synced`].
    /// Returns `None` if there is nothing to fsync, an fsync is in progress, or the log has failed.
    pub fn begin_sync(&mut self) -> Option<SyncJob> {
        if self.failure.is_some() {
            return None;
        }
        let wal = self.wal.as_mut()?;
        let (sequence, messages) = self.pending_syncs.begin_sync()?;
        let lag_file = self.lag_file.as_mut().and_then(LagFile::take_unsynced);
        Some(SyncJob { sequence, syncer: wal.syncer(), lag_file, messages })
    }

    /// Passes a reading of the clocks to the parts that need it. Returns log time.
    fn read_clocks(&mut self, reading: ClockReading) -> Timestamp {
        // The lag comes first, because the process may be killed right after an append.
        self.record_lag(reading);
        self.snapshots.set_time(reading.running);
        self.raft.set_deadline_clock(self.clock.deadline_clock(reading));
        self.clock.now(reading)
    }

    /// Adopts the log time of a message, if this member follows its sender.
    fn follow_log_time(&mut self, reading: ClockReading, leader_time: Option<LeaderTime>) {
        let Some(LeaderTime { leader, term, time }) = leader_time else { return };
        if self.raft.leader() != Some(leader) || self.raft.hard_state().term != term {
            return;
        }
        let has_entry = self.raft.last().term == term;
        // A leader that speaks version 1 of the protocol sends its own clock, which may be behind log time.
        // So use at least the time of the last applied entry. Uncommitted entries are ignored, because this
        // leader may not have them.
        self.clock.follow(reading, term, time.max(self.replicated.time), has_entry);
    }

    /// Updates the leader's log clock. If the newest entry in the log is later than the clock, the clock
    /// moves forward to that entry's time.
    fn continue_log_time(&mut self, reading: ClockReading) {
        let time = self.log_time(reading);
        self.clock.lead(reading, self.raft.hard_state().term, time);
    }

    /// Whether `command` has to wait neither for an fsync nor for space in the log.
    fn is_durable_at_once(&mut self, command: &[u8]) -> bool {
        self.failure.is_none()
            && (self.wal.is_none() || self.config.defers_syncs && self.has_space_for(command))
    }

    /// Proposes a command that [is durable at once](Self::is_durable_at_once). If this is the only member and it is
    /// idle, a fast path commits and applies the command directly. Otherwise the command takes the normal path through
    /// Raft.
    fn propose_at_once(&mut self, now: Timestamp, token: u64, command: Arc<[u8]>, outputs: &mut dyn Outputs) {
        let (sequence, entry) = match self.raft.commit_at_once(now, command) {
            Ok(committed) => committed,
            Err(command) => return self.propose(now, [(Some(token), command.into())], outputs),
        };
        self.proposals.add_unnumbered(entry.id.term, Some(token));

        let failure = if self.wal.is_none() {
            self.apply(Cow::Borrowed(&[entry]), outputs)
        } else {
            let write = LogAppend { entries: vec![entry], ..LogAppend::default() };
            match self.persist(sequence, &write, outputs) {
                Some(raft::Input::Persisted(_)) => self.apply(write.entries.into(), outputs),
                failure => failure,
            }
        };
        if let Some(input) = failure {
            self.step_raft(now, input, outputs);
        }
    }

    fn tick(&mut self, now: Timestamp, outputs: &mut dyn Outputs) {
        self.monitor_space(now, outputs);
        self.step_raft(now, raft::Input::Tick, outputs);
        // When keys are due to expire, the leader proposes a no-op. Its entry carries the current log time,
        // so all members expire the keys at the same position in the log.
        if self.raft.role() == raft::Role::Leader
            && !self.proposals.is_expiring()
            && self.state.is_anything_due(self.raft.log_time(now))
        {
            let command = Arc::clone(&self.config.raft.noop_command);
            self.propose(now, [(None, command.into())], outputs);
        }
    }

    /// Handles a finished fsync, which has made all log appends up to `sequence` durable.
    fn handle_synced(&mut self, now: Timestamp, sequence: u64, outputs: &mut dyn Outputs) {
        self.pending_syncs.finish_sync(sequence);
        while let Some(envelope) = self.pending_syncs.take_sendable() {
            outputs.push(ReplicaOutput::Send(envelope));
        }
        self.step_raft(now, raft::Input::Persisted(sequence), outputs);
        if let Some(last_snapshot) = self.pending_syncs.take_mark() {
            self.handle_durable_mark(last_snapshot, outputs);
        }
    }

    /// Marks the log as failed, so that nothing more is written, and responds to all waiting writers. Appends
    /// that were not fsynced may or may not survive.
    ///
    /// Returns the input that tells the Raft core about the failure, or `None` if the log had already failed.
    pub(super) fn fail(&mut self, error: WalError, outputs: &mut dyn Outputs) -> Option<raft::Input> {
        if self.failure.is_some() {
            return None;
        }
        let error = Arc::new(error);
        self.failure = Some(Arc::clone(&error));
        if self.snapshots.is_taking_snapshot() || self.pending_syncs.has_mark() {
            outputs.push(ReplicaOutput::SnapshotWritten(Err(self.snapshots.note_failure(&error))));
        }
        for token in self.proposals.take_all() {
            respond(Some(token), CallerResponse::Unknown, outputs);
        }
        self.refuse_delayed(outputs);
        outputs.push(ReplicaOutput::Failed(error));
        Some(raft::Input::PersistFailed)
    }

    /// Appends `write` to the log. Returns an input for the Raft core if the outcome is already known, or
    /// `None` if the core has to wait for an fsync or the log had already failed.
    fn persist(
        &mut self,
        sequence: u64,
        write: &LogAppend,
        outputs: &mut dyn Outputs,
    ) -> Option<raft::Input> {
        if self.failure.is_some() {
            return None;
        }
        let Some(wal) = &mut self.wal else { return Some(raft::Input::Persisted(sequence)) };
        match wal.append(write) {
            Ok(()) => {
                self.pending_syncs.record_append(sequence, write.snapshot);
                // With deferred fsyncs, an append is reported as durable at once. A snapshot mark is the
                // exception, because the entries before the snapshot may be deleted only when the mark really
                // is on disk.
                let is_deferred = self.config.defers_syncs && write.snapshot.is_none();
                if is_deferred { Some(raft::Input::Persisted(sequence)) } else { None }
            }
            Err(error) => self.fail(error, outputs),
        }
    }

    /// Applies committed entries, notifies watchers, and responds to callers. If an entry cannot be decoded,
    /// returns the input that reports the failure to the Raft core.
    fn apply(&mut self, entries: Cow<'_, [Entry]>, outputs: &mut dyn Outputs) -> Option<raft::Input> {
        let Self { state, replicated, proposals, config, .. } = self;
        let mut withdrawn = Vec::new();
        let caller_of = |entry: &Entry| {
            if !is_withdrawn_proposal(entry, &config.raft.noop_command) {
                return proposals.take(entry);
            }
            withdrawn.extend(proposals.take_numbered(entry));
            None
        };
        let applied = replicated.apply(state, &entries, caller_of, outputs);

        for proposal in withdrawn {
            respond(proposal.token, self.why_withdrawn(proposal.deadline), outputs);
        }
        if applied.is_err() {
            let what = "a committed entry has no command that this version knows";
            return self.fail(WalError::corrupt(self.disk().path(""), 0_u64, what), outputs);
        }
        outputs.applied(entries);
        None
    }

    /// Returns the response for a command that was replaced by a no-op. The entry does not record the cause,
    /// but there are only three causes: the leader's log was full, which the leader reports; this member's
    /// Raft core saw `deadline` pass; or the leader's tree was full.
    fn why_withdrawn(&self, deadline: Option<Timestamp>) -> CallerResponse {
        if let Some(why) = self.why_refused() {
            return CallerResponse::NoSpace(why);
        }
        let now = self.raft.deadline_time(self.replicated.time);
        if deadline.is_some_and(|deadline| deadline < now) {
            return CallerResponse::Refused(raft::ProposalError::Late);
        }
        CallerResponse::NoSpace(format!("the tree of the leader cannot take the write ({TREE_BYTES})"))
    }

    /// Checks whether the applied entries contain a proposal that this member made under a higher boot id
    /// than its current one. If so, returns the input that tells the Raft core.
    ///
    /// This means that the member was started from an old copy of its disk. It must not continue, because its
    /// peers ignore the old boot id, and rely on entries that the later run has acknowledged.
    fn check_later_boot(&self) -> Option<raft::Input> {
        let Identity { member, .. } = self.identity;
        let has_later_boot = self.replicated.applied_proposals.has_later_boot(member, self.raft.boot());
        if has_later_boot && !self.raft.is_stopped() { Some(raft::Input::LaterBootFound) } else { None }
    }

    /// Reads the committed entries `first..=last` from disk, because the Raft core does not hold them in
    /// memory, and applies them. On an error, returns the input that reports the failure to the core.
    fn apply_stored(
        &mut self,
        first: LogIndex,
        last: LogIndex,
        outputs: &mut dyn Outputs,
    ) -> Option<raft::Input> {
        let mut next = first;
        while next <= last {
            let entries = match self.stored_entries(next, last, APPLY_BATCH_BYTES_MAX) {
                Ok(entries) if !entries.is_empty() => entries,
                Ok(_) => {
                    let what = "the log lacks committed entries";
                    return self.fail(WalError::corrupt(self.disk().path(""), 0_u64, what), outputs);
                }
                Err(error) => return self.fail(error, outputs),
            };
            next = LogIndex::new(next.get() + entries.len() as u64);
            if let Some(input) = self.apply(entries.into(), outputs) {
                return Some(input);
            }
        }
        None
    }

    /// Reads entries from the log, up to `bytes` bytes but at least one.
    fn stored_entries(&self, first: LogIndex, last: LogIndex, bytes: u64) -> Result<Vec<Entry>, WalError> {
        self.wal.as_ref().map_or(Ok(Vec::new()), |wal| wal.entries(first, last, bytes))
    }

    /// Passes `input` to the Raft core and executes all resulting outputs.
    pub(super) fn step_raft(&mut self, now: Timestamp, input: raft::Input, outputs: &mut dyn Outputs) {
        let mut raft_outputs = std::mem::take(&mut self.raft_outputs);
        self.raft.step(now, input, &mut raft_outputs);

        // Executing an output can step the core again, which appends more outputs. So iterate by position,
        // and leave an empty placeholder where an output is taken out.
        let mut to_self = Vec::new();
        let mut next = 0;
        while next < raft_outputs.len() {
            match std::mem::replace(&mut raft_outputs[next], raft::Output::Apply(Vec::new())) {
                raft::Output::Send { envelope, .. } if envelope.to == envelope.from => to_self.push(envelope),
                output => {
                    if let Some(input) = self.execute(output, outputs) {
                        self.raft.step(now, input, &mut raft_outputs);
                    }
                }
            }
            next += 1;
        }

        raft_outputs.clear();
        self.raft_outputs = raft_outputs;

        // A leader's own proposals are checked for space only now, when all earlier appends are in the log.
        for envelope in to_self {
            self.receive(now, envelope, outputs);
        }
    }

    /// Executes one output of the Raft core. If that has an immediate result, returns it as the core's next
    /// input.
    fn execute(&mut self, output: raft::Output, outputs: &mut dyn Outputs) -> Option<raft::Input> {
        use raft::Output as RaftOutput;
        match output {
            // The Raft core assumes that all its earlier outputs were executed. After a log failure the tree
            // may have missed entries, so it must neither apply further ones nor serve reads.
            RaftOutput::Apply(_) | RaftOutput::ApplyStored { .. } | RaftOutput::Install { .. }
                if self.failure.is_some() => {}
            RaftOutput::ReadReady { token } if self.failure.is_some() => {
                respond(Some(token), CallerResponse::Refused(raft::ProposalError::Stopped), outputs);
            }
            RaftOutput::Persist { sequence, write } => return self.persist(sequence, &write, outputs),
            RaftOutput::Send { envelope, after } => {
                let sendable = match after {
                    None => Some(envelope),
                    Some(sequence) => self.pending_syncs.hold_until_durable(sequence, envelope),
                };
                if let Some(envelope) = sendable {
                    outputs.push(ReplicaOutput::Send(envelope));
                }
            }
            RaftOutput::Apply(entries) => {
                return self.apply(entries.into(), outputs).or_else(|| self.check_later_boot());
            }
            RaftOutput::ApplyStored { first, last } => {
                return self.apply_stored(first, last, outputs).or_else(|| self.check_later_boot());
            }
            RaftOutput::Refuse { commands, reason } => {
                let mut refused: Vec<_> = commands.iter().map(|_| self.proposals.take_newest()).collect();
                // Respond to the oldest proposal first, so that callers retry in the original order.
                refused.reverse();
                for token in refused {
                    respond(token, CallerResponse::Refused(reason), outputs);
                }
            }
            RaftOutput::ReadReady { token } => respond(Some(token), CallerResponse::Readable, outputs),
            RaftOutput::ReadRefused { token, reason } => {
                respond(Some(token), CallerResponse::Refused(reason), outputs)
            }
            RaftOutput::LeaderResponse { token, result: Ok(LeaderResponse::Change { entry, added }) } => {
                self.changes.push(PendingChange { token, entry, added });
            }
            RaftOutput::LeaderResponse { token, result } => {
                respond(Some(token), CallerResponse::FromLeader(result), outputs)
            }
            RaftOutput::Load { member, first, last, bytes } => {
                return match self.stored_entries(first, last, bytes) {
                    Ok(entries) => Some(raft::Input::Loaded { member, entries }),
                    Err(error) if error.is_damage() => self.fail(error, outputs),
                    // The read error may be transient. Return no entries, and the Raft core will retry.
                    Err(_) => Some(raft::Input::Loaded { member, entries: Vec::new() }),
                };
            }
            RaftOutput::SendChunk { member, term, snapshot, offset, bytes } => {
                return self.send_chunk(member, term, snapshot, offset, bytes, outputs);
            }
            RaftOutput::StoreChunk { snapshot, offset, bytes, is_last } => {
                return self.store_chunk(snapshot, offset, &bytes, is_last, outputs);
            }
            RaftOutput::Install { snapshot } => {
                self.install(snapshot, outputs);
                return self.check_later_boot();
            }
            RaftOutput::Stopped(stop) => {
                for token in self.proposals.take_all() {
                    respond(Some(token), CallerResponse::Unknown, outputs);
                }
                self.refuse_delayed(outputs);
                outputs.push(ReplicaOutput::Stopped(stop));
            }
            RaftOutput::Fault { member, what } => outputs.push(ReplicaOutput::Fault { member, what }),
        }
        None
    }

    /// Responds to the membership changes whose entries were applied or replaced, or to all pending changes
    /// if this member has stopped.
    fn complete_pending_changes(&mut self, outputs: &mut dyn Outputs) {
        let applied = self.replicated.applied;
        let raft = &self.raft;
        self.changes.retain(|&PendingChange { token, entry, added }| {
            let is_passed = applied.index >= entry.index;
            if !is_passed && applied.term <= entry.term && !raft.is_stopped() {
                return true;
            }

            // A snapshot may have replaced the entry, so that only the term of a later entry is known.
            let term = raft.term_at(entry.index).unwrap_or(applied.term);
            let result = if is_passed && term == entry.term {
                Ok(LeaderResponse::Change { entry, added })
            } else {
                Err(LeaderError::Unanswered)
            };
            respond(Some(token), CallerResponse::FromLeader(result), outputs);
            false
        });
    }
}

/// Whether `entry` contains a no-op in place of a caller's command. This happens if no leader accepted the
/// command before its deadline, or if the leader had no space for it.
fn is_withdrawn_proposal(entry: &Entry, noop_command: &Arc<[u8]>) -> bool {
    entry.proposal_id.is_some()
        && matches!(&entry.payload, Payload::Command(command) if command == noop_command)
}

/// Sends `response` to the caller with this `token`. Does nothing if `token` is `None`, which means that no
/// caller is waiting.
pub(super) fn respond(token: Option<u64>, response: CallerResponse, outputs: &mut dyn Outputs) {
    if let Some(token) = token {
        outputs.push(ReplicaOutput::Response { token, response });
    }
}

/// A membership change that a leader has appended for a caller of this member. There are few, because a
/// leader makes only one change at a time.
///
/// The response to the caller is held back until the change's own entry is applied. The leader responds as
/// soon as it has appended the change. But the next leader may put another entry at that index, even an entry
/// that gives the same id to another server.
pub(super) struct PendingChange {
    token: u64,
    entry: EntryId,
    added: Option<MemberId>,
}
