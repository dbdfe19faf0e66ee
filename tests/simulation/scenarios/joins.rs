//! A server with any name sends a join request, from any address. Only an eligible server is admitted, and it
//! displaces only the members that it may displace.

use spinney::cluster::MemberId;
use spinney::internals::tree::{Command, PutCommand, Value};

use crate::invariants::Invariant;
use crate::world::actions::Action;
use crate::world::options::Limits;
use crate::world::oracle::CoveragePoint;
use crate::world::workload::put;
use crate::world::{Directory, Exit, INITIAL_MEMBERS, Options, World};

/// The machine whose member has stopped, the one for which a member was added, and one that the cluster does
/// not know.
const STOPPED: usize = 2;
const RESERVED: usize = 3;
const UNKNOWN: usize = 4;

/// Number of ticks after which a member that has joined, but has never connected, is removed.
pub(super) const ARRIVAL_TICKS: u64 = 2_100;

pub(super) const COVERAGE_POINTS: &[CoveragePoint] =
    &[CoveragePoint::Joined, CoveragePoint::RefusedJoin, CoveragePoint::VanishedAfterJoin];

pub(super) fn play(world: &mut World) {
    world.uninstall(RESERVED);
    // Some servers get their snapshot so slowly that `open` takes several timeouts.
    let is_slow = world.random.one_in(4);
    if is_slow {
        world.options.limits = Limits::TinyMessages;
    }
    world.settle();
    for _ in 0..6 {
        world.fill(0, 10_000);
    }
    let authenticates = world.random.one_in(3);
    if authenticates {
        let enable = PutCommand { value: Value::new(b"true".to_vec()), ..put("/_spinney/auth/enabled", 0) };
        assert!(world.submit_and_wait(0, Command::Put(enable)));
    }
    let mut ids: Vec<_> = (0..INITIAL_MEMBERS).map(|at| world.member_at(at)).collect();
    ids.push(world.add(RESERVED, 0).unwrap());
    world.uninstall(STOPPED);
    world.settle();

    // The server runs on the machine `at`, with the name of the machine `namesake`.
    let at = *world.random.pick(&[STOPPED, RESERVED, UNKNOWN]);
    let namesake = world.any_machine();
    let was_added = at == RESERVED && namesake == RESERVED;
    let is_address_free = at == UNKNOWN || at == namesake || world.options.voters.is_some();
    let may_join = was_added || !authenticates && namesake >= STOPPED && is_address_free;
    world.start_joining(at, namesake);
    if is_slow {
        world.machines[at].delay_ticks = 4;
    }
    if may_join && !was_added && world.random.one_in(4) {
        return world.vanish_after_join(at, &ids);
    }

    let joined = world.wait_for_open(at);
    check_eq!(
        joins_are_validated,
        joined.is_some(),
        may_join,
        "m{at} has tried to join as n{namesake}\n{}",
        world.describe_all()
    );
    if may_join && !was_added {
        ids =
            (0..ids.len()).filter(|other| ![at, namesake].contains(other)).map(|other| ids[other]).collect();
        ids.extend(joined);
    }
    world.check_at_rest();
    let members: Vec<_> = world.membership(0).contacts.keys().copied().collect();
    check_eq!(
        joins_are_validated,
        members,
        ids,
        "wrong members after m{at} has tried to join as n{namesake}"
    );
}

impl World {
    fn start_joining(&mut self, at: usize, namesake: usize) {
        let via = self.random.below(2) as usize;
        let mut join = vec![via];
        if self.random.one_in(3) {
            // Its list begins with a server that has another secret, and the right one is just restarting.
            let foreign = if at == UNKNOWN { RESERVED } else { UNKNOWN };
            self.machines[foreign].is_foreign = true;
            join.insert(0, foreign);
            self.perform(Action::Crash, &[via]);
        }
        self.oracle.log(format!("m{at} joins as n{namesake}, through {join:?}"));
        self.replace_directory(at, Directory::default());
        self.machines[at].options = Options::joining_at(namesake, join);
        self.machines[at].is_installed = true;
    }

    /// Waits for the first `open` on a machine. Returns the id that it has got.
    fn wait_for_open(&mut self, at: usize) -> Option<MemberId> {
        self.pass_until(Invariant::joins_are_validated, "`open` returns", |world| {
            world.store(at).is_some() || world.machines[at].exit.is_some()
        });
        let Some(exit) = &self.machines[at].exit else { return Some(self.member_at(at)) };
        let is_told_why =
            matches!(exit, Exit::Failed(why) if why.contains("refuses") || why.contains("secret"));
        check!(joins_are_validated, is_told_why, "m{at} is not told why it cannot join");
        self.oracle.reach(CoveragePoint::RefusedJoin);
        self.uninstall(at);
        None
    }

    fn vanish_after_join(&mut self, at: usize, before: &[MemberId]) {
        self.machines[at].fill_disk(0);
        self.pass_until(Invariant::joins_are_validated, "a full disk ends `open`", |world| {
            world.machines[at].exit.is_some()
        });
        self.uninstall(at);
        self.pass(10);
        let is_member = |world: &Self| world.membership(1).members().any(|member| !before.contains(&member));
        check!(joins_are_validated, is_member(self), "m{at} was not added");
        let is_reserved = |world: &Self| world.membership(1).contacts.contains_key(&before[RESERVED]);
        let was_reserved = is_reserved(self);
        self.pass(ARRIVAL_TICKS);
        check!(
            joins_are_validated,
            !is_member(self),
            "a join that has failed leaves a member\n{}",
            self.describe_all()
        );
        check_eq!(
            joins_are_validated,
            is_reserved(self),
            was_reserved,
            "a member that was added in advance is gone"
        );
        self.oracle.reach(CoveragePoint::VanishedAfterJoin);
    }
}
