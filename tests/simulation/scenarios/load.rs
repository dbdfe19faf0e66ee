//! Nothing is broken, but disks or links are slow, and have much to do. Other scenarios accept that some writes fail
//! and that a member lags, so they miss a member that is merely inefficient.

use spinney::internals::tree::{Command, PutCommand, Value};

use crate::random::RandomExt;
use crate::world::World;
use crate::world::actions::Action;
use crate::world::options::Limits;
use crate::world::oracle::CoveragePoint;
use crate::world::workload::{filler, put};

/// Longer than a write may take, so that a write which starves behind others times out.
const LOAD_TICKS: u64 = 600;

/// Heartbeats take this much of a link.
const HEARTBEAT_BYTES_PER_TICK: usize = 25;

/// Number of ticks for a start, and for the round trips that find out what a member lacks.
const START_TICKS: u64 = 200;

const VALUE_BYTES: usize = 5_000;

pub(super) const COVERAGE_POINTS: &[CoveragePoint] = &[CoveragePoint::InstalledSnapshot];

pub(super) fn play(world: &mut World) {
    world.are_clients_idle = true;
    if world.random.one_in(2) {
        world.write_in_bursts();
    } else {
        world.catch_up_over_narrow_link();
    }
    world.settle();
}

impl World {
    fn write_in_bursts(&mut self) {
        self.options.has_default_timeouts = true;
        let serving = self.settle();
        let slowest = *self.random.pick(&[3, 10, 30, 45, 70, 100]);
        for &at in &serving {
            let ticks = if self.random.one_in(3) { self.random.below(slowest) } else { slowest };
            self.oracle.log(format!("the fsyncs of m{at} take {ticks} ticks"));
            self.machines[at].sync_ticks = ticks;
        }

        let first = self.writes.count();
        let pause_ticks = *self.random.pick(&[4, 10, 40]);
        for _ in 0..LOAD_TICKS / pause_ticks {
            let at = *self.random.pick(&serving);
            for _ in 0..self.random.in_range(1..=pause_ticks) {
                self.submit(at, filler(self.writes.count(), 0));
            }
            self.pass(pause_ticks);
        }

        self.finish_requests();
        let failed =
            (first..self.writes.count()).filter(|write| !self.writes.is_acknowledged(*write)).count();
        check!(
            writes_succeed_without_faults,
            failed == 0,
            "{failed} writes have failed\n{}",
            self.describe_all()
        );
    }

    /// A follower returns after many writes. It needs a snapshot if the log is short, and otherwise large appends.
    fn catch_up_over_narrow_link(&mut self) {
        self.options.voters = None;
        self.options.history = 0;
        self.options.limits = *self.random.pick(&[Limits::Usual, Limits::ShortLog]);
        self.uninstall(3);
        self.settle();
        let leader = self.leader().unwrap();
        let follower = (leader + 1) % 3;

        self.perform(Action::SwitchOff, &[follower]);
        let values = self.random.in_range(8..=12) as usize;
        for key in 0..values {
            let write =
                PutCommand { value: Value::new(vec![0; VALUE_BYTES]), ..put(&format!("/data/{key}"), 0) };
            let is_written = self.submit_and_wait(leader, Command::Put(write));
            check!(writes_succeed_without_faults, is_written, "a large write has failed");
        }
        // The edit log would hold the last values a second time.
        for _ in 0..60 {
            self.submit(leader, filler(self.writes.count(), 0));
        }
        self.pass(30);
        let missed = self.process(leader).raft.applied;

        let bytes_per_tick = *self.random.pick(&[40, 70, 200]);
        self.oracle.log(format!("m{follower} needs {values} values, at {bytes_per_tick} bytes per tick"));
        self.heal(follower);
        self.machines[follower].bytes_per_tick = Some(bytes_per_tick + HEARTBEAT_BYTES_PER_TICK);
        let ideal_ticks = (values * VALUE_BYTES / bytes_per_tick) as u64;
        let deadline = self.oracle.now + START_TICKS + ideal_ticks * 3 / 2;
        while self.awake(follower).is_none_or(|it| it.raft.applied < missed) {
            check!(
                bandwidth_is_not_wasted,
                self.oracle.now < deadline,
                "m{follower} still lacks data that its link carries in {ideal_ticks} ticks\n{}",
                self.describe_all()
            );
            // With these writes, the leader takes newer snapshots during the transfer.
            self.submit(leader, filler(self.writes.count(), 0));
            self.pass(10);
        }
    }
}
