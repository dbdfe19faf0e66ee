//! Servers get one list of peers, although some of them have run alone before. They start and stop in
//! any order.
//!
//! While they reach each other, there is no split brain. With `wait_for_peers`, as in the manual, they end in
//! one cluster that has the data.

use spinney::internals::lineage::StopKind;

use super::joins::ARRIVAL_TICKS;
use crate::invariants::Invariant;
use crate::random::RandomExt;
use crate::world::actions::Action;
use crate::world::options::StartRole;
use crate::world::oracle::CoveragePoint;
use crate::world::{Directory, MACHINES, Options, World};

pub(super) const COVERAGE_POINTS: &[CoveragePoint] = &[
    CoveragePoint::Stopped(StopKind::OtherCluster),
    CoveragePoint::Joined,
    CoveragePoint::JoinedWithLongerList,
];

pub(super) fn play(world: &mut World) {
    // There may be several logs, which the checks of Raft cannot tell apart.
    world.oracle.has_tampered = true;
    world.options.initial_members = world.random.in_range(2..=4) as usize;
    let servers: Vec<_> = (0..world.options.initial_members).collect();
    let singles = *world.random.pick(&[0, 1, 1, 1, 2]);
    (0..MACHINES).for_each(|at| world.uninstall(at));
    (0..singles).for_each(|at| world.run_alone(at));

    let is_partitioned = world.random.one_in(3);
    if is_partitioned {
        world.perform(Action::Partition, &[0]);
    }
    for _ in 0..8 {
        let at = *world.random.pick(&servers);
        world.restart_with_peers(at);
        for _ in 0..*world.random.pick(&[0, 1, 5, 80, 200]) {
            world.pass(1);
            check!(
                split_brain_ends_or_is_reported,
                is_partitioned || world.has_one_cluster(),
                "split brain\n{}",
                world.describe_all()
            );
        }
    }
    for &at in &servers {
        if !world.machines[at].is_installed {
            world.restart_with_peers(at);
        }
    }
    world.settle();

    // Two stores that have run alone can each gain a member before they meet. Neither is standalone then.
    let can_both_grow = singles == 2 && is_partitioned;
    world.pass_until(Invariant::split_brain_ends_or_is_reported, "one of two clusters stops", |world| {
        world.has_one_cluster() || can_both_grow && world.grown_clusters_report_each_other()
    });
    world.pass_until(Invariant::split_brain_ends_or_is_reported, "the other cluster has a leader", |world| {
        world.leader().is_some()
    });

    if world.options.waits_for_peers && singles < 2 {
        world.check_all_vote(&servers);
        world.settle_and_resume_checks();
        world.lengthen_list();
    }
}

impl World {
    pub(crate) fn run_alone(&mut self, at: usize) {
        self.machines[at].options.role = StartRole::Alone;
        self.machines[at].directory.has_run_alone = true;
        self.machines[at].is_installed = true;
        self.settle();
        self.write(at);
        self.pass(10);
        self.machines[at].is_installed = false;
        self.kill(at);
    }

    pub(crate) fn restart_with_peers(&mut self, at: usize) {
        self.perform(Action::Crash, &[at]);
        self.machines[at].options = Options::initial(at);
        self.machines[at].is_installed = true;
    }

    fn has_one_cluster(&self) -> bool {
        let leaders = (0..MACHINES).filter(|at| self.is_leader(*at) && self.store(*at).is_some());
        let clusters: Vec<_> = leaders.map(|at| self.facts(at).identity.unwrap().cluster).collect();
        clusters.iter().all(|cluster| *cluster == clusters[0])
    }

    pub(crate) fn grown_clusters_report_each_other(&self) -> bool {
        let mut leaders = (0..MACHINES).filter(|at| self.is_leader(*at));
        leaders.all(|at| self.membership(at).contacts.len() > 1 && self.process(at).reports_split_brain())
    }

    pub(super) fn check_all_vote(&mut self, servers: &[usize]) {
        let acknowledged = self.oracle.acknowledged.clone();
        let voters = self.options.voters.unwrap_or(MACHINES).min(servers.len());
        self.pass_until(
            Invariant::membership_converges,
            "all servers are in one cluster with the data",
            |world| {
                let has_data = |at| acknowledged.iter().all(|write| world.facts(at).writes.contains(write));
                servers.iter().all(|&at| world.store(at).is_some() && has_data(at))
                    && world.voters(servers).len() >= voters
            },
        );
    }

    /// Starts a further server, whose list includes it. It joins unless it has the token of another cluster.
    fn lengthen_list(&mut self) {
        let new = self.options.initial_members;
        self.options.initial_members += 1;
        self.replace_directory(new, Directory::default());
        self.restart_with_peers(new);
        if self.random.one_in(2) {
            self.machines[new].options.has_other_token = true;
            self.pass(200);
            check!(
                foreign_clusters_stay_apart,
                self.store(new).is_none(),
                "m{new} has joined with another token"
            );
        } else {
            if self.random.one_in(4) {
                // The member dies before it has received anything, and stays away until it is removed.
                self.pass_until(Invariant::membership_converges, "the member joins", |world| {
                    world.awake(new).is_some_and(|it| it.has_started)
                });
                self.perform(Action::SwitchOff, &[new]);
                self.pass(ARRIVAL_TICKS);
                self.heal(new);
            }
            self.check_all_vote(&Vec::from_iter(0..=new));
            self.oracle.reach(CoveragePoint::JoinedWithLongerList);
        }
    }
}
