//! A running member. Takes the place of `src/engine/cluster/driver/mod.rs`.

mod discovery;
mod membership;
mod sessions;
mod standing;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use spinney::internals::entry::EntryId;
use spinney::internals::lineage::{DataSummary, Gate, Lineage, OwnState, StopKind, StopReason};
use spinney::internals::raft::{self, Role};
use spinney::internals::replica::{BackgroundJob, CallerAnswer, Input, Output, Replica, SyncJob};
use spinney::internals::tree::{Command, Put, PutMode, Value};
use spinney::internals::{BootId, codec};
use spinney::{Key, LogIndex, MemberId};

use super::checks::check_stop;
use super::network::Frame;
use super::start::raft_config;
use super::truth::{Facts, Mark, Truth, writes_of};
use super::world::{Directory, address_of, clock};
use crate::simulation::random::Random;
use discovery::Discovery;
pub(super) use standing::Standing;

/// Token of requests whose result is not needed. Reads and writes have the tick at which they began.
const NO_TOKEN: u64 = 0;

pub(super) struct Process {
    machine: usize,
    pub(super) replica: Replica,
    pub(super) standing: Standing,
    pub(super) directory: Directory,
    gate: Gate,
    discovery: Discovery,
    /// The machine of each connected member.
    pub(super) connections: BTreeMap<MemberId, usize>,
    admitted: BTreeSet<MemberId>,
    newest_boots: BTreeMap<MemberId, BootId>,
    /// Frames to send, with the machines that they are for.
    pub(super) outbox: Vec<(usize, (Frame, Facts))>,
    sync: Option<SyncJob>,
    jobs: VecDeque<BackgroundJob>,
    recorded_commit: LogIndex,
    writes: Rc<[u64]>,
    /// Tick at which the newest linearizable read that was answered had begun.
    pub(super) answered_read: Option<u64>,
}

impl Process {
    pub(super) fn new(
        machine: usize,
        replica: Replica,
        mut standing: Standing,
        directory: Directory,
    ) -> Self {
        standing.addresses = vec![address_of(machine)];
        Self {
            machine,
            writes: writes_of(&replica),
            recorded_commit: replica.raft().committed(),
            replica,
            standing,
            directory,
            gate: Gate::new(&raft_config()),
            discovery: Discovery::default(),
            connections: BTreeMap::new(),
            admitted: BTreeSet::new(),
            newest_boots: BTreeMap::new(),
            outbox: Vec::new(),
            sync: None,
            jobs: VecDeque::new(),
            answered_read: None,
        }
    }

    /// Makes the new boot id durable, and begins to catch up.
    pub(super) fn begin(&mut self, truth: &mut Truth) {
        truth.log(format!("starts: {}", self.describe()));
        self.step(Input::Tick, truth);
        self.finish_sync(truth);
        let raft = self.replica.raft();
        if raft.membership().has_sole_voter(raft.id()) {
            self.step(Input::Campaign, truth);
        }
        self.answered_read = None;
        self.read(truth);
    }

    pub(super) fn facts(&self) -> Facts {
        Facts {
            machine: self.machine,
            history: self.directory.history,
            has_data: self.replica.state().tree().index().get() > 0,
            writes: Rc::clone(&self.writes),
            has_leader: self.replica.raft().leader().is_some(),
            is_unused: self.directory.is_unused,
        }
    }

    pub(super) fn describe(&self) -> String {
        let raft = self.replica.raft();
        let members: Vec<_> = raft
            .membership()
            .contacts
            .iter()
            .map(|(id, known)| format!("{id}@{}", known.peer_addresses.concat()))
            .collect();
        format!(
            "m{} as {} among {members:?}, {:?} in term {}, applied {} of {}, {:?}",
            self.machine,
            raft.id(),
            raft.role(),
            raft.hard_state().term,
            self.replica.applied().index,
            raft.last().index,
            self.directory.history
        )
    }

    pub(super) fn own_state(&self) -> OwnState {
        self.standing.own_state(&self.replica, |member| self.admitted.contains(&member))
    }

    pub(super) fn reports_second_cluster(&self) -> bool {
        self.standing.phases.second_clusters().next().is_some()
    }

    pub(super) fn is_leader(&self) -> bool {
        self.replica.raft().role() == Role::Leader
    }

    pub(super) fn tick(&mut self, truth: &mut Truth, random: &mut Random) {
        self.step(Input::Tick, truth);
        if !random.one_in(4) {
            self.finish_sync(truth);
        }
        if random.one_in(2)
            && let Some(job) = self.jobs.pop_front()
        {
            self.step(Input::Done(job.run()), truth);
        }
        if self.recorded_commit != self.replica.raft().committed() && random.one_in(2) {
            self.recorded_commit = self.replica.raft().committed();
            self.replica.record_commit_index();
        }

        let is_idle = self.replica.applied() == self.replica.raft().last() && self.replica.waiting() == 0;
        if self.is_leader() && is_idle && !self.facts().has_data {
            // The first leader has failed before its command was committed.
            let command = self.first_command(truth);
            self.propose(NO_TOKEN, &command, truth);
        }

        self.standing.phases.tick(&self.replica);
        self.gate.tick();
        self.greet_peers();
        self.tick_discovery(truth, random);
        if random.one_in(5) {
            self.update_own_entry(truth);
        }
    }

    fn finish_sync(&mut self, truth: &mut Truth) {
        let Some(job) = self.sync.take() else { return };
        // As in the engine, the messages that have waited for a sync do not pass the sender's gate.
        let result = job.run(|envelope| self.transmit(envelope.to, Frame::Raft(envelope, None)));
        self.step(Input::Synced(result), truth);
    }

    pub(super) fn write(&mut self, truth: &mut Truth) {
        if self.standing.phases.is_starting() || !self.facts().has_leader {
            return;
        }
        let key = Key::parse(&format!("/{}", truth.now)).unwrap();
        // Large enough to fill segments, so that a snapshot shortens the log.
        let value = Value::new(vec![0; 400]);
        let put = Put { key, mode: PutMode::Set, value, ttl_ms: None, dir: false, refresh: false };
        self.propose(truth.now, &Command::Put(put), truth);
    }

    pub(super) fn read(&mut self, truth: &mut Truth) {
        self.step(Input::Read { token: truth.now }, truth);
    }

    pub(super) fn take_snapshot(&mut self, truth: &mut Truth) {
        let mut outputs = Vec::new();
        self.replica.snapshot_now(&mut outputs);
        self.execute(outputs, truth);
    }

    fn propose(&mut self, token: u64, command: &Command, truth: &mut Truth) {
        self.step(Input::Propose { token, command: codec::encode(command).into() }, truth);
    }

    pub(super) fn step(&mut self, input: Input, truth: &mut Truth) {
        let now = clock(self.machine, truth.now);
        let was_new = self.replica.raft().last() == EntryId::default();
        let was_leader = self.is_leader();
        let mut outputs = Vec::new();
        self.replica.step(now, input, &mut outputs);

        if was_new && self.is_leader() {
            let command = codec::encode(&self.first_command(truth)).into();
            self.replica.step(now, Input::Propose { token: NO_TOKEN, command }, &mut outputs);
        }
        if !was_leader && self.is_leader() {
            truth.log(format!("leads: {}", self.describe()));
        }
        self.replica.flush(now, &mut outputs);
        self.execute(outputs, truth);
    }

    /// Begins a history, and returns the command that stamps it.
    fn first_command(&mut self, truth: &mut Truth) -> Command {
        self.directory.history = Some(truth.begin_history(None));
        let now = clock(self.machine, truth.now).wall;
        Command::BeginLineage(Lineage::stamped(self.replica.identity().cluster, now.get(), now))
    }

    fn execute(&mut self, outputs: Vec<Output>, truth: &mut Truth) {
        for output in outputs {
            match output {
                Output::Send(envelope) => self.send(envelope, truth),
                Output::Sync(job) => self.sync = Some(job),
                Output::Run(job) => self.jobs.push_back(job),
                Output::Answer { token, answer: CallerAnswer::Readable } => {
                    self.answered_read = self.answered_read.max(Some(token))
                }
                Output::Answer { token, answer: CallerAnswer::Written { .. } } if token != NO_TOKEN => {
                    truth.acknowledged.push(token)
                }
                Output::Answer { .. } | Output::SnapshotWritten(_) => {}
                Output::Applied(_) => self.update_writes(),
                Output::Installed(_) => {
                    truth.reached.insert(Mark::InstalledSnapshot);
                    self.update_writes();
                }
                Output::Stopped(reason) => self.handle_stop(reason, truth),
                Output::Failed(error) => panic!("the log of m{} has failed: {error}", self.machine),
                Output::Fault { member, what } => assert!(truth.has_tampered, "{member}: {what}"),
            }
        }
    }

    fn update_writes(&mut self) {
        let writes = writes_of(&self.replica);
        assert!(
            writes.starts_with(&self.writes),
            "rule 4: applied writes were replaced at {}",
            self.describe()
        );
        self.directory.has_writes = !writes.is_empty();
        self.writes = writes;
    }

    fn handle_stop(&mut self, reason: raft::StopReason, truth: &mut Truth) {
        let kind = match reason {
            raft::StopReason::Removed if self.standing.rejoins => {
                self.standing.is_forgotten = true;
                return;
            }
            raft::StopReason::Removed => StopKind::Removed,
            raft::StopReason::LostData => StopKind::LostData,
            raft::StopReason::MustRejoin => StopKind::MustRejoin,
            raft::StopReason::Retired => return,
        };
        self.retire_for(kind, truth);
    }

    fn retire_for(&mut self, kind: StopKind, truth: &mut Truth) {
        let reason = StopReason::of_kind(kind, &self.standing.config, &DataSummary::of(&self.replica));
        self.retire(&reason, None, truth);
    }

    /// Stops this member. `cause` is the member whose profile has led to that.
    fn retire(&mut self, reason: &StopReason, cause: Option<&Facts>, truth: &mut Truth) {
        if self.standing.stopped.is_some() {
            return;
        }
        let mut own = self.facts();
        // A member that is starting has answered no client yet.
        own.has_leader &= !self.standing.phases.is_starting();
        check_stop(truth, reason.kind(), self.replica.raft().id(), &own, cause);

        self.standing.stop(reason, &mut self.directory);
        self.step(Input::Retire, truth);
        self.gate.greet_all_again();
        self.greet_peers();
    }
}
