//! The tree, or the disks of a majority, are nearly full. Large writes must block neither deletes nor
//! small writes.

use spinney::internals::replica::Replica;
use spinney::internals::tree::{Command, PutCommand, Value};

use crate::plan::Fault;
use crate::random::RandomExt;
use crate::world::World;
use crate::world::actions::Action;
use crate::world::options::Limits;
use crate::world::oracle::CoveragePoint;
use crate::world::workload::{delete, filler, put};

/// Number of ticks within which a delete has to succeed. It may have to wait 5 s for each of two blocked
/// leaders, and as long for a full member to campaign.
const DELETE_TICKS_MAX: u64 = 2_000;

/// The same if followers have stored the blocking entry. Up to three members then step down in turn, 11 s
/// apart, before a leader overwrites the entry or stays with it.
const DELETE_TICKS_BEHIND_FOLLOWERS_MAX: u64 = 5_000;

const TREE_BYTES: usize = 40_000;

pub(super) const COVERAGE_POINTS: &[CoveragePoint] =
    &[CoveragePoint::FullTree, CoveragePoint::DeletedOnFullDisks];

pub(super) fn play(world: &mut World) {
    world.options.has_default_timeouts = true;
    world.are_clients_idle = true;
    if world.random.one_in(4) {
        return world.fill_tree();
    }

    // Some logs begin small and have to grow, like that of a standalone store, or of a member of 0.5.
    world.options.limits = *world.random.pick(&[Limits::Usual, Limits::ShortLog]);
    let serving = world.settle();
    world.options.limits = Limits::Usual;
    world.perform(Action::Crash, &serving);
    let serving = world.settle();

    let spared = world.any_machine();
    for &at in serving.iter().filter(|at| **at != spared) {
        world.oracle.note_action(Fault::FullDisk, format!("m{at}"));
        world.machines[at].fill_disk(world.random.below(Limits::Usual.segment_bytes() / 2));
    }
    world.write_large_values(&serving);
    let at = *world.random.pick(&serving);
    if world.check_delete(at) {
        world.check_small_writes(at);
    }
    world.check_at_rest();
}

impl World {
    /// Lets all members write at once, until the tree is full. After a delete, it has to take as much again.
    fn fill_tree(&mut self) {
        self.options.tree_bytes = Some(TREE_BYTES);
        let serving = self.settle();
        for _ in 0..2 {
            for _ in 0..10 {
                for at in serving.repeat(3) {
                    let key = format!("/full/{}", self.writes.count());
                    self.submit(
                        at,
                        Command::Put(PutCommand { value: Value::new(vec![0; 3_000]), ..put(&key, 0) }),
                    );
                }
                self.finish_requests();
            }
            // The write that fills the tree may exceed its limit by an eighth.
            let bytes = self.store(serving[0]).unwrap().status().tree_bytes;
            check!(
                full_store_stays_usable,
                bytes.abs_diff(TREE_BYTES) <= TREE_BYTES / 8,
                "a full tree has {bytes} bytes"
            );
            check!(
                full_store_stays_usable,
                self.submit_and_wait(serving[0], delete("/full")),
                "a full tree accepts no delete"
            );
        }
        self.oracle.reach(CoveragePoint::FullTree);
        self.check_at_rest();
    }

    fn write_large_values(&mut self, serving: &[usize]) {
        // Larger writes could use up the space for deletes, which is at least half a segment.
        let bytes = Limits::Usual.value_bytes_max() / 3;
        let kills_leader_at = self.random.below(8);
        for nth in 0..self.random.in_range(1..=10) {
            if let Some(leader) = self.leader().filter(|_| nth == kills_leader_at) {
                // Writes wait at each member while it may win the election.
                self.perform(Action::SwitchOff, &[leader]);
                for at in serving.repeat(10) {
                    self.submit(at, filler(self.writes.count(), bytes));
                }
                self.finish_requests();
                self.machines[leader].is_off = false;
            }
            let at = *self.random.pick(serving);
            if !self.fill(at, bytes) && self.random.one_in(2) {
                // After a restart, the leader may no longer truncate a write that its followers could not
                // store.
                self.perform(Action::Crash, self.leader().as_slice());
            }
        }
    }

    /// Returns false in the one case in which `docs/reference/guarantees.md` lets deletes wait for space.
    fn check_delete(&mut self, mut at: usize) -> bool {
        let began = self.oracle.now;
        let mut ticks_max = DELETE_TICKS_MAX;
        while !self.submit_and_wait(at, delete("/filler")) {
            // A follower that could not store a large write cannot respond to its callers either.
            at = self.leader().unwrap_or(at);
            if self.awake(at).and_then(|process| process.replica(has_minority_kept_entries)) == Some(true) {
                if self.process(at).replica(|leader| leader.raft().is_commit_overdue()) == Some(true) {
                    return false;
                }
                ticks_max = DELETE_TICKS_BEHIND_FOLLOWERS_MAX;
            }
            check!(
                full_store_stays_usable,
                self.oracle.now - began < ticks_max,
                "full disks accept no delete\n{}",
                self.describe_all()
            );
        }
        self.oracle.reach(CoveragePoint::DeletedOnFullDisks);
        true
    }

    fn check_small_writes(&mut self, at: usize) {
        self.pass(300);
        let Some(leader) = self.leader() else { return };
        let is_unfair = self.fill(leader, 0) && !self.fill(at, 0) && self.fill(leader, 0);
        let has_space = self.awake(at).and_then(|it| it.replica(|it| it.why_refused() == it.why_read_only()));
        check!(
            full_store_stays_usable,
            !(is_unfair && has_space == Some(true)),
            "the leader takes small writes, but m{at} does not\n{}",
            self.describe_all()
        );
    }
}

/// Whether a leader can neither commit some entries nor truncate them, because a follower has stored them.
fn has_minority_kept_entries(leader: &Replica) -> bool {
    let raft = leader.raft();
    let is_ahead = |member| member != raft.id() && raft.matched(member) > Some(raft.committed());
    (raft.is_commit_overdue() || raft.lacks_space_quorum()) && raft.membership().members().any(is_ahead)
}
