//! The machines of a run, with their supervisor and their clients. All machines tick together.

use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use spinney::internals::entry::{EntryId, Membership};
use spinney::internals::lineage::StopKind;
use spinney::internals::member::{SteppedMember, Surroundings, simulate};
use spinney::internals::replica::{ReplicaConfig, StartMode, UnopenedReplica};
use spinney::internals::wal::{Disk, Recovery, SimulatedDisk};
use spinney::{Builder, MemberId, Store, Timestamp};

use super::process::{Outcome, Process};
use super::truth::{Facts, History, Truth, Usage};
use crate::simulation::random::Random;

/// The first machines are the initial members. The others join them, but the last one can also receive copies of
/// directories.
pub(super) const INITIAL_MEMBERS: usize = 3;
pub(super) const SPARE: usize = 4;
pub(super) const MACHINES: usize = 5;

/// The option `forget_after`, in the runs that set it.
pub(super) const FORGET_TICKS: u64 = 300;

pub(super) const TICK: Duration = Duration::from_millis(10);
pub(super) const SEGMENT_BYTES: u32 = 64 << 10;
const FIRST_PORT: usize = 7000;

#[allow(clippy::disallowed_methods, reason = "simulated instants need an origin")]
static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// No socket is ever opened at this address.
pub(super) fn address_of(machine: usize) -> String {
    format!("127.0.0.1:{}", FIRST_PORT + machine)
}

pub(super) fn machine_at(address: &str) -> usize {
    address.rsplit(':').next().unwrap().parse::<usize>().unwrap() - FIRST_PORT
}

/// The options in which machines differ.
#[derive(Clone, Debug, Default)]
pub(super) struct Options {
    pub(super) name: String,
    /// The machines at which the member joins. Empty for an initial member.
    pub(super) join: Vec<usize>,
    /// Whether the options name no other machine at all.
    pub(super) is_alone: bool,
}

impl Options {
    /// Returns the options with which `machine` was first set up.
    pub(super) fn first(machine: usize) -> Self {
        if machine < INITIAL_MEMBERS { Self::joining_at(machine, Vec::new()) } else { Self::joining(machine) }
    }

    /// Returns the options of a member that joins at any other machine.
    pub(super) fn joining(machine: usize) -> Self {
        Self::joining_at(machine, (0..MACHINES).filter(|other| *other != machine).collect())
    }

    pub(super) fn joining_at(machine: usize, join: Vec<usize>) -> Self {
        Self { name: format!("n{machine}"), join, is_alone: false }
    }

    /// Returns the machines that the options name.
    pub(super) fn machines(&self) -> Vec<usize> {
        let is_other = |machine: &usize| self.name != format!("n{machine}");
        if self.join.is_empty() { (0..INITIAL_MEMBERS).filter(is_other).collect() } else { self.join.clone() }
    }
}

/// A data directory, and the truth about it.
#[derive(Clone, Default)]
pub(super) struct Directory {
    pub(super) disk: SimulatedDisk,
    pub(super) usage: Usage,
    /// A reason for which no member may run with this directory again.
    pub(super) final_stop: Option<StopKind>,
}

impl Directory {
    /// Returns an independent copy. A clone shares the disk.
    pub(super) fn copy(&self) -> Self {
        Self { disk: self.disk.copy(), ..self.clone() }
    }

    pub(super) fn shared_disk(&self) -> Arc<dyn Disk> {
        Arc::new(self.disk.clone())
    }
}

/// What the last process of a machine has told the operator.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Exit {
    Stopped(StopKind),
    Failed(String),
}

#[derive(Default)]
pub(super) struct Machine {
    pub(super) options: Options,
    pub(super) directory: Directory,
    pub(super) process: Option<Process>,
    /// Stays until the next process listens.
    pub(super) exit: Option<Exit>,
    pub(super) is_installed: bool,
    pub(super) is_off: bool,
    pub(super) is_frozen: bool,
    /// Whether it stays off when all faults end.
    pub(super) is_parked: bool,
    /// Whether the operator has asked for the removal of its member.
    pub(super) may_be_removed: bool,
    /// The id that a call of `add` has returned for it.
    pub(super) promised_id: Option<MemberId>,
    /// Machines reach each other if they are on the same side of the partition.
    pub(super) side: u64,
    /// The least time between two syncs, or two background jobs.
    pub(super) sync_ticks: u64,
    last_sync_at: u64,
    /// The number of its newest write.
    last_write: u64,
    /// Tick at which the supervisor starts the next process.
    restart_at: u64,
}

pub(super) struct World {
    pub(super) seed: u64,
    pub(super) random: Random,
    pub(super) truth: Truth,
    pub(super) machines: [Machine; MACHINES],
    /// Number of connections so far.
    pub(super) sessions: u64,
    /// Copies of all directories, from several moments.
    pub(super) old_copies: Vec<[Directory; MACHINES]>,
    pub(super) backups: Vec<(History, Vec<u8>)>,
    /// The option `voters` of all members.
    pub(super) voter_count: Option<usize>,
    pub(super) forgets_soon: bool,
    pub(super) waits_for_peers: bool,
    pub(super) has_default_timeouts: bool,
    pub(super) are_clients_idle: bool,
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        let mut random = Random::stream(seed, "operators");
        let voter_count = random.one_in(2).then_some(INITIAL_MEMBERS);
        let waits_for_peers = random.one_in(2);
        let installed = INITIAL_MEMBERS + usize::from(random.one_in(2));
        let machines = std::array::from_fn(|at| Machine {
            options: Options::first(at),
            is_installed: at < installed,
            ..Machine::default()
        });
        let mut truth = Truth::default();
        truth.log(format!("seed {seed}, voters: {voter_count:?}, wait_for_peers: {waits_for_peers}"));
        Self {
            seed,
            random,
            truth,
            machines,
            sessions: 0,
            old_copies: Vec::new(),
            backups: Vec::new(),
            voter_count,
            forgets_soon: false,
            waits_for_peers,
            has_default_timeouts: false,
            are_clients_idle: false,
        }
    }

    fn builder(&self, at: usize) -> Builder {
        let Options { name, join, is_alone } = &self.machines[at].options;
        // With small files and short timeouts, a run needs less work.
        let mut builder = Store::builder()
            .member(name)
            .listen(address_of(at))
            .advertise(address_of(at))
            .segment_bytes(SEGMENT_BYTES)
            .log_bytes(SEGMENT_BYTES.into())
            .key_bytes(256)
            .value_bytes(16 << 10)
            .transaction_bytes(16 << 10)
            .history(2);
        if !self.has_default_timeouts {
            builder = builder
                .heartbeat(4 * TICK)
                .election_timeout(10 * TICK, 20 * TICK)
                .request_timeout(self.request_ticks() as u32 * TICK);
        }
        if let Some(count) = self.voter_count {
            builder = builder.voters(count);
        }
        if self.forgets_soon {
            builder = builder.forget_after(FORGET_TICKS as u32 * TICK);
        }
        if *is_alone {
            return builder;
        }
        if !join.is_empty() {
            return join.iter().fold(builder, |builder, other| builder.join(address_of(*other)));
        }
        builder = builder.peers((0..INITIAL_MEMBERS).map(|peer| (format!("n{peer}"), address_of(peer))));
        if self.waits_for_peers { builder.wait_for_peers(Duration::from_secs(60)) } else { builder }
    }

    pub(super) fn request_ticks(&self) -> u64 {
        if self.has_default_timeouts { 500 } else { 200 }
    }

    /// Returns the wall clock of a machine. The machines differ by less than a tick.
    pub(super) fn wall(&self, at: usize) -> Timestamp {
        Timestamp::new(1_800_000_000_000 + 10 * self.truth.now + at as u64)
    }

    /// Lets the process on a machine do `work`, unless it is frozen, and judges what has changed.
    pub(super) fn step<T>(&mut self, at: usize, work: impl FnOnce(&mut Process) -> T) -> Option<T> {
        self.awake(at)?;
        let monotonic = *ORIGIN + TICK * self.truth.now as u32;
        // Worlds with the same seed draw the same numbers only if they also began at the same time.
        let seed = self.random.next() ^ self.truth.now;
        simulate(Some(Surroundings { monotonic, wall: self.wall(at), seed }));
        let result = work(self.machines[at].process.as_mut()?);
        self.truth.steps += 1;
        self.observe(at);
        Some(result)
    }

    /// Returns the process on a machine, unless that is frozen.
    pub(super) fn awake(&self, at: usize) -> Option<&Process> {
        let machine = &self.machines[at];
        if machine.is_frozen { None } else { machine.process.as_ref() }
    }

    /// Returns the store on a machine, if that is open and not frozen.
    pub(super) fn store(&self, at: usize) -> Option<Store> {
        self.awake(at)?.store.clone()
    }

    /// Returns the state of the process on a machine, which must exist.
    pub(super) fn facts(&self, at: usize) -> Facts {
        self.machines[at].process.as_ref().unwrap().sockets.0.lock().facts.clone()
    }

    pub(super) fn member_at(&self, at: usize) -> MemberId {
        self.facts(at).identity.unwrap().member
    }

    /// Returns the newest membership that a running member knows.
    pub(super) fn membership(&self, at: usize) -> Membership {
        self.awake(at).unwrap().replica(|it| it.raft().membership().clone()).unwrap()
    }

    /// Reads the state with which a member would start on a machine.
    pub(super) fn stored_facts(&self, at: usize) -> Facts {
        let directory = &self.machines[at].directory;
        let facts = Facts { machine: at, usage: directory.usage, ..Facts::default() };
        let recovery = Recovery::scan(directory.shared_disk()).unwrap();
        let Some(identity) = recovery.identity().filter(|_| recovery.last() != EntryId::default()) else {
            return facts;
        };
        let config = ReplicaConfig::default();
        let read =
            UnopenedReplica::read(directory.shared_disk(), config, identity, StartMode::Join, 0).unwrap();
        self.truth.with_data_of(read.replica(), &facts)
    }

    /// Lets time pass while clients write.
    pub(super) fn pass(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.truth.now += 1;
            for at in 0..MACHINES {
                self.supervise(at);
                if self.awake(at).is_some() {
                    self.run_process(at);
                }
            }
            if self.random.one_in(12) && !self.are_clients_idle {
                let at = self.any_machine();
                self.write(at);
            }
        }
    }

    fn run_process(&mut self, at: usize) {
        self.dial(at);
        self.deliver_to(at);
        self.step(at, Process::tick);
        self.run_disk(at);
        self.continue_calls(at);

        for outcome in self.step(at, Process::poll).unwrap_or_default() {
            let Some(process) = &mut self.machines[at].process else { return };
            match outcome {
                Outcome::Opened(Ok(store)) => {
                    process.store = Some(store);
                    self.check_opened(at);
                }
                Outcome::Opened(Err(error)) => self.handle_failed_open(at, &error),
                Outcome::Closed => self.kill(at),
                Outcome::Written(number) => {
                    process.open_writes.remove(&number);
                    self.truth.acknowledged.push(number);
                }
                Outcome::NotWritten { number, is_unknown } => {
                    process.open_writes.remove(&number);
                    if !is_unknown {
                        self.truth.refused.insert(number);
                    }
                }
                Outcome::Read(began) => process.answered_read = process.answered_read.max(Some(began)),
                Outcome::Changed(result) => process.change = Some(result),
                Outcome::Ignored => {}
            }
        }
        self.check_open_writes(at);
    }

    fn run_disk(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        if self.truth.now - machine.last_sync_at < machine.sync_ticks {
            return;
        }
        machine.last_sync_at = self.truth.now;

        let is_slow = machine.sync_ticks > 0;
        if is_slow || !self.random.one_in(4) {
            self.step(at, |process| process.member(SteppedMember::finish_sync));
        }
        if is_slow || self.random.one_in(2) {
            self.step(at, |process| process.member(SteppedMember::finish_job));
        }
    }

    /// Begins a call on the store of a machine, if that is open.
    pub(super) fn request<F>(&mut self, at: usize, call: impl FnOnce(Store) -> F)
    where
        F: Future<Output = Outcome> + 'static,
    {
        if let Some(store) = self.store(at) {
            self.step(at, |process| process.request(call(store)));
        }
    }

    /// Returns the number of a write that begins now. It tells the tick and the machine.
    pub(super) fn next_write(&self, at: usize) -> u64 {
        self.truth.now * MACHINES as u64 + at as u64
    }

    pub(super) fn write(&mut self, at: usize) {
        let number = self.next_write(at);
        // Each write needs its own key.
        if std::mem::replace(&mut self.machines[at].last_write, number) == number {
            return;
        }
        let Some(store) = self.store(at) else { return };
        self.step(at, |process| {
            let write = store.put(format!("/{number}")).submit();
            process.open_writes.insert(number, process.ticks);
            process.request(async move {
                match write.await {
                    Ok(_) => Outcome::Written(number),
                    Err(error) => Outcome::NotWritten { number, is_unknown: error.may_have_applied() },
                }
            });
        });
    }

    pub(super) fn any_machine(&mut self) -> usize {
        self.random.below(MACHINES as u64) as usize
    }

    fn supervise(&mut self, at: usize) {
        let machine = &self.machines[at];
        if machine.is_off || machine.is_frozen {
            return;
        }
        if let Some(process) = &machine.process {
            // A member that has stopped still answers its peers until its program exits.
            if let (Some(kind), Some(store)) = (process.stop, &process.store)
                && self.random.one_in(5)
            {
                // Programs empty the directory if this is true.
                assert_eq!(store.cluster().unwrap().has_lost_data(), kind == StopKind::LostData);
                self.exit(at, Exit::Stopped(kind));
            }
        } else if machine.is_installed && machine.restart_at <= self.truth.now {
            let facts = self.stored_facts(at);
            let began = facts.history.map(|_| (self.truth.now, self.truth.acknowledged.len()));
            let mut process = Process::new(self.builder(at), machine.directory.shared_disk(), facts);
            process.began = began;
            self.machines[at].process = Some(process);
        }
    }

    pub(super) fn exit(&mut self, at: usize, exit: Exit) {
        let earlier = self.machines[at].exit.take();
        if earlier.as_ref() != Some(&exit) {
            self.truth.log(format!("m{at} exits: {exit:?}"));
        }
        self.kill(at);
        self.machines[at].exit = Some(exit);
        self.machines[at].restart_at = self.truth.now + self.random.between(20, 80);
    }

    /// Ends the process on a machine without closing its log.
    pub(super) fn kill(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        machine.process = None;
        machine.exit = None;
        machine.is_frozen = false;
        machine.directory.disk.restart();
        machine.restart_at = self.truth.now + self.random.between(1, 20);
    }
}
