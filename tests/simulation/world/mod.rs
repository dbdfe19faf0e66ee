//! The machines of a run, with their supervisor and their clients. All machines tick together.

pub(crate) mod actions;
mod calls;
mod disk_work;
mod machine;
mod network;
pub(crate) mod options;
pub(crate) mod oracle;
pub(crate) mod permanent_faults;
pub(crate) mod process;
mod rpc;
mod send_queue;
mod sockets;
pub(crate) mod workload;

use std::collections::BTreeSet;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use spinney::cluster::MemberId;
use spinney::internals::Random;
use spinney::internals::entry::{EntryId, Membership};
use spinney::internals::lineage::StopKind;
use spinney::internals::member::{SimulatedEnvironment, SteppedMember, simulate};
use spinney::internals::raft::{Message, Role};
use spinney::internals::replica::{ReplicaConfig, StartMode, UnopenedReplica};
use spinney::{Store, Timestamp};

use super::checks::lineage::{DivergenceChecker, MemberIdChecker};
use super::checks::log_time::LogTimeChecker;
use super::checks::raft::ElectionChecker;
use super::checks::reads::CatchUpChecker;
use super::checks::reference_log::ReferenceLog;
use super::checks::scope::Scope;
use super::checks::writes::{AvailabilityChecker, WriteChecker};
use super::plan::{Fault, Plan};
use crate::invariants::Invariant;
use crate::random::RandomExt;
pub(crate) use machine::{Directory, Exit, Machine, Pause};
use options::ClusterOptions;
pub(crate) use options::Options;
use oracle::{CoveragePoint, MemberFacts, Oracle, Timeline};
use process::{Outcome, Process};

/// The first machines are the initial members. The others join them, but the last one can also receive copies
/// of directories.
pub(crate) const INITIAL_MEMBERS: usize = 3;
pub(crate) const SPARE: usize = 4;
pub(crate) const MACHINES: usize = 5;

/// The option `forget_after`, in the runs that set it.
pub(crate) const FORGET_TICKS: u64 = 300;

/// Longer than any timeout of a member, and than any TTL with its grace period.
pub(crate) const WAIT_TICKS_MAX: u64 = 2_000;

/// The slowest fsync of a healthy disk, as `docs/reference/guarantees.md` states it.
pub(crate) const SYNC_TICKS_MAX: u64 = 150;

pub(crate) const TICK_MS: u64 = 10;
pub(crate) const TICK: Duration = Duration::from_millis(TICK_MS);
pub(crate) const SEGMENT_BYTES: u32 = 64 << 10;
const FIRST_PORT: usize = 7000;

#[allow(clippy::disallowed_methods, reason = "simulated instants need an origin")]
static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// No socket is ever opened at this address.
pub(crate) fn address_of(machine: usize) -> String {
    format!("127.0.0.1:{}", FIRST_PORT + machine)
}

pub(crate) fn machine_at(address: &str) -> usize {
    address.rsplit(':').next().unwrap().parse::<usize>().unwrap() - FIRST_PORT
}

/// Without faults, the machines' wall clocks differ by less than a tick.
pub(crate) fn wall_clock(machines: &[Machine], at: usize, now: u64) -> Timestamp {
    Timestamp::new(machines[at].clock.wall_ms(now) + at as u64)
}

pub(crate) struct World {
    pub(crate) seed: u64,
    pub(crate) random: Random,
    pub(crate) options: ClusterOptions,
    pub(crate) machines: [Machine; MACHINES],
    /// Number of connections so far.
    sessions: u64,
    /// Pairs of machines of which the first cannot send to the second.
    pub(crate) cuts: BTreeSet<(usize, usize)>,
    /// Copies of all directories, from several moments.
    old_copies: Vec<[Directory; MACHINES]>,
    pub(crate) backups: Vec<(Timeline, Vec<u8>)>,
    pub(crate) are_clients_idle: bool,
    pub(crate) plan: Plan,
    /// Whether the faults of the plan happen at present.
    pub(crate) is_chaotic: bool,

    pub(crate) oracle: Oracle,
    pub(crate) reference: ReferenceLog,
    pub(crate) scope: Scope,
    pub(crate) writes: WriteChecker,
    pub(crate) log_times: LogTimeChecker,
    pub(crate) elections: ElectionChecker,
    pub(crate) member_ids: MemberIdChecker,
    pub(crate) divergence: DivergenceChecker,
    /// Set while a scenario keeps a quorum healthy.
    pub(crate) availability: Option<AvailabilityChecker>,
    /// The Raft messages with their senders and receivers, while a check captures them.
    pub(crate) captured: Option<Vec<(usize, usize, Message)>>,
}

impl World {
    pub(crate) fn new(seed: u64, faults: &[Fault]) -> Self {
        let mut random = Random::stream(seed, "world");
        let options = ClusterOptions {
            initial_members: INITIAL_MEMBERS,
            voters: *random.pick(&[None, Some(INITIAL_MEMBERS)]),
            waits_for_peers: random.one_in(2),
            founds_by_quorum: seed % 2 == 1,
            history: 2,
            ..ClusterOptions::default()
        };
        let installed = INITIAL_MEMBERS + usize::from(random.one_in(2));
        let machines = std::array::from_fn(|at| Machine {
            options: Options::first(at, INITIAL_MEMBERS),
            is_installed: at < installed,
            ..Machine::default()
        });
        Self {
            seed,
            random,
            options,
            machines,
            sessions: 0,
            cuts: BTreeSet::new(),
            old_copies: Vec::new(),
            backups: Vec::new(),
            are_clients_idle: false,
            plan: Plan::of(seed, faults),
            is_chaotic: false,
            oracle: Oracle::default(),
            reference: ReferenceLog::default(),
            scope: Scope::default(),
            writes: WriteChecker::default(),
            log_times: LogTimeChecker::default(),
            elections: ElectionChecker::default(),
            member_ids: MemberIdChecker::default(),
            divergence: DivergenceChecker::default(),
            availability: None,
            captured: None,
        }
    }

    /// Returns the wall clock of a machine.
    pub(crate) fn wall(&self, at: usize) -> Timestamp {
        wall_clock(&self.machines, at, self.oracle.now)
    }

    /// Decides whether a fault of the plan happens on this occasion.
    fn draws_fault(&mut self, fault: Fault, per_mille: u64) -> bool {
        let is_drawn = self.is_chaotic && self.plan.has(fault) && self.random.chance(per_mille);
        if is_drawn {
            self.oracle.count(fault);
        }
        is_drawn
    }

    /// Lets the process on a machine do `work`, if it is awake. Then checks what has changed, and sends its
    /// messages.
    pub(crate) fn step<T>(&mut self, at: usize, work: impl FnOnce(&mut Process) -> T) -> Option<T> {
        self.awake(at)?;
        let monotonic =
            *ORIGIN + Duration::from_millis(self.machines[at].clock.monotonic_ms(self.oracle.now));
        // Worlds with the same seed draw the same numbers only if they also began at the same time.
        let seed = self.random.next_u64() ^ self.oracle.now;
        simulate(Some(SimulatedEnvironment { monotonic, wall: self.wall(at), step: Duration::ZERO, seed }));
        let result = work(self.machines[at].process.as_mut()?);
        self.oracle.steps += 1;

        self.check_reads(at);
        self.note_removals(at);
        let is_critical = self.check_raft(at);
        // The process was killed in the middle of the step, so nothing else that it has done comes out.
        if self.machines[at].directory.disk.has_stopped() {
            self.machines[at].process.as_mut()?.is_dead = true;
            return None;
        }
        let before = self.facts(at);
        self.observe(&before);
        if is_critical && self.draws_fault(Fault::LeaderDisruption, 500) {
            self.disrupt_leader(at);
        }
        self.begin_disk_work(at);
        self.post_messages(at, &before);
        Some(result)
    }

    /// Returns the process on a machine, which must exist.
    pub(crate) fn process(&self, at: usize) -> &Process {
        self.machines[at].process.as_ref().unwrap()
    }

    /// Returns the process on a machine, if it can take a step.
    pub(crate) fn awake(&self, at: usize) -> Option<&Process> {
        let machine = &self.machines[at];
        let is_paused = machine.pause.is_some() || machine.clock.stops_for_ticks > 0;
        machine.process.as_ref().filter(|process| !is_paused && !process.is_dead)
    }

    /// Returns the store on a machine, if the store is open and not paused.
    pub(crate) fn store(&self, at: usize) -> Option<Store> {
        self.awake(at)?.store.clone()
    }

    /// Returns the state of the process on a machine, which must exist.
    pub(crate) fn facts(&self, at: usize) -> MemberFacts {
        self.process(at).facts.clone()
    }

    pub(crate) fn member_at(&self, at: usize) -> MemberId {
        self.facts(at).identity.unwrap().member
    }

    /// Returns the newest membership that a running member knows.
    pub(crate) fn membership(&self, at: usize) -> Membership {
        self.process(at).replica(|it| it.raft().membership().clone()).unwrap()
    }

    pub(crate) fn voters(&self, serving: &[usize]) -> Vec<usize> {
        serving.iter().copied().filter(|at| self.membership(*at).is_voter(self.member_at(*at))).collect()
    }

    pub(crate) fn is_leader(&self, at: usize) -> bool {
        self.awake(at).and_then(|process| process.replica(|it| it.raft().role())) == Some(Role::Leader)
    }

    pub(crate) fn leader(&self) -> Option<usize> {
        (0..MACHINES).find(|at| self.is_leader(*at))
    }

    pub(crate) fn describe(&self, at: usize) -> String {
        let machine = &self.machines[at];
        let Some(process) = &machine.process else { return format!("m{at} is down: {:?}", machine.exit) };
        let member = process.replica(|replica| {
            let raft = replica.raft();
            let membership = raft.membership();
            let entry = |(id, known): (_, &spinney::internals::entry::MemberAddresses)| {
                format!("{}={id}{}", known.name, if membership.is_voter(id) { "" } else { " (learner)" })
            };
            let members: Vec<_> = membership.contacts.iter().map(|(id, known)| entry((*id, known))).collect();
            format!(
                "m{at} as {} among [{}], {:?} in term {}, applied {} of {}, timeline {:?}",
                raft.id(),
                members.join(" "),
                raft.role(),
                raft.hard_state().term,
                replica.applied().index,
                raft.last().index,
                self.facts(at).timeline.map(|timeline| timeline.number),
            )
        });
        member.unwrap_or_else(|| format!("m{at} is opening, after {:?}", machine.exit))
    }

    pub(crate) fn describe_all(&self) -> String {
        let describe = |at| {
            let problems = self.store(at).map(|store| store.status().problems).unwrap_or_default();
            format!("{} {problems:?}\n", self.describe(at))
        };
        (0..MACHINES).map(describe).collect()
    }

    /// Reads the state with which a member would start on a machine.
    pub(crate) fn stored_facts(&self, at: usize) -> MemberFacts {
        let directory = &self.machines[at].directory;
        let facts =
            MemberFacts { machine: at, restore_stage: directory.restore_stage, ..MemberFacts::default() };
        let log = directory.log().filter(|log| log.last() != EntryId::default());
        let Some(identity) = log.and_then(|log| log.identity()) else { return facts };
        match UnopenedReplica::read(
            directory.shared_disk(),
            ReplicaConfig::default(),
            identity,
            StartMode::Join,
            0,
        ) {
            Ok(read) => self.oracle.with_data_of(read.replica(), &facts),
            Err(_) => facts,
        }
    }

    /// Lets time pass while clients write.
    pub(crate) fn pass(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.oracle.now += 1;
            for at in 0..MACHINES {
                self.inject_recurring(at);
                self.supervise(at);
                if self.awake(at).is_some() {
                    self.run_process(at);
                } else {
                    self.stay_paused(at);
                }
                self.transmit(at);
                self.check_shedding(at);
            }
            if self.random.one_in(12) && !self.are_clients_idle {
                let at = self.any_machine();
                self.write(at);
            }
        }
    }

    /// Lets time pass until `holds` returns true. A timeout is a violation of `invariant`.
    pub(crate) fn pass_until(&mut self, invariant: Invariant, what: &str, holds: impl Fn(&Self) -> bool) {
        let began = self.oracle.now;
        while !holds(self) {
            if self.oracle.now - began >= WAIT_TICKS_MAX {
                invariant.fail(format!("timed out waiting until {what}\n{}", self.describe_all()));
            }
            self.pass(1);
        }
    }

    fn stay_paused(&mut self, at: usize) {
        let is_keepalive_due = self.oracle.now.is_multiple_of(self.heartbeat_ticks());
        let machine = &mut self.machines[at];
        if machine.clock.stops_for_ticks > 0 {
            machine.clock.stops_for_ticks -= 1;
            machine.clock.stopped_ticks += 1;
            return;
        }

        // Only a machine that is awake can take steps.
        let pause = machine.pause.take();
        match pause {
            Some(Pause::LongApply) if is_keepalive_due => {
                self.step(at, |process| process.member(SteppedMember::step_keepalive));
            }
            Some(Pause::BlockedWrite) => {
                self.advance_rpcs(at);
                if is_keepalive_due {
                    self.step(at, |process| {
                        process.member(SteppedMember::step_keepalive_while_blocked);
                        process.poll_tasks();
                    });
                }
            }
            _ => {}
        }
        self.machines[at].pause = pause;
    }

    fn run_process(&mut self, at: usize) {
        self.dial(at);
        self.deliver_to(at);
        if self.machines[at].clock.ticks_at(self.oracle.now) && self.step(at, Process::tick) == Some(false) {
            self.step(at, Process::close_member);
        }
        self.finish_disk_work(at);
        self.advance_rpcs(at);
        if self.process(at).has_work() {
            self.poll_application(at);
        }
        self.check_open_calls(at);
    }

    fn poll_application(&mut self, at: usize) {
        // If the process dies in this step, its outcomes die with it. Dropping an opened store here would close it.
        if self.step(at, Process::poll).is_none() {
            return;
        }
        let is_joining = self.machines[at].options.joins();
        let Some(process) = &mut self.machines[at].process else { return };
        for outcome in process.take_outcomes() {
            let Some(process) = &mut self.machines[at].process else { return };
            match outcome {
                Outcome::Opened(Ok(store)) => {
                    if process.explains_wait() && is_joining {
                        self.oracle.reach(CoveragePoint::JoinedAfterWaiting);
                    }
                    process.store = Some(store);
                    self.process(at).catch_up.check_opened(self, at);
                }
                Outcome::Opened(Err(error)) => self.handle_failed_open(at, &error),
                Outcome::Closed => self.kill(at),
                Outcome::Written(number, result) => {
                    process.open_writes.remove(&number);
                    self.finish_write(at, number, result);
                }
                Outcome::Changed(result) => process.change = Some(result),
                Outcome::Ignored => {}
            }
        }
    }

    /// Begins a call on the store of a machine, if the store is open.
    pub(crate) fn request<F>(&mut self, at: usize, call: impl FnOnce(Store) -> F)
    where
        F: Future<Output = Outcome> + 'static,
    {
        if let Some(store) = self.store(at) {
            self.step(at, |process| process.request(call(store)));
        }
    }

    pub(crate) fn any_machine(&mut self) -> usize {
        self.random.index(MACHINES)
    }

    fn supervise(&mut self, at: usize) {
        let machine = &self.machines[at];
        if machine.process.as_ref().is_some_and(|process| process.is_dead) {
            self.oracle.log(format!("m{at} dies"));
            return if self.draws_fault(Fault::PowerLoss, 500) { self.lose_power(at) } else { self.kill(at) };
        }
        if machine.is_off || machine.pause.is_some() {
            return;
        }
        if let Some(process) = &machine.process {
            // A member that has stopped still responds to its peers until its application exits.
            if let (Some(kind), Some(store)) = (process.stop, &process.store)
                && self.random.one_in(5)
            {
                // Applications empty the directory if this is true.
                check_eq!(
                    status_is_accurate,
                    store
                        .cluster()
                        .unwrap()
                        .stop_reason()
                        .is_some_and(|reason| reason.kind() == StopKind::LostData),
                    kind == StopKind::LostData,
                    "m{at} has stopped with {kind:?}"
                );
                self.exit(at, Exit::Stopped(kind));
            }
        } else if machine.is_installed && machine.restart_at <= self.oracle.now {
            let facts = self.stored_facts(at);
            let has_data = facts.timeline.is_some();
            let mut process = Process::new(self.builder(at), machine.directory.shared_disk(), facts);
            if has_data || machine.options.joins() {
                process.catch_up = CatchUpChecker::new(self.oracle.now, self.reference.tree.index());
            }
            if has_data {
                // An earlier process may have granted a lease just before it died.
                process.messages.note_lease(0);
            }
            self.machines[at].process = Some(process);
        }
    }

    pub(crate) fn exit(&mut self, at: usize, exit: Exit) {
        let earlier = self.machines[at].exit.take();
        if earlier.as_ref() != Some(&exit) {
            self.oracle.log(format!("m{at} exits: {exit:?}"));
        }
        self.kill(at);
        self.machines[at].exit = Some(exit);
        self.machines[at].restart_at = self.oracle.now + self.random.in_range(20..=80);
    }

    /// Kills the process on a machine without closing its log.
    pub(crate) fn kill(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        machine.process = None;
        machine.exit = None;
        machine.pause = None;
        machine.has_bad_sync = false;
        machine.dies_after_messages = None;
        machine.directory.disk.restart();
        machine.directory.disk.set_capacity(machine.capacity);
        machine.restart_at = self.oracle.now + self.random.in_range(1..=20);
    }
}
