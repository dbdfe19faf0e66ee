//! Runs for rules 8 and 9: the operator follows the manual, one procedure at a time, and the cluster settles after each.

use spinney::internals::entry::MemberAddresses;
use spinney::internals::member;
use spinney::internals::raft::Change;
use spinney::{Error, MemberId};

use super::actions::Action;
use super::process::Outcome;
use super::truth::Mark;
use super::world::{Directory, MACHINES, Options, World, address_of};

const PROCEDURES_PER_RUN: usize = 10;

/// Number of ticks within which a call has a result: the timeout of a request, and that of a hand-over.
const CALL_TICKS_MAX: u64 = 500;

#[derive(Clone, Copy, Debug)]
pub(super) enum Procedure {
    /// The unused machines join, each through one member.
    Grow,
    /// Two of them join, and the leader is cut off while it adds the first.
    GrowUnderNewLeader,
    /// A member is added by a call, and then started.
    AddAndStart,
    /// A member gets an empty disk, and joins again under its name.
    Replace,
    /// A member is switched off and removed, and stays off for now.
    RemoveWhileOff,
    /// The machines that have stayed off are started.
    SwitchOn,
    Leave,
    Demote,
    Promote,
    /// All members take snapshots, and one is closed and opened again.
    Restart,
}

use Procedure::*;

/// Each seed uses one of these lists, because some faults need several steps of one kind.
pub(super) const PROCEDURES: [&[Procedure]; 4] = [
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
    ],
    &[Grow, RemoveWhileOff, Replace, Replace, Replace, Replace, SwitchOn],
    &[GrowUnderNewLeader, Leave],
    &[Restart, Restart, Grow, Leave, Demote],
];

pub(super) fn run(seed: u64) -> World {
    let mut world = World::new(seed);
    let mut serving = world.settle();
    for _ in 0..PROCEDURES_PER_RUN {
        let procedure = *world.random.pick(PROCEDURES[seed as usize % PROCEDURES.len()]);
        world.follow(procedure, &serving);
        world.pass(30);
        serving = world.settle();
    }
    world.follow(SwitchOn, &serving);
    world.settle();
    world
}

impl World {
    fn follow(&mut self, procedure: Procedure, serving: &[usize]) {
        let at = *self.random.pick(serving);
        let member = self.member_at(at);
        let others: Vec<_> = serving.iter().copied().filter(|other| *other != at).collect();
        let asked = if others.is_empty() { at } else { *self.random.pick(&others) };
        let is_unused = |at: &usize| !serving.contains(at) && !self.machines[*at].is_parked;
        let unused: Vec<_> = (0..MACHINES).filter(is_unused).collect();
        let voters = self.membership(at).voters.len();
        let is_possible = match procedure {
            Grow | AddAndStart => !unused.is_empty(),
            GrowUnderNewLeader => unused.len() >= 2 && voters >= 3,
            Replace | RemoveWhileOff | Demote => voters >= 3,
            Leave => serving.len() > 3,
            Promote => self.voter_count.is_none(),
            SwitchOn | Restart => true,
        };
        if !is_possible {
            return;
        }

        self.truth.note_action(procedure, format!("m{at}, through m{asked}"));
        match procedure {
            Grow => self.grow(&unused, asked),
            GrowUnderNewLeader => self.grow_under_new_leader(&unused, serving),
            AddAndStart => self.add_and_start(unused[0], asked),
            Replace => self.install(at, asked),
            RemoveWhileOff => {
                self.carry_out(Action::SwitchOff, &[at]);
                self.machines[at].is_parked = true;
                self.machines[at].may_be_removed = true;
                // A member that stays would be missed in later procedures.
                self.machines[at].is_parked = self.change(asked, Change::Remove(member)).is_ok();
            }
            SwitchOn => self.machines.iter_mut().for_each(|machine| machine.is_parked = false),
            Leave => self.leave(at),
            Demote => self.demote(member, asked),
            Promote => {
                let is_promoted = self.change(asked, Change::Promote(member)).is_ok();
                if is_promoted {
                    self.truth.demoted.remove(&member);
                } else if let Some(is_certain) = self.truth.demoted.get_mut(&member) {
                    *is_certain = false;
                }
            }
            Restart => {
                self.carry_out(Action::Compact, &[at]);
                self.pass(60);
                self.carry_out(Action::Close, &[at]);
            }
        }
    }

    /// Starts a member with an empty directory, which joins through the machine `asked`.
    pub(super) fn install(&mut self, at: usize, asked: usize) {
        self.replace_directory(at, Directory::default());
        self.machines[at].options = Options::joining_at(at, vec![asked]);
        self.machines[at].is_installed = true;
    }

    fn grow(&mut self, unused: &[usize], asked: usize) {
        let failed_before = self.truth.failed_starts;
        unused.iter().for_each(|new| self.install(*new, asked));
        self.pass(60);
        assert_eq!(self.truth.failed_starts, failed_before, "rule 9: a healthy cluster refuses a new member");
    }

    fn grow_under_new_leader(&mut self, unused: &[usize], serving: &[usize]) {
        let (leaders, followers): (Vec<_>, Vec<_>) = serving.iter().partition(|at| self.is_leader(**at));
        let [leader] = leaders[..] else { return };
        self.install(unused[0], leader);
        for _ in 0..CALL_TICKS_MAX {
            self.pass(1);
            let process = self.awake(leader).unwrap();
            if process.replica(|it| it.raft().membership_index() > it.raft().committed()) == Some(true) {
                self.truth.reached.insert(Mark::CutOffDuringChange);
                break;
            }
            // An entry that is lost just before the change makes room for the next leader's first entry.
            self.write(leader);
        }

        self.carry_out(Action::Partition, &[leader, unused[0]]);
        self.install(unused[1], followers[0]);
        let ticks = self.random.between(40, 120);
        self.pass(ticks);
    }

    fn add_and_start(&mut self, new: usize, asked: usize) {
        self.uninstall(new);
        let contact = MemberAddresses {
            name: Options::joining(new).name,
            peer_addresses: vec![address_of(new)],
            client_addresses: Vec::new(),
        };
        self.machines[new].promised_id = self.change(asked, Change::Add(contact)).ok().flatten();
        self.install(new, asked);
    }

    fn leave(&mut self, at: usize) {
        self.machines[at].may_be_removed = true;
        self.machines[at].is_installed = false;
        self.request(at, |store| async move {
            Outcome::Changed(member::leave(&store.cluster().unwrap()).await.map(|()| None))
        });
        // The program may exit before the call returns.
        if self.wait_for_change(at).is_ok() {
            self.truth.reached.insert(Mark::Left);
        }
        if self.truth.removed.contains(&self.stored_facts(at).identity.unwrap().member) {
            self.uninstall(at);
        } else {
            self.machines[at].is_installed = true;
        }
    }

    fn demote(&mut self, member: MemberId, asked: usize) {
        let is_demoted = self.change(asked, Change::Demote(member)).is_ok();
        *self.truth.demoted.entry(member).or_default() |= is_demoted;
        if is_demoted {
            self.truth.reached.insert(Mark::Demoted);
        }
    }

    fn change(&mut self, asked: usize, change: Change) -> Result<Option<MemberId>, Error> {
        self.begin_change(asked, change);
        self.wait_for_change(asked)
    }

    fn wait_for_change(&mut self, asked: usize) -> Result<Option<MemberId>, Error> {
        for _ in 0..CALL_TICKS_MAX {
            self.pass(1);
            let Some(process) = &mut self.machines[asked].process else { return Err(Error::Closed) };
            if let Some(result) = process.change.take() {
                self.truth.log(format!("m{asked} returns {result:?}"));
                return result;
            }
        }
        panic!("a call at m{asked} does not return");
    }
}
