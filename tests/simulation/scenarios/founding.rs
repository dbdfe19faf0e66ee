//! All servers get the same option `join`, and one of them is also the `founder`, as in the manifest for
//! Kubernetes. They start in any order, and the founder later loses its disk.
//!
//! There is only ever one cluster, unless the founder loses its disk while no other member answers. Even then,
//! the first cluster keeps its data.

use super::joins::ARRIVAL_TICKS;
use crate::invariants::Invariant;
use crate::random::RandomExt;
use crate::world::actions::Action;
use crate::world::options::StartRole;
use crate::world::oracle::CoveragePoint;
use crate::world::{Directory, INITIAL_MEMBERS, MACHINES, Options, World};

const FOUNDER: usize = 0;

/// What happens around the loss of the founder's disk.
#[derive(Clone, Copy, Debug)]
pub(super) enum DiskLoss {
    /// The cluster serves, so the founder joins it.
    WhileServing,
    /// The founder joins, dies before it has received anything, and stays away until the cluster removes it.
    BeforeAnAbsence,
    /// All other members are down or partitioned, and the operator has removed the option `founder`, as the manual says.
    DuringAnOutage,
    /// The same, but the option is still set. So the founder creates a second cluster, unless a member answers.
    DuringAnOutageAsFounder,
}

use DiskLoss::*;

pub(super) const DISK_LOSSES: &[DiskLoss] =
    &[WhileServing, BeforeAnAbsence, DuringAnOutage, DuringAnOutageAsFounder];

const FAULTS: &[Action] =
    &[Action::Crash, Action::LosePower, Action::Freeze, Action::Partition, Action::Heal];

pub(super) const COVERAGE_POINTS: &[CoveragePoint] = &[
    CoveragePoint::Joined,
    CoveragePoint::JoinedAfterWaiting,
    CoveragePoint::VanishedAfterJoin,
    CoveragePoint::FoundedSecondCluster,
];

pub(super) fn play(world: &mut World) {
    // A store URL always retries.
    world.options.retries_joins = true;
    world.options.initial_members = 1;
    let servers = Vec::from_iter(0..world.random.in_range(INITIAL_MEMBERS as u64..=MACHINES as u64) as usize);
    for at in 0..MACHINES {
        world.uninstall(at);
        world.machines[at].options = Options::joining_at(at, servers.clone());
    }
    world.machines[FOUNDER].options.role = StartRole::Founder(servers.clone());

    for _ in 0..8 {
        let at = *world.random.pick(&servers);
        world.machines[at].is_installed = true;
        world.disturb(&servers);
    }
    for &at in &servers {
        world.machines[at].is_installed = true;
    }
    world.check_one_cluster(&servers);

    // After the first loss, the founder is a member that has joined.
    for _ in 0..2 {
        let loss = *world.random.pick(DISK_LOSSES);
        world.oracle.note_action(loss, format!("m{FOUNDER}"));
        match loss {
            WhileServing => {
                world.rejoin_with_empty_disk();
                world.disturb(&servers);
            }
            BeforeAnAbsence => {
                world.rejoin_with_empty_disk();
                world.stay_away_after_join();
            }
            DuringAnOutage => world.wait_through_outage(&servers),
            DuringAnOutageAsFounder => return world.found_second_cluster(&servers),
        }
        world.check_one_cluster(&servers);
    }
    world.check_at_rest();
}

impl World {
    fn disturb(&mut self, servers: &[usize]) {
        let fault = *self.random.pick(FAULTS);
        let at = *self.random.pick(servers);
        self.perform(fault, &[at]);
        let ticks = *self.random.pick(&[0, 1, 5, 80, 200, 400]);
        self.pass(ticks);
    }

    /// Ends all faults, and checks that all `servers` serve as members of one cluster.
    fn check_one_cluster(&mut self, servers: &[usize]) {
        self.settle();
        self.check_all_vote(servers);

        // The next loss of a disk is safe only when all members know their voters, and have fsynced them.
        self.pass(100);
        let serving = self.settle();
        check_eq!(membership_converges, serving, servers, "a server does not serve\n{}", self.describe_all());
        let cluster_at = |at: &usize| self.facts(*at).identity.unwrap().cluster;
        check!(
            founder_creates_one_cluster,
            servers.iter().all(|at| cluster_at(at) == cluster_at(&FOUNDER)),
            "there are two clusters\n{}",
            self.describe_all()
        );
    }

    fn rejoin_with_empty_disk(&mut self) {
        let cluster = self.facts(FOUNDER).identity.unwrap().cluster;
        self.replace_directory(FOUNDER, Directory::default());
        self.wait_for_founder();
        let joined = self.facts(FOUNDER).identity.unwrap().cluster;
        check_eq!(founder_creates_one_cluster, joined, cluster, "the founder has not joined");
    }

    fn stay_away_after_join(&mut self) {
        let member = self.member_at(FOUNDER);
        self.perform(Action::SwitchOff, &[FOUNDER]);
        self.pass(ARRIVAL_TICKS);
        if self.oracle.removed.contains(&member) && self.stored_facts(FOUNDER).timeline.is_none() {
            self.oracle.reach(CoveragePoint::VanishedAfterJoin);
        }
    }

    fn wait_for_founder(&mut self) {
        self.pass_until(Invariant::membership_converges, "the founder starts", |world| {
            world.awake(FOUNDER).is_some_and(|process| process.has_started)
        });
    }

    /// Leaves `members` without a leader. Some of them may still run, and reach the founder. Returns true if one does.
    fn begin_outage(&mut self, members: &[usize]) -> bool {
        self.perform(Action::SwitchOff, &[FOUNDER]);
        let voters = self.voters(members);
        let reachable = *self.random.pick(&voters);
        let is_reachable = self.random.one_in(2);
        for &at in members {
            if at != reachable || !is_reachable {
                let fault = *self.random.pick(&[Action::SwitchOff, Action::Partition]);
                self.perform(fault, &[at]);
            }
        }
        self.pass(100);
        is_reachable
    }

    fn wait_through_outage(&mut self, servers: &[usize]) {
        self.begin_outage(&servers[1..]);
        self.replace_directory(FOUNDER, Directory::default());
        self.machines[FOUNDER].options.role = StartRole::Joiner(servers.to_vec());
        self.pass(3 * self.request_ticks());

        let process = self.process(FOUNDER);
        check!(founder_creates_one_cluster, !process.has_started, "the former founder has created a cluster");
        check!(waiting_member_says_why, process.explains_wait(), "the former founder waits in silence");
        self.settle();
        self.pass_until(Invariant::membership_converges, "the former founder joins", |world| {
            world.store(FOUNDER).is_some()
        });
        self.machines[FOUNDER].options.role = StartRole::Founder(servers.to_vec());
    }

    fn found_second_cluster(&mut self, servers: &[usize]) {
        let others = &servers[1..];
        let first_cluster = self.facts(FOUNDER).identity.unwrap().cluster;
        let is_reachable = self.begin_outage(others);
        self.replace_directory(FOUNDER, Directory::default());
        let acknowledged = self.oracle.acknowledged.clone();

        // There are two logs from now on, which the checks of Raft cannot tell apart.
        self.oracle.has_tampered = true;
        self.scope.exclude(FOUNDER);
        self.pass(3 * self.request_ticks());
        if self.process(FOUNDER).has_started && self.facts(FOUNDER).identity.unwrap().cluster != first_cluster
        {
            check!(founder_creates_one_cluster, !is_reachable, "the founder has ignored a member");
            self.oracle.reach(CoveragePoint::FoundedSecondCluster);
        }
        self.pass(50);

        self.oracle.healthy = others.to_vec();
        self.settle();
        for &at in others {
            let writes = self.facts(at).writes;
            let has_all = acknowledged.iter().all(|write| writes.contains(write));
            check!(acknowledged_writes_survive, has_all, "m{at} has lost a write of the first cluster");
        }
    }
}
