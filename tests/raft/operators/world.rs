//! The machines of a run, with their supervisor and their clients. All machines tick together.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use spinney::internals::entry::{MemberAddresses, Membership};
use spinney::internals::lineage::{JoinConfig, StopKind, WaitReason};
use spinney::internals::replica::ClockReading;
use spinney::internals::wal::{Disk, Identity, SimulatedDisk};
use spinney::{ClusterId, MemberId, Timestamp};

use super::network::Link;
use super::process::Process;
use super::truth::{History, Truth};
use crate::simulation::random::Random;

/// The first machines are the initial members. One more joins them, and the last one receives copies of directories.
pub(super) const INITIAL_MEMBERS: usize = 3;
pub(super) const SPARE: usize = 4;
pub(super) const MACHINES: usize = 5;

/// The id that the initial members derive from their options, however often they are wiped.
const CONFIGURED_CLUSTER: ClusterId = ClusterId::new(7);

pub(super) fn address_of(machine: usize) -> String {
    format!("m{machine}")
}

pub(super) fn machine_at(address: &str) -> usize {
    address[1..].parse().unwrap()
}

pub(super) fn contact(name: &str, machine: usize) -> MemberAddresses {
    MemberAddresses {
        name: name.to_owned(),
        peer_addresses: vec![address_of(machine)],
        client_addresses: Vec::new(),
    }
}

/// Returns the clocks of `machine` at a tick. The machines differ by less than a tick.
pub(super) fn clock(machine: usize, tick: u64) -> ClockReading {
    let ms = 10 * tick + machine as u64;
    ClockReading { wall: Timestamp::new(1_800_000_000_000 + ms), running: Duration::from_millis(ms) }
}

/// Returns the options of a member that joins at any other machine.
pub(super) fn joining_config(machine: usize) -> JoinConfig {
    let join = (0..MACHINES).filter(|other| *other != machine).map(address_of).collect();
    JoinConfig { name: format!("n{machine}"), join, ..JoinConfig::default() }
}

/// Returns the options with which `machine` was first set up.
pub(super) fn first_config(machine: usize, waits_for_peers: bool) -> JoinConfig {
    if machine >= INITIAL_MEMBERS {
        return joining_config(machine);
    }
    let id_of = |machine| MemberId::new(machine as u64 + 1);
    let peers = (0..INITIAL_MEMBERS).map(|peer| (id_of(peer), contact(&format!("n{peer}"), peer)));
    let identity = Identity { cluster: CONFIGURED_CLUSTER, member: id_of(machine) };
    let peers = Some((identity, Membership::initial(peers)));
    JoinConfig { name: format!("n{machine}"), peers, waits_for_peers, ..JoinConfig::default() }
}

/// A data directory, and the truth about it.
#[derive(Clone, Default)]
pub(super) struct Directory {
    pub(super) disk: SimulatedDisk,
    pub(super) history: Option<History>,
    pub(super) has_writes: bool,
    /// Whether it was restored or recovered, and has not served since.
    pub(super) is_unused: bool,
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

/// Why a machine has no running member.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum NotRunning {
    Stopped(StopKind),
    Waiting(WaitReason),
}

#[derive(Default)]
pub(super) struct Machine {
    pub(super) config: JoinConfig,
    pub(super) directory: Directory,
    pub(super) process: Option<Process>,
    /// What the last start or exit has told the operator.
    pub(super) last_message: Option<NotRunning>,
    pub(super) is_installed: bool,
    pub(super) is_off: bool,
    pub(super) is_frozen: bool,
    /// Machines reach each other if they are on the same side of the partition.
    pub(super) side: u64,
    /// Tick at which the supervisor starts the next process.
    pub(super) restart_at: u64,
    /// Number of times that this machine has joined a cluster.
    pub(super) joins: u64,
}

pub(super) struct World {
    pub(super) seed: u64,
    pub(super) random: Random,
    pub(super) truth: Truth,
    pub(super) machines: [Machine; MACHINES],
    /// The two directions of each connection, by sender and receiver.
    pub(super) links: BTreeMap<(usize, usize), Link>,
    /// Copies of all directories, from several moments.
    pub(super) old_copies: Vec<[Directory; MACHINES]>,
    pub(super) backups: Vec<(History, Vec<u8>)>,
    /// Whether removed members join again, as with the setting `voters`.
    pub(super) rejoins: bool,
    pub(super) waits_for_peers: bool,
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        let mut random = Random::stream(seed, "operators");
        let rejoins = random.one_in(2);
        let waits_for_peers = random.one_in(2);
        let installed = INITIAL_MEMBERS + usize::from(random.one_in(2));
        let machines = std::array::from_fn(|at| Machine {
            config: first_config(at, waits_for_peers),
            is_installed: at < installed,
            ..Machine::default()
        });
        let mut truth = Truth::default();
        truth.log(format!("seed {seed}, rejoins: {rejoins}, waits for peers: {waits_for_peers}"));
        Self {
            seed,
            random,
            truth,
            machines,
            links: BTreeMap::new(),
            old_copies: Vec::new(),
            backups: Vec::new(),
            rejoins,
            waits_for_peers,
        }
    }

    /// Returns the process on a machine, unless that is frozen.
    pub(super) fn awake(&self, at: usize) -> Option<&Process> {
        let machine = &self.machines[at];
        if machine.is_frozen { None } else { machine.process.as_ref() }
    }

    /// Lets the process on a machine do `work`, unless it is frozen, and sends its messages.
    pub(super) fn with_process<T>(
        &mut self,
        at: usize,
        work: impl FnOnce(&mut Process, &mut Truth, &mut Random) -> T,
    ) -> Option<T> {
        self.awake(at)?;
        let machine = &mut self.machines[at];
        let process = machine.process.as_mut()?;
        let result = work(process, &mut self.truth, &mut self.random);
        machine.directory = process.directory.clone();
        for (to, packet) in process.outbox.drain(..) {
            if let Some(link) = self.links.get_mut(&(at, to)) {
                link.push_back(packet);
            }
        }
        Some(result)
    }

    /// Lets time pass while clients write.
    pub(super) fn pass(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.truth.now += 1;
            self.update_connections();
            for at in 0..MACHINES {
                self.supervise(at);
                self.deliver_to(at);
                self.with_process(at, Process::tick);
                self.ask_if_due(at);
                self.rejoin_if_due(at);
            }
            if self.random.one_in(12) {
                let at = self.any_machine();
                self.with_process(at, |process, truth, _| process.write(truth));
            }
        }
    }

    pub(super) fn any_machine(&mut self) -> usize {
        self.random.below(MACHINES as u64) as usize
    }

    fn supervise(&mut self, at: usize) {
        let machine = &self.machines[at];
        if !machine.is_installed || machine.is_off || machine.is_frozen {
            return;
        }
        if let Some(process) = &machine.process {
            // A member that has stopped still answers its peers until its program exits.
            if let Some(reason) = &process.standing.stopped
                && self.random.one_in(5)
            {
                let kind = reason.kind();
                self.kill(at);
                self.machines[at].last_message = Some(NotRunning::Stopped(kind));
            }
        } else if machine.restart_at <= self.truth.now {
            self.machines[at].restart_at = self.truth.now + self.random.between(10, 40);
            self.machines[at].last_message = None;
            if let Err(message) = self.start(at) {
                self.machines[at].last_message = Some(message);
            }
        }
    }

    /// Ends the process on a machine without closing its log.
    pub(super) fn kill(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        machine.process = None;
        machine.last_message = None;
        machine.is_frozen = false;
        machine.directory.disk.restart();
        machine.restart_at = self.truth.now + self.random.between(1, 20);
        self.disconnect_all(at);
    }
}
