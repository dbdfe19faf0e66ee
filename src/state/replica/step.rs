//! Steps of a replica: each handles an input and everything that follows from it.

use std::borrow::Cow;
use std::sync::Arc;

use super::apply::{Outcomes, Ran};
use super::background::SyncJob;
use super::clock::ClockReading;
use super::{Answer, Input, Output, Outputs, Proposal, Replica};
use crate::base::model::entry::{Entry, LogAppend, Payload};
use crate::base::model::ids::{LogIndex, MemberId, Term, Timestamp};
use crate::consensus::raft::{self, Envelope, Message};
use crate::consensus::wal::{Identity, WalError};

/// Maximum size of the entries that are read from the log at once to be applied.
const APPLIED_BYTES: u64 = 1 << 20;

/// Log time in an append or a heartbeat of a leader.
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
    pub fn step(&mut self, reading: ClockReading, input: Input, outputs: &mut dyn Outputs) {
        let now = self.read_clocks(reading);
        match input {
            Input::Tick => self.tick(now, outputs),
            Input::Campaign => self.step_raft(now, raft::Input::Campaign, outputs),
            Input::Receive(envelope) => {
                let leader_time = LeaderTime::of(&envelope);
                self.receive(now, envelope, outputs);
                self.follow_log_time(reading, leader_time);
            }
            Input::Connected(member) => self.step_raft(now, raft::Input::Connected(member), outputs),
            Input::Disconnected(member) => self.step_raft(now, raft::Input::Disconnected(member), outputs),
            Input::Propose { token, command } if self.wal.is_none() && self.failure.is_none() => {
                self.propose_in_memory(now, token, command, outputs);
            }
            Input::Propose { token, command } => {
                self.propose(now, [(Some(token), command.into())], outputs);
            }
            Input::ProposeAll(all) => {
                let limited = all.into_iter().map(|Proposal { token, command, timeout }| {
                    (Some(token), raft::Proposal { command, deadline: Some(reading.deadline(timeout)) })
                });
                self.propose(now, limited.collect::<Vec<_>>(), outputs);
            }
            Input::Read { token } => self.step_raft(now, raft::Input::Read { token }, outputs),
            Input::Ask { token, request } => {
                self.step_raft(now, raft::Input::Ask { token, request }, outputs)
            }
            Input::Space { member, report } => self.handle_space_report(now, member, report, outputs),
            Input::BootstrapReplies(answers) => {
                self.step_raft(now, raft::Input::BootstrapReplies(answers), outputs)
            }
            Input::Retire => self.step_raft(now, raft::Input::Retire, outputs),
            Input::Synced(Ok(sequence)) => self.synced(now, sequence, outputs),
            Input::Synced(Err(error)) => {
                if let Some(input) = self.fail(error, outputs) {
                    self.step_raft(now, input, outputs);
                }
            }
            Input::Done(done) => {
                if let Some(input) = self.done(done.0, outputs) {
                    self.step_raft(now, input, outputs);
                }
                self.discard_unused_snapshot(outputs);
            }
        }
        if self.raft.role() == raft::Role::Leader {
            self.continue_log_time(reading);
        } else {
            self.clock.note_applied(reading, self.replicated.time);
            for token in self.proposals.take_unnumbered() {
                answer(Some(token), Answer::Unknown, outputs);
            }
        }
    }

    /// Starts a sync of new log appends, and maintains the log. The owner calls this when no more inputs
    /// wait.
    pub fn flush(&mut self, reading: ClockReading, outputs: &mut dyn Outputs) {
        let now = self.read_clocks(reading);
        if self.is_blocked() {
            self.retry_blocked(now, outputs);
        }
        if !self.config.defers_syncs || self.writes.has_mark() {
            outputs.extend(self.begin_sync().map(Output::Sync));
        }
        if !self.config.is_standalone {
            self.step_raft(now, raft::Input::Flush, outputs);
        }
        if let Some(upto) = self.release()
            && !self.is_waiting_for_term()
        {
            self.step_raft(now, raft::Input::Released(upto), outputs);
        }
        self.maintain_log(outputs);
    }

    /// Starts a sync of new log appends, unless one is in progress. The result is for [`Input::Synced`].
    pub(crate) fn begin_sync(&mut self) -> Option<SyncJob> {
        let wal = self.wal.as_mut().filter(|_| self.failure.is_none())?;
        let (sequence, messages) = self.writes.begin_sync()?;
        Some(SyncJob { sequence, syncer: wal.syncer(), messages })
    }

    /// Passes a reading of the clocks to the parts that need it. Returns log time.
    fn read_clocks(&mut self, reading: ClockReading) -> Timestamp {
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
        // A leader with version 1 of the protocol sends its own clock, which may be behind log time. Entries that
        // are not committed do not count: this leader may not have them.
        self.clock.follow(reading, term, time.max(self.replicated.time), has_entry);
    }

    /// Continues log time as the leader, from the newest entry if that is later than the known time.
    fn continue_log_time(&mut self, reading: ClockReading) {
        let time = self.log_time(reading);
        self.clock.lead(reading, self.raft.hard_state().term, time);
    }

    /// Proposes a command in a replica without a log. If the core is alone, no input or output of it is needed.
    fn propose_in_memory(
        &mut self,
        now: Timestamp,
        token: u64,
        command: Arc<[u8]>,
        outputs: &mut dyn Outputs,
    ) {
        match self.raft.commit_in_memory(now, command) {
            Ok(entry) => {
                self.proposals.add_unnumbered(entry.id.term, Some(token));
                if let Some(input) = self.apply(Cow::Borrowed(&[entry]), outputs) {
                    self.step_raft(now, input, outputs);
                }
            }
            Err(command) => self.propose(now, [(Some(token), command.into())], outputs),
        }
    }

    fn tick(&mut self, now: Timestamp, outputs: &mut dyn Outputs) {
        self.watch_space(now, outputs);
        self.step_raft(now, raft::Input::Tick, outputs);
        // The leader proposes a command without effect when keys are due, so that all members expire them at
        // the same entry.
        if self.raft.role() == raft::Role::Leader
            && !self.proposals.is_expiring()
            && self.state.is_anything_due(self.raft.log_time(now))
        {
            let command = Arc::clone(&self.config.raft.noop_command);
            self.propose(now, [(None, command.into())], outputs);
        }
    }

    fn synced(&mut self, now: Timestamp, sequence: u64, outputs: &mut dyn Outputs) {
        self.writes.synced(sequence);
        while let Some(envelope) = self.writes.release() {
            outputs.push(Output::Send(envelope));
        }
        self.step_raft(now, raft::Input::Persisted(sequence), outputs);
        if let Some(last_snapshot) = self.writes.take_mark() {
            self.marked(last_snapshot, outputs);
        }
    }

    /// Stops writing after an error. Pending log appends may be lost or not.
    pub(super) fn fail(&mut self, error: WalError, outputs: &mut dyn Outputs) -> Option<raft::Input> {
        if self.failure.is_some() {
            return None;
        }
        let error = Arc::new(error);
        self.failure = Some(Arc::clone(&error));
        if self.snapshots.is_taking_snapshot() || self.writes.has_mark() {
            outputs.push(Output::SnapshotWritten(Err(self.snapshots.note_failure(&error))));
        }
        for token in self.proposals.take_all() {
            answer(Some(token), Answer::Unknown, outputs);
        }
        self.refuse_blocked(outputs);
        outputs.push(Output::Failed(error));
        Some(raft::Input::PersistFailed)
    }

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
                self.writes.appended(sequence, write.snapshot);
                // A snapshot replaces the log before it only when its mark is durable.
                let is_deferred = self.config.defers_syncs && write.snapshot.is_none();
                is_deferred.then_some(raft::Input::Persisted(sequence))
            }
            Err(error) => self.fail(error, outputs),
        }
    }

    /// Applies committed entries, notifies watchers, and answers callers.
    fn apply(&mut self, entries: Cow<'_, [Entry]>, outputs: &mut dyn Outputs) -> Option<raft::Input> {
        let Self { state, replicated, proposals, config, .. } = self;
        if let Some(observer) = outputs.observer() {
            let applied = replicated.apply(state, &entries, |entry| proposals.take(entry), observer);
            return applied.err().and_then(|_| self.fail_to_decode(outputs));
        }
        let (mut callers, mut outcomes) = (Vec::new(), Outcomes::new());
        let caller_of = |entry: &Entry| {
            let token = proposals.take(entry)?;
            callers.push((token, entry.id, is_expired_proposal(entry, &config.raft.noop_command)));
            Some(token)
        };
        if replicated.apply(state, &entries, caller_of, &mut outcomes).is_err() {
            callers.into_iter().for_each(|(token, ..)| answer(Some(token), Answer::Unknown, outputs));
            return self.fail_to_decode(outputs);
        }
        outputs.push(Output::Applied(entries.into_owned()));
        for ((token, entry, is_expired_proposal), result) in callers.into_iter().zip(outcomes) {
            let written = match result {
                Ran::Changes(result) => Answer::Written { entry, result },
                Ran::V3(result) => Answer::WrittenV3 { entry, result },
            };
            // The leader withdraws a command that it has no space for.
            let withdrawn = || match self.why_refused() {
                Some(why) => Answer::NoSpace(why),
                None => Answer::Refused(raft::ProposalError::Late),
            };
            let result = if is_expired_proposal { withdrawn() } else { written };
            answer(Some(token), result, outputs);
        }
        None
    }

    fn fail_to_decode(&mut self, outputs: &mut dyn Outputs) -> Option<raft::Input> {
        let what = "a committed entry has no command that this version knows";
        self.fail(WalError::damaged(self.disk().path(""), 0_u64, what), outputs)
    }

    /// Reports a later boot of this member, if the applied entries contain one. Its disk then has an old
    /// copy. Peers ignore this boot, and rely on what the later one has acknowledged.
    fn check_later_boot(&self) -> Option<raft::Input> {
        let Identity { member, .. } = self.identity;
        let is_outlived = self.replicated.applied_proposals.has_later_boot(member, self.raft.boot());
        (is_outlived && !self.raft.is_stopped()).then_some(raft::Input::LaterBootFound)
    }

    /// Applies entries that are only in the log.
    fn apply_stored(
        &mut self,
        first: LogIndex,
        last: LogIndex,
        outputs: &mut dyn Outputs,
    ) -> Option<raft::Input> {
        let mut next = first;
        while next <= last {
            let entries = match self.stored_entries(next, last, APPLIED_BYTES) {
                Ok(entries) if !entries.is_empty() => entries,
                Ok(_) => {
                    let what = "the log lacks committed entries";
                    return self.fail(WalError::damaged(self.disk().path(""), 0_u64, what), outputs);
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

    /// Steps the core, and executes its outputs until there are none.
    pub(super) fn step_raft(&mut self, now: Timestamp, input: raft::Input, outputs: &mut dyn Outputs) {
        let mut raft_outputs = std::mem::take(&mut self.raft_outputs);
        self.raft.step(now, input, &mut raft_outputs);
        let mut next = 0;
        while next < raft_outputs.len() {
            let output = std::mem::replace(&mut raft_outputs[next], raft::Output::Apply(Vec::new()));
            if let Some(input) = self.execute(output, outputs) {
                self.raft.step(now, input, &mut raft_outputs);
            }
            next += 1;
        }
        raft_outputs.clear();
        self.raft_outputs = raft_outputs;
    }

    /// Executes one output of the core. Returns the input that answers it at once.
    fn execute(&mut self, output: raft::Output, outputs: &mut dyn Outputs) -> Option<raft::Input> {
        use raft::Output as RaftOutput;
        match output {
            // The core assumes that its outputs were executed. After a failure they were not, so the tree may
            // be behind.
            RaftOutput::Apply(_) | RaftOutput::ApplyStored { .. } | RaftOutput::Install { .. }
                if self.failure.is_some() => {}
            RaftOutput::ReadReady { token } if self.failure.is_some() => {
                answer(Some(token), Answer::Refused(raft::ProposalError::Stopped), outputs);
            }
            RaftOutput::Persist { sequence, write } => return self.persist(sequence, &write, outputs),
            RaftOutput::Send { envelope, after } => {
                let free = match after {
                    None => Some(envelope),
                    Some(sequence) => self.writes.gate(sequence, envelope),
                };
                outputs.extend(free.map(Output::Send));
            }
            RaftOutput::Apply(entries) => {
                return self.apply(entries.into(), outputs).or_else(|| self.check_later_boot());
            }
            RaftOutput::ApplyStored { first, last } => {
                return self.apply_stored(first, last, outputs).or_else(|| self.check_later_boot());
            }
            RaftOutput::Refuse { commands, reason } => {
                let mut refused: Vec<_> = commands.iter().map(|_| self.proposals.take_newest()).collect();
                // Answered in the order of the proposals, so that retries keep it.
                refused.reverse();
                refused.into_iter().for_each(|token| answer(token, Answer::Refused(reason), outputs));
            }
            RaftOutput::ReadReady { token } => answer(Some(token), Answer::Readable, outputs),
            RaftOutput::ReadRefused { token, reason } => {
                answer(Some(token), Answer::Refused(reason), outputs)
            }
            RaftOutput::Answer { token, result } => answer(Some(token), Answer::FromLeader(result), outputs),
            RaftOutput::Load { member, first, last, bytes } => {
                return match self.stored_entries(first, last, bytes) {
                    Ok(entries) => Some(raft::Input::Loaded { member, entries }),
                    Err(error) if error.is_damage() => self.fail(error, outputs),
                    // The log may be readable later. The core asks again.
                    Err(_) => Some(raft::Input::Loaded { member, entries: Vec::new() }),
                };
            }
            RaftOutput::SendChunk { member, term, snapshot, offset, bytes } => {
                return self.send_chunk(member, term, snapshot, (offset, bytes), outputs);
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
                    answer(Some(token), Answer::Unknown, outputs);
                }
                self.refuse_blocked(outputs);
                outputs.push(Output::Stopped(stop));
            }
            RaftOutput::Fault { member, what } => outputs.push(Output::Fault { member, what }),
        }
        None
    }
}

/// Whether the entry replaces a proposal that no leader has accepted before its deadline.
fn is_expired_proposal(entry: &Entry, noop_command: &Arc<[u8]>) -> bool {
    entry.proposal_id.is_some()
        && matches!(&entry.payload, Payload::Command(command) if command == noop_command)
}

pub(super) fn answer(token: Option<u64>, answer: Answer, outputs: &mut dyn Outputs) {
    outputs.extend(token.map(|token| Output::Answer { token, answer }));
}
