//! The cluster chooses its voters, while service replicas with ever new names replace each other.

use crate::random::RandomExt;
use crate::world::actions::Action;
use crate::world::oracle::CoveragePoint;
use crate::world::{FORGET_TICKS, MACHINES, World};

const STEPS_PER_RUN: usize = 8;

/// Number of ticks in which a cluster without faults finishes the changes of members that are due.
const CHANGE_TICKS: u64 = 100;

/// Number of such periods after which a broken connection has almost certainly been noticed.
const CONNECTION_WAITS_MAX: usize = 30;

#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    /// A replica with a new name starts, perhaps at the address of an earlier one.
    Start,
    /// A replica closes permanently.
    Retire,
    /// A replica is killed permanently.
    Destroy,
    /// A replica is partitioned or switched off for longer than `forget_after`.
    StayAway,
}

pub(super) const STEPS: &[Step] = &[Step::Start, Step::Start, Step::Retire, Step::Destroy, Step::StayAway];

/// These faults may hit the cluster before it has finished a step.
const FAULTS: &[Action] =
    &[Action::Crash, Action::Close, Action::LosePower, Action::SwitchOff, Action::Freeze, Action::Partition];

pub(super) const COVERAGE_POINTS: &[CoveragePoint] =
    &[CoveragePoint::TransferredVote, CoveragePoint::WriteSurvivedLeader, CoveragePoint::Rejoined];

pub(super) fn play(world: &mut World) {
    world.options.voters = Some(*world.random.pick(&[1, 3, 3]));
    world.options.forgets_soon = true;
    for _ in 0..STEPS_PER_RUN {
        let serving = world.settle_voters();
        let step = *world.random.pick(STEPS);
        world.deploy(step, &serving);
        for _ in 0..world.random.below(3) {
            let fault = *world.random.pick(FAULTS);
            let machines: Vec<_> = (0..MACHINES).filter(|_| world.random.one_in(3)).collect();
            world.perform(fault, &machines);
            let ticks = world.random.exponential(100);
            world.pass(ticks);
        }
    }

    world.settle();
    world.pass(FORGET_TICKS);
    let serving = world.settle_voters();
    let standbys = world.membership(serving[0]).learners.len();
    let running = serving.len() - world.voters(&serving).len();
    check_eq!(
        votes_move_to_running_members,
        standbys,
        running,
        "absent standbys stay\n{}",
        world.describe_all()
    );
    world.check_at_rest();
}

impl World {
    /// Like `settle`, and checks the number of voters.
    fn settle_voters(&mut self) -> Vec<usize> {
        self.settle();
        self.pass(CHANGE_TICKS);
        let serving = self.settle();
        let voters = self.membership(serving[0]).voters.len();
        check_eq!(
            votes_move_to_running_members,
            Some(voters),
            self.options.voters,
            "wrong voters\n{}",
            self.describe_all()
        );
        serving
    }

    fn deploy(&mut self, step: Step, serving: &[usize]) {
        let at = *self.random.pick(serving);
        let others: Vec<_> = serving.iter().copied().filter(|other| *other != at).collect();
        let unused: Vec<_> = (0..MACHINES).filter(|at| !self.machines[*at].is_installed).collect();
        let voters = self.voters(serving);
        let has_standby = serving.len() > voters.len();
        let is_dispensable = !voters.contains(&at) || voters.len() >= 3;
        let is_possible = match step {
            Step::Start => !unused.is_empty(),
            Step::Retire => is_dispensable || has_standby,
            Step::Destroy | Step::StayAway => is_dispensable,
        };
        if !is_possible {
            return;
        }

        self.oracle.note_action(step, format!("m{at}"));
        match step {
            Step::Start => {
                let new = *self.random.pick(&unused);
                self.install(new, at);
                self.machines[new].options.name = format!("r{}", self.oracle.now);
            }
            Step::Retire => self.retire(at, &others, has_standby),
            Step::Destroy => self.destroy(at, &others),
            Step::StayAway => self.stay_away(at, &others, has_standby),
        }
    }

    fn retire(&mut self, at: usize, others: &[usize], has_standby: bool) {
        let member = self.member_at(at);
        let was_voter = self.membership(at).is_voter(member);
        self.machines[at].is_installed = false;
        self.perform(Action::Close, &[at]);
        for _ in 0..CHANGE_TICKS {
            if self.machines[at].process.is_some() {
                self.pass(1);
            }
        }
        check!(votes_move_to_running_members, self.machines[at].process.is_none(), "m{at} does not close");
        self.uninstall(at);

        if was_voter && has_standby {
            let has_transferred = others.iter().any(|other| !self.membership(*other).is_voter(member));
            check!(
                votes_move_to_running_members,
                has_transferred,
                "m{at} has closed with its vote\n{}",
                self.describe_all()
            );
            self.oracle.reach(CoveragePoint::TransferredVote);
        }
    }

    fn destroy(&mut self, at: usize, others: &[usize]) {
        let numbers: Vec<_> = others.iter().map(|other| self.next_write(*other)).collect();
        others.iter().for_each(|other| self.write(*other));
        let ticks = self.random.below(4);
        self.pass(ticks);
        let was_leader = self.is_leader(at);
        self.uninstall(at);
        if self.random.one_in(2) {
            self.pass(self.request_ticks());
            let has_all = numbers.iter().all(|number| self.oracle.acknowledged.contains(number));
            check!(healthy_quorum_accepts_writes, has_all, "a write through a live member has failed");
            if was_leader {
                self.oracle.reach(CoveragePoint::WriteSurvivedLeader);
            }
        }
    }

    fn stay_away(&mut self, at: usize, others: &[usize], has_standby: bool) {
        let member = self.member_at(at);
        let present: Vec<_> = others.iter().map(|other| self.member_at(*other)).collect();
        let absence = *self.random.pick(&[Action::Partition, Action::SwitchOff]);
        self.perform(absence, &[at]);
        self.pass(FORGET_TICKS - 10);
        check!(
            votes_move_to_running_members,
            !self.oracle.removed.contains(&member),
            "m{at} is forgotten early"
        );

        self.pass(2 * CHANGE_TICKS);
        // A member is not forgotten while a connection to it is open, and a simulated connection timeout has
        // no limit.
        for _ in 0..CONNECTION_WAITS_MAX {
            if others
                .iter()
                .any(|it| self.endpoint(*it, |it| it.connections.contains_key(&member)) == Some(true))
            {
                self.pass(CHANGE_TICKS);
            }
        }
        self.pass(10);
        let membership = self.membership(others[0]);
        check!(
            votes_move_to_running_members,
            present.iter().all(|it| membership.contains(*it)),
            "a running member is forgotten"
        );
        if has_standby {
            check!(
                votes_move_to_running_members,
                !membership.contains(member),
                "m{at} stays\n{}",
                self.describe_all()
            );
        } else {
            check!(
                votes_move_to_running_members,
                membership.is_voter(member),
                "m{at} has lost its vote to nobody"
            );
        }
    }
}
