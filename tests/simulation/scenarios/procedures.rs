//! The operator follows the manual, one procedure at a time, and the cluster settles after each.

use spinney::cluster::MemberId;
use spinney::internals::entry::MemberAddresses;
use spinney::internals::member;
use spinney::internals::raft::{Change, is_initial_member};
use spinney::internals::wal::Disk;

use crate::invariants::Invariant;
use crate::random::RandomExt;
use crate::world::actions::{Action, CALL_TICKS_MAX};
use crate::world::oracle::CoveragePoint;
use crate::world::process::Outcome;
use crate::world::{Directory, MACHINES, Options, World, address_of};

const PROCEDURES_PER_RUN: usize = 10;

#[derive(Clone, Copy, Debug)]
pub(super) enum Procedure {
    /// The unused machines join, each through one member.
    Grow,
    /// Two unused machines join, and the leader is partitioned while it adds the first.
    GrowUnderNewLeader,
    /// A member is added by a call, and then started.
    AddAndStart,
    /// A member gets an empty disk, and joins again under its name.
    Replace,
    /// A member is switched off and removed, and stays off for now.
    RemoveWhileOff,
    /// The machines that have stayed off are started.
    SwitchOn,
    /// A member is partitioned and removed, and then reaches the others again.
    RemoveWhilePartitioned,
    /// A member is down for a while, and the others have to report that.
    TakeDown,
    /// The directory of a member moves to another machine, where it gets another name.
    Move,
    Leave,
    /// A member tries to leave while it is partitioned.
    FailToLeave,
    Transfer,
    Demote,
    Promote,
    /// All members take snapshots, and one is closed and opened again.
    Restart,
}

use Procedure::*;

/// Each seed uses one of these lists, because some faults need several steps of one kind.
pub(super) const PROCEDURES: [&[Procedure]; 5] = [
    &[
        Grow,
        GrowUnderNewLeader,
        AddAndStart,
        Replace,
        RemoveWhileOff,
        SwitchOn,
        Leave,
        Demote,
        Promote,
        Restart,
        RemoveWhilePartitioned,
        TakeDown,
        Move,
        Transfer,
    ],
    &[Grow, Grow, FailToLeave, FailToLeave, TakeDown, TakeDown, RemoveWhilePartitioned, Move],
    &[Grow, RemoveWhileOff, Replace, Replace, Replace, Replace, Replace],
    &[GrowUnderNewLeader, Leave],
    &[Restart, Restart, Grow, Leave, Demote, Replace],
];

pub(super) const COVERAGE_POINTS: &[CoveragePoint] = &[
    CoveragePoint::TookReservedId,
    CoveragePoint::Demoted,
    CoveragePoint::Left,
    CoveragePoint::PartitionedDuringChange,
    CoveragePoint::Rejoined,
];

pub(super) fn play(world: &mut World) {
    let mut serving = world.settle();
    for _ in 0..PROCEDURES_PER_RUN {
        let procedure = *world.random.pick(PROCEDURES[world.seed as usize % PROCEDURES.len()]);
        world.follow(procedure, &serving);
        world.pass(30);
        serving = world.settle();
    }
    world.follow(SwitchOn, &serving);
    world.check_at_rest();
}

impl World {
    fn follow(&mut self, procedure: Procedure, serving: &[usize]) {
        let suits = |at: &&usize| match procedure {
            // A learner has the most to get wrong when it withdraws its request to leave.
            FailToLeave => self.machines[**at].options.is_learner,
            // So a member that was away may find none of its peers again.
            Replace => is_initial_member(self.member_at(**at)),
            _ => false,
        };
        let preferred = serving.iter().find(suits);
        let at = *preferred.unwrap_or(self.random.pick(serving));
        let member = self.member_at(at);
        let others: Vec<_> = serving.iter().copied().filter(|other| *other != at).collect();
        let via = if others.is_empty() { at } else { *self.random.pick(&others) };
        let is_unused = |at: &usize| !serving.contains(at) && !self.machines[*at].is_parked;
        let unused: Vec<_> = (0..MACHINES).filter(is_unused).collect();
        let voters = self.membership(at).voters.len();
        let is_possible = match procedure {
            Grow | AddAndStart | Move => !unused.is_empty(),
            GrowUnderNewLeader => unused.len() >= 2 && voters >= 3,
            Replace | RemoveWhileOff | RemoveWhilePartitioned | TakeDown | FailToLeave | Demote => {
                voters >= 3
            }
            Leave => serving.len() > 3,
            Promote => self.options.voters.is_none() && !self.machines[at].options.is_learner,
            Transfer => self.membership(at).is_voter(member) && !self.is_leader(at),
            SwitchOn | Restart => true,
        };
        if !is_possible {
            return;
        }

        let subject =
            if matches!(procedure, Grow | GrowUnderNewLeader | AddAndStart) { unused[0] } else { at };
        self.oracle.note_action(procedure, format!("m{subject}, through m{via}"));
        match procedure {
            Grow => self.grow(&unused, via),
            GrowUnderNewLeader => self.grow_under_new_leader(&unused, serving),
            AddAndStart => {
                self.uninstall(unused[0]);
                self.machines[unused[0]].promised_id = self.add(unused[0], via);
                self.install(unused[0], via);
            }
            Replace => self.replace(at, via),
            RemoveWhilePartitioned => self.remove_while_partitioned(at, via),
            TakeDown => self.take_down(at, &others),
            Move => self.move_member(at, unused[0], via),
            Transfer => self.transfer(at, via),
            FailToLeave => {
                self.perform(Action::Partition, &[at]);
                self.leave(at);
            }
            RemoveWhileOff => {
                self.perform(Action::SwitchOff, &[at]);
                self.machines[at].is_parked = true;
                self.machines[at].may_be_removed = true;
                // A member that stays would be missed in later procedures.
                self.machines[at].is_parked = self.change(via, Change::Remove(member)).is_ok();
            }
            SwitchOn => self.machines.iter_mut().for_each(|machine| machine.is_parked = false),
            Leave => self.leave(at),
            Demote => self.demote(member, via),
            Promote => {
                let is_promoted = self.change(via, Change::Promote(member)).is_ok();
                if is_promoted {
                    self.oracle.demoted.remove(&member);
                } else if let Some(is_certain) = self.oracle.demoted.get_mut(&member) {
                    *is_certain = false;
                }
            }
            Restart => {
                self.perform(Action::Compact, &[at]);
                self.pass(60);
                self.perform(Action::Close, &[at]);
            }
        }
    }

    /// Starts a member with an empty directory, which joins through the machine `via`.
    pub(crate) fn install(&mut self, at: usize, via: usize) {
        self.replace_directory(at, Directory::default());
        self.machines[at].options = Options::joining_at(at, vec![via]);
        self.machines[at].may_be_removed = false;
        self.machines[at].is_installed = true;
    }

    fn grow(&mut self, unused: &[usize], via: usize) {
        let failed_before = self.oracle.failed_starts;
        for &new in unused {
            self.install(new, via);
            self.machines[new].options.is_learner = self.random.one_in(3);
        }
        self.pass(60);
        check_eq!(
            membership_converges,
            self.oracle.failed_starts,
            failed_before,
            "a healthy cluster refuses a new member"
        );
    }

    fn grow_under_new_leader(&mut self, unused: &[usize], serving: &[usize]) {
        let (leaders, followers): (Vec<_>, Vec<_>) = serving.iter().partition(|at| self.is_leader(**at));
        let [leader] = leaders[..] else { return };
        self.install(unused[0], leader);
        for _ in 0..CALL_TICKS_MAX {
            self.pass(1);
            let process = self.awake(leader).unwrap();
            if process.replica(|it| it.raft().membership_index() > it.raft().committed()) == Some(true) {
                self.oracle.reach(CoveragePoint::PartitionedDuringChange);
                break;
            }
            // An entry that is lost just before the change frees an index for the next leader's first entry.
            self.write(leader);
        }

        self.perform(Action::Partition, &[leader, unused[0]]);
        self.install(unused[1], followers[0]);
        let ticks = self.random.in_range(40..=120);
        self.pass(ticks);
    }

    /// Adds a member for the machine `new`, and returns its id.
    pub(super) fn add(&mut self, new: usize, via: usize) -> Option<MemberId> {
        let contact = MemberAddresses {
            name: Options::joining(new).name,
            peer_addresses: vec![address_of(new)],
            ..MemberAddresses::default()
        };
        self.change(via, Change::Add(contact)).ok().flatten()
    }

    /// Deletes the log and the snapshots of a member, but not its other files.
    fn replace(&mut self, at: usize, via: usize) {
        let disk = self.machines[at].directory.disk.copy();
        for name in [self.files(at, ".wal"), self.files(at, ".snap")].concat() {
            disk.remove(&name).unwrap();
        }
        self.install(at, via);
        self.machines[at].directory.disk = disk;
    }

    fn remove_while_partitioned(&mut self, at: usize, via: usize) {
        self.perform(Action::Partition, &[at]);
        self.machines[at].may_be_removed = true;
        if self.change(via, Change::Remove(self.member_at(at))).is_ok() {
            self.heal(at);
            self.pass_until(
                Invariant::membership_changes_hold,
                "a running member that is removed stays out",
                |world| world.machines[at].exit.is_some(),
            );
        }
    }

    fn take_down(&mut self, at: usize, others: &[usize]) {
        self.perform(Action::Crash, &[at]);
        self.machines[at].is_installed = false;
        self.pass(300);
        self.check_status(others);
        self.machines[at].is_installed = true;
    }

    fn move_member(&mut self, from: usize, to: usize, via: usize) {
        self.install(to, via);
        self.machines[to].directory = self.machines[from].directory.copy();
        self.machines[to].options.is_learner = self.machines[from].options.is_learner;
        self.member_ids.allow_rename(self.member_at(from));
        self.uninstall(from);
    }

    fn transfer(&mut self, to: usize, via: usize) {
        let member = self.member_at(to);
        self.request(via, |store| async move {
            Outcome::Changed(member::transfer(&store.cluster().unwrap(), Some(member)).await.map(|()| None))
        });
        check!(
            membership_changes_hold,
            self.wait_for_change(via).is_ok() && self.is_leader(to),
            "m{to} does not get the leadership"
        );
    }

    fn leave(&mut self, at: usize) {
        self.machines[at].may_be_removed = true;
        self.machines[at].is_installed = false;
        self.request(at, |store| async move {
            Outcome::Changed(member::leave(&store.cluster().unwrap()).await.map(|()| None))
        });
        // The application may exit before the call returns.
        if self.wait_for_change(at).is_ok() {
            self.oracle.reach(CoveragePoint::Left);
        }
        if self.oracle.removed.contains(&self.stored_facts(at).identity.unwrap().member) {
            self.uninstall(at);
        } else {
            self.machines[at].is_installed = true;
        }
    }

    fn demote(&mut self, member: MemberId, via: usize) {
        let is_demoted = self.change(via, Change::Demote(member)).is_ok();
        *self.oracle.demoted.entry(member).or_default() |= is_demoted;
        if is_demoted {
            self.oracle.reach(CoveragePoint::Demoted);
        }
    }
}
