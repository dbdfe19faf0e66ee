//! Clients renew leases and watch at every member, and one member's disk fails.

use spinney::internals::tree::Command;
use spinney::internals::tree::v3::{self, KeyRange};

use crate::checks::clients::{LeaseClient, UNSERVED_TICKS_MAX, WatchClient};
use crate::checks::writes::AvailabilityChecker;
use crate::world::actions::Action;
use crate::world::oracle::CoveragePoint;
use crate::world::permanent_faults::PermanentFault;
use crate::world::workload::{put, v3_command};
use crate::world::{Options, Pause, World};

const WATCHED_KEY: &str = "/watched";

/// Long enough for a renewal to become due, and then to be late.
const FAULT_TICKS: u64 = 1_800;

/// A leader whose writes block is replaced like a dead one. This leaves time for several split votes.
const ELECTION_TICKS_MAX: u64 = 300;

pub(super) const DISK_FAULTS: &[PermanentFault] = &[
    PermanentFault::FullDisk,
    PermanentFault::StalledDisk,
    PermanentFault::SlowDisk,
    PermanentFault::FailingDisk,
    PermanentFault::Paused(Pause::BlockedWrite),
    PermanentFault::RepeatedPauses(Pause::BlockedWrite),
];

pub(super) const COVERAGE_POINTS: &[CoveragePoint] = &[
    CoveragePoint::ShedClients,
    CoveragePoint::MovedWatch,
    CoveragePoint::MovedRenewals,
    CoveragePoint::LostQuorumWhileShedding,
];

/// The clients of a run, and a writer that gives them events.
struct Clients {
    leases: Vec<LeaseClient>,
    watches: Vec<WatchClient>,
    /// The machines through which the writer writes.
    fault_free: Vec<usize>,
    write_interval_ticks: u64,
    longest_renewal_ticks: u64,
    longest_event_ticks: u64,
}

pub(super) fn play(world: &mut World) {
    let serving = world.start_v3_cluster();
    let leader = world.leader().unwrap();
    let faulty = if world.random.one_in(4) { leader } else { *world.random.pick(&serving) };
    let mut clients = Clients::new(world, &serving, faulty);
    let ticks = world.random.below(300);
    clients.run(world, ticks);

    let fault = *world.random.pick(DISK_FAULTS);
    world.inject_permanently(faulty, fault);
    if matches!(fault, PermanentFault::StalledDisk | PermanentFault::SlowDisk | PermanentFault::FullDisk)
        && world.random.one_in(3)
    {
        // The kernel throttles the writers of a disk that cannot keep up.
        world.inject_permanently(faulty, PermanentFault::RepeatedPauses(Pause::BlockedWrite));
    }
    if fault == PermanentFault::FullDisk || world.random.one_in(2) {
        // A full disk matters only once the log has used up its segments, and a slow one matters most then.
        world.perform(Action::Compact, &clients.fault_free[..1]);
    }
    clients.run(world, ELECTION_TICKS_MAX);
    if fault == PermanentFault::Paused(Pause::BlockedWrite) {
        check!(
            healthy_quorum_accepts_writes,
            world.leader().is_some(),
            "m{faulty} is blocked, and holds off the election"
        );
    }
    clients.run(world, FAULT_TICKS - ELECTION_TICKS_MAX);

    if world.random.one_in(3) {
        world.lose_quorum(faulty, &clients.fault_free);
    } else {
        world.perform(Action::Heal, &[faulty]);
        clients.run(world, UNSERVED_TICKS_MAX);
    }
    world.oracle.note_wait(format!("renewal with {fault:?}"), clients.longest_renewal_ticks);
    world.oracle.note_wait(format!("event with {fault:?}"), clients.longest_event_ticks);
    world.settle();
}

impl World {
    fn start_v3_cluster(&mut self) -> Vec<usize> {
        self.options.has_default_timeouts = true;
        self.options.history = 1_000;
        self.are_clients_idle = true;
        if self.options.voters.is_none() && self.random.one_in(3) {
            self.options.initial_members = self.machines.len();
            for (at, machine) in self.machines.iter_mut().enumerate() {
                machine.options = Options::first(at, self.options.initial_members);
                machine.is_installed = true;
            }
        }
        let serving = self.settle();
        assert!(self.submit_and_wait(serving[0], v3_command(v3::Action::Enable)));
        serving
    }

    fn lose_quorum(&mut self, faulty: usize, fault_free: &[usize]) {
        if self.machines[faulty].process.as_ref().is_some_and(|process| process.shedding.is_on()) {
            self.oracle.reach(CoveragePoint::LostQuorumWhileShedding);
        }
        self.availability = None;
        let spared = self.any_machine();
        let lost: Vec<_> = fault_free.iter().copied().filter(|at| *at != spared).collect();
        self.perform(Action::SwitchOff, &lost);
        self.pass(UNSERVED_TICKS_MAX);
    }
}

impl Clients {
    fn new(world: &mut World, serving: &[usize], faulty: usize) -> Self {
        // More leases begin at the faulty member, because the moment of a renewal decides how long it waits.
        let leases = serving.iter().chain(&[faulty; 2]).map(|at| LeaseClient::new(world, *at)).collect();
        let watches =
            serving.iter().map(|at| WatchClient::new(world, *at, KeyRange::single(WATCHED_KEY))).collect();
        let fault_free: Vec<_> = serving.iter().copied().filter(|at| *at != faulty).collect();
        world.availability =
            Some(AvailabilityChecker::new(fault_free.clone(), UNSERVED_TICKS_MAX, world.oracle.now));
        Self {
            leases,
            watches,
            fault_free,
            write_interval_ticks: *world.random.pick(&[10, 50, 200]),
            longest_renewal_ticks: 0,
            longest_event_ticks: 0,
        }
    }

    fn run(&mut self, world: &mut World, ticks: u64) {
        for _ in 0..ticks {
            if world.oracle.now.is_multiple_of(self.write_interval_ticks) {
                let at = *world.random.pick(&self.fault_free);
                world.submit(at, Command::Put(put(WATCHED_KEY, world.writes.count())));
            }
            world.pass(1);
            for lease in &mut self.leases {
                self.longest_renewal_ticks = self.longest_renewal_ticks.max(lease.tick(world));
            }
            for watch in &mut self.watches {
                self.longest_event_ticks = self.longest_event_ticks.max(watch.tick(world));
            }
        }
    }
}
