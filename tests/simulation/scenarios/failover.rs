//! Clients renew leases and watch at every member, and one member's disk fails.

use spinney::internals::tree::Command;
use spinney::internals::tree::v3::{self, KeyRange};

use crate::checks::clients::{LeaseClient, UNSERVED_TICKS_MAX, WatchClient};
use crate::checks::writes::AvailabilityChecker;
use crate::world::actions::Action;
use crate::world::ailments::Ailment;
use crate::world::truth::Mark;
use crate::world::workload::{put, v3_command};
use crate::world::{Options, Pause, World};

const WATCHED_KEY: &str = "/watched";

/// Long enough for a renewal to become due, and then to be late.
const FAULT_TICKS: u64 = 1_800;

/// A leader whose writes block is replaced like a dead one. This leaves time for several split votes.
const ELECTION_TICKS_MAX: u64 = 300;

pub(super) const AILMENTS: &[Ailment] = &[
    Ailment::FullDisk,
    Ailment::StalledDisk,
    Ailment::SlowDisk,
    Ailment::FailingDisk,
    Ailment::Paused(Pause::BlockedWrite),
    Ailment::RepeatedPauses(Pause::BlockedWrite),
];

pub(super) const MARKS: &[Mark] =
    &[Mark::ShedClients, Mark::MovedWatch, Mark::MovedRenewals, Mark::LostMajorityWhileShedding];

/// The clients of a run, and a writer that gives them events.
struct Clients {
    leases: Vec<LeaseClient>,
    watches: Vec<WatchClient>,
    /// The machines through which the writer writes.
    sound: Vec<usize>,
    write_interval_ticks: u64,
    longest_renewal_ticks: u64,
    longest_event_ticks: u64,
}

pub(super) fn play(world: &mut World) {
    let serving = world.start_v3_cluster();
    let leader = world.leader().unwrap();
    let sick = if world.random.one_in(4) { leader } else { *world.random.pick(&serving) };
    let mut clients = Clients::new(world, &serving, sick);
    let ticks = world.random.below(300);
    clients.run(world, ticks);

    let ailment = *world.random.pick(AILMENTS);
    world.afflict(sick, ailment);
    if ailment == Ailment::FullDisk || world.random.one_in(2) {
        // A full disk matters only once the log has used up its segments, and a slow one matters most then.
        world.carry_out(Action::Compact, &clients.sound[..1]);
    }
    clients.run(world, ELECTION_TICKS_MAX);
    if ailment == Ailment::Paused(Pause::BlockedWrite) {
        check!(
            healthy_quorum_accepts_writes,
            world.leader().is_some(),
            "m{sick} is blocked, and holds off the election"
        );
    }
    clients.run(world, FAULT_TICKS - ELECTION_TICKS_MAX);

    if world.random.one_in(3) {
        world.lose_majority(sick, &clients.sound);
    } else {
        world.carry_out(Action::Heal, &[sick]);
        clients.run(world, UNSERVED_TICKS_MAX);
    }
    world.truth.note_wait(format!("renewal with {ailment:?}"), clients.longest_renewal_ticks);
    world.truth.note_wait(format!("event with {ailment:?}"), clients.longest_event_ticks);
    world.settle();
}

impl World {
    fn start_v3_cluster(&mut self) -> Vec<usize> {
        self.options.has_default_timeouts = true;
        self.options.history = 1_000;
        self.are_clients_idle = true;
        if self.options.voters.is_none() && self.random.one_in(3) {
            self.options.founders = self.machines.len();
            for (at, machine) in self.machines.iter_mut().enumerate() {
                machine.options = Options::first(at, self.options.founders);
                machine.is_installed = true;
            }
        }
        let serving = self.settle();
        assert!(self.submit_and_wait(serving[0], v3_command(v3::Action::Enable)));
        serving
    }

    fn lose_majority(&mut self, sick: usize, sound: &[usize]) {
        if self.machines[sick].process.as_ref().is_some_and(|process| process.shedding.is_on()) {
            self.truth.reach(Mark::LostMajorityWhileShedding);
        }
        self.availability = None;
        let spared = self.any_machine();
        let lost: Vec<_> = sound.iter().copied().filter(|at| *at != spared).collect();
        self.carry_out(Action::SwitchOff, &lost);
        self.pass(UNSERVED_TICKS_MAX);
    }
}

impl Clients {
    fn new(world: &mut World, serving: &[usize], sick: usize) -> Self {
        // More leases begin at the sick member, because the moment of a renewal decides how long it waits.
        let leases = serving.iter().chain(&[sick; 2]).map(|at| LeaseClient::new(world, *at)).collect();
        let watches =
            serving.iter().map(|at| WatchClient::new(world, *at, KeyRange::single(WATCHED_KEY))).collect();
        let sound: Vec<_> = serving.iter().copied().filter(|at| *at != sick).collect();
        world.availability =
            Some(AvailabilityChecker::new(sound.clone(), UNSERVED_TICKS_MAX, world.truth.now));
        Self {
            leases,
            watches,
            sound,
            write_interval_ticks: *world.random.pick(&[10, 50, 200]),
            longest_renewal_ticks: 0,
            longest_event_ticks: 0,
        }
    }

    fn run(&mut self, world: &mut World, ticks: u64) {
        for _ in 0..ticks {
            if world.truth.now.is_multiple_of(self.write_interval_ticks) {
                let at = *world.random.pick(&self.sound);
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
