//! The planners of several replicas share a simulated store, under random kills, pauses, partitions, outages,
//! skewed clocks, lost responses and operator actions.
//!
//! The model checks that no period is completed twice, that none is skipped while a healthy replica and a
//! quorum are up, that missed periods are not run, and that nobody queues for a completed period.

use std::collections::BTreeSet;
use std::panic::catch_unwind;
use std::time::Duration;

use spinney::Timestamp;
use spinney::cluster::ClusterId;
use spinney::internals::planner::{JobAction, JobEvent, JobReading, JobSpan, Planner};
use spinney::locks::Schedule;

use crate::support::{Random, quick_and_long, seeds};

// All times are in milliseconds of the cluster's clock.
const TICK: u64 = 250;
const PERIOD: u64 = 60_000;
const TTL: u64 = 3_000;
const SKEW_MAX: u64 = 2_000;

const PERIODS: u64 = 30;
const REPLICAS: usize = 4;

fn each_period_is_completed_once(count: u64) {
    for seed in seeds(0..count) {
        let result = catch_unwind(|| JobWorld::new(seed).run());
        assert!(result.is_ok(), "repeat it with SPINNEY_SEED={seed} SPINNEY_SEEDS=1");
    }
}

quick_and_long!(each_period_is_completed_once, 20, 1_000);

struct JobWorld {
    random: Random,
    /// Makes all faults this many times rarer. Frequent faults would hide a replica that blocks the others.
    calmness: u64,
    now: u64,
    cluster: u128,
    no_quorum_until: u64,
    record: Option<Timestamp>,
    /// The lock's queue: the token and the deadline of each contender.
    queue: Vec<(u64, u64)>,
    last_token: u64,
    /// Commits that have timed out but may still arrive, each with its token.
    delayed_commits: Vec<(u64, Timestamp)>,
    completed: BTreeSet<Timestamp>,
    /// Periods that begin before this time may stay incomplete, because of an outage, a long run or a rollback.
    excused_until: u64,
}

struct JobReplica {
    planner: Planner,
    action: JobAction,
    started: u64,
    /// When the current action can complete.
    ready_at: u64,
    token: Option<u64>,
    last_read: Option<Timestamp>,
    /// The last valid record that this replica has read or written, and the cluster that had it.
    known: (Option<Timestamp>, u128),
    paused_until: u64,
    partitioned_until: u64,
    /// The error of its estimate of the cluster's time, plus `SKEW_MAX`.
    skew: u64,
    /// The speed of its monotonic clock in percent.
    clock_speed: u64,
    always_fails: bool,
}

impl JobWorld {
    fn new(seed: u64) -> Self {
        Self {
            random: Random::new(seed),
            calmness: if seed.is_multiple_of(3) { 20 } else { 1 },
            now: 1_000 * PERIOD,
            cluster: 1,
            no_quorum_until: 0,
            record: None,
            queue: Vec::new(),
            last_token: 0,
            delayed_commits: Vec::new(),
            completed: BTreeSet::new(),
            excused_until: 0,
        }
    }

    fn start_replica(&mut self) -> JobReplica {
        JobReplica {
            planner: Planner::new(Schedule::every(Duration::from_millis(PERIOD)), JobSpan::Forever),
            action: JobAction::Read,
            started: self.now,
            ready_at: self.now,
            token: None,
            last_read: None,
            known: (None, self.cluster),
            paused_until: 0,
            partitioned_until: 0,
            skew: self.random.below(2 * SKEW_MAX),
            clock_speed: 90 + self.random.below(21),
            always_fails: self.random.one_in(3),
        }
    }

    fn run(mut self) {
        let mut replicas = [(); REPLICAS].map(|()| self.start_replica());
        for _ in 0..PERIODS {
            let period = self.now;
            while self.now < period + PERIOD {
                self.disturb_store();
                for replica in &mut replicas {
                    self.disturb(replica);
                    self.advance(replica);
                }
                self.now += TICK;
                self.queue.retain(|(_, deadline)| *deadline > self.now);
            }

            let was_healthy = |replica: &JobReplica| {
                let healthy_since = replica.started.max(replica.paused_until).max(replica.partitioned_until);
                !replica.always_fails && healthy_since <= period
            };
            if self.excused_until <= period && replicas.iter().any(was_healthy) {
                assert!(self.completed.contains(&Timestamp::new(period)), "period {period} was skipped");
            }
        }
    }

    fn disturb_store(&mut self) {
        match self.random.below(5_000 * self.calmness) {
            0 => {
                self.no_quorum_until = self.now + self.random.below(3 * PERIOD);
                self.excuse(self.no_quorum_until);
            }
            // Somebody deletes or corrupts the record, or writes a time in the far future.
            1..4 => self.record = None,
            4 => self.record = Some(Timestamp::new(2 * self.now)),
            // Somebody breaks the lock.
            5..25 => self.queue.clear(),
            // Somebody restores a backup, which also reverts the results of the later periods.
            25 => {
                let backed_up = Timestamp::new((self.now / PERIOD - 2) * PERIOD);
                self.cluster += 1;
                self.queue.clear();
                self.record = Some(backed_up);
                self.roll_back(backed_up);
            }
            _ => {}
        }

        if self.random.one_in(8)
            && let Some((token, period)) = self.delayed_commits.pop()
        {
            self.commit(token, period);
        }
    }

    fn disturb(&mut self, replica: &mut JobReplica) {
        // Faults matter most while the replica holds the lock or waits for it.
        let rarity = if replica.token.is_some() { 100 } else { 4_000 };
        match self.random.below(rarity * self.calmness) {
            0 => *replica = self.start_replica(),
            1 => replica.paused_until = self.now + self.random.below(4 * TTL),
            2 => replica.partitioned_until = self.now + self.random.below(PERIOD),
            _ => {}
        }
    }

    fn excuse(&mut self, until: u64) {
        self.excused_until = self.excused_until.max(until + 1);
    }

    /// Allows the periods after `done` to be completed again.
    fn roll_back(&mut self, done: Timestamp) {
        self.completed.retain(|period| *period <= done);
        self.excuse(self.now);
    }

    /// Does for one tick what the driver and the renewer of a real replica do.
    fn advance(&mut self, replica: &mut JobReplica) {
        if self.now < replica.paused_until {
            return;
        }
        let is_connected = self.now >= replica.partitioned_until.max(self.no_quorum_until);
        if is_connected && let Some(place) = self.position_of(replica.token) {
            self.queue[place].1 = self.now + TTL;
        }

        let is_sleeping = matches!(replica.action, JobAction::Sleep(_));
        let is_woken = is_sleeping && is_connected && self.record != replica.last_read;
        if self.now < replica.ready_at && !is_woken {
            return;
        }
        let Some(event) = self.execute(replica, is_connected) else { return };

        let running = Duration::from_millis((self.now - replica.started) * replica.clock_speed / 100);
        replica.action = replica.planner.step(event, running);
        if !replica.planner.needs_lock()
            && let Some(place) = self.position_of(replica.token.take())
            && is_connected
        {
            self.queue.remove(place);
        }

        self.check_action(replica);
        replica.ready_at = self.now + self.duration_of_action(replica);
    }

    fn check_action(&self, replica: &JobReplica) {
        let current = Timestamp::new((self.now + replica.skew - SKEW_MAX) / PERIOD * PERIOD);
        match replica.action {
            JobAction::Acquire => assert!(self.record < Some(current), "an idle job writes"),
            JobAction::Work(period) => assert_eq!(period, current, "missed periods pile up"),
            _ => {}
        }
    }

    fn duration_of_action(&mut self, replica: &JobReplica) -> u64 {
        match replica.action {
            JobAction::Sleep(duration) => duration.as_millis() as u64 * 100 / replica.clock_speed,
            JobAction::Work(_) if self.random.one_in(40) => {
                self.excuse(self.now + 2 * PERIOD);
                2 * PERIOD
            }
            JobAction::Work(_) => self.random.below(2_000),
            _ => self.random.below(2 * TICK),
        }
    }

    /// Carries out the replica's action. Returns `None` while it has to wait for the lock.
    fn execute(&mut self, replica: &mut JobReplica, is_connected: bool) -> Option<JobEvent> {
        let event = match replica.action {
            JobAction::Finish => panic!("the job of a service has ended"),
            JobAction::Work(_) if replica.always_fails => JobEvent::Failed,
            // The work never notices that its lock is lost, which is the worst case.
            JobAction::Work(_) | JobAction::Sleep(_) | JobAction::ReportUnrecorded => JobEvent::Succeeded,
            JobAction::Commit(period) => self.send_commit(replica, period, is_connected),
            _ if !is_connected => JobEvent::Failed,
            JobAction::Read => {
                replica.last_read = self.record;
                if self.record.is_some_and(|done| done.get() < self.now + PERIOD) {
                    replica.known = (self.record, self.cluster);
                }
                let now = Timestamp::new(self.now + replica.skew - SKEW_MAX);
                JobEvent::Read(JobReading { done: self.record, now, cluster: ClusterId::new(self.cluster) })
            }
            JobAction::Repair(period) => {
                if self.record == replica.last_read {
                    self.record = Some(period);
                    // A replica cannot repair a record that it has not seen since the last restore.
                    if replica.known != (self.completed.last().copied(), self.cluster) {
                        self.roll_back(period);
                    }
                }
                JobEvent::Succeeded
            }
            JobAction::Acquire => {
                if replica.token.is_none() {
                    self.last_token += 1;
                    self.queue.push((self.last_token, self.now + TTL));
                    replica.token = Some(self.last_token);
                }
                match self.position_of(replica.token) {
                    Some(0) => JobEvent::Succeeded,
                    Some(_) => return None,
                    None => JobEvent::Failed,
                }
            }
        };
        Some(event)
    }

    fn send_commit(&mut self, replica: &mut JobReplica, period: Timestamp, is_connected: bool) -> JobEvent {
        let token = replica.token.expect("a commit needs the lock");
        if !is_connected {
            return if self.position_of(replica.token).is_some() {
                JobEvent::Interrupted
            } else {
                JobEvent::Failed
            };
        }
        if self.random.one_in(4) {
            self.delayed_commits.push((token, period));
            return JobEvent::Interrupted;
        }
        if !self.commit(token, period) {
            return JobEvent::Failed;
        }
        replica.known = (Some(period), self.cluster);
        JobEvent::Succeeded
    }

    /// Applies a commit if the key of its contender still exists, and returns whether it did.
    fn commit(&mut self, token: u64, period: Timestamp) -> bool {
        let Some(place) = self.position_of(Some(token)) else { return false };
        self.queue.remove(place);
        self.record = Some(period);
        assert!(self.completed.insert(period), "period {} was completed twice", period.get());
        true
    }

    fn position_of(&self, token: Option<u64>) -> Option<usize> {
        self.queue.iter().position(|(other, _)| Some(*other) == token)
    }
}
