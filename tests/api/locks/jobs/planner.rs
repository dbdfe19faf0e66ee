//! What a single replica decides at given times of the day.

use std::time::Duration;

use spinney::Timestamp;
use spinney::cluster::ClusterId;
use spinney::internals::planner::{JobAction, JobEvent, JobReading, JobSpan, Planner};

const SECOND: Duration = Duration::from_secs(1);

fn at(day: u64, hour: u64) -> Timestamp {
    Timestamp::new((day * 24 + hour) * 3_600_000)
}

/// A planner, with the time at which its replica has started.
struct TimedPlanner {
    planner: Planner,
    started: Timestamp,
    cluster: ClusterId,
}

impl TimedPlanner {
    fn start(schedule: &str, span: JobSpan, started: Timestamp) -> Self {
        Self { planner: Planner::new(schedule.parse().unwrap(), span), started, cluster: ClusterId::new(1) }
    }

    fn step(&mut self, now: Timestamp, event: JobEvent) -> JobAction {
        self.planner.step(event, now.since(self.started))
    }

    fn read(&mut self, now: Timestamp, done: Option<Timestamp>) -> JobAction {
        self.step(now, JobEvent::Read(JobReading { done, now, cluster: self.cluster }))
    }

    /// Returns the period that the replica runs at `now` if it gets the lock, or `None` if it sleeps.
    fn runs(&mut self, now: Timestamp, done: Timestamp) -> Option<Timestamp> {
        if let JobAction::Sleep(_) = self.read(now, Some(done)) {
            return None;
        }
        assert_eq!(self.step(now, JobEvent::Succeeded), JobAction::Read);
        let JobAction::Work(period) = self.read(now, Some(done)) else { panic!("the holder does not work") };
        Some(period)
    }
}

#[test]
fn a_new_daily_job_waits_for_its_time_but_a_missed_one_runs_late() {
    let start = || TimedPlanner::start("daily at 02:00 UTC", JobSpan::Forever, at(10, 12));
    let mut new = start();
    assert_eq!(new.read(at(10, 12), None), JobAction::Repair(at(10, 2)));
    assert_eq!(new.runs(at(11, 1), at(10, 2)), None);
    assert_eq!(new.runs(at(11, 2), at(10, 2)), Some(at(11, 2)));

    assert_eq!(start().runs(at(10, 12), at(3, 2)), Some(at(10, 2)));
    // The cluster was down from before the start until after the job's time.
    assert_eq!(start().read(at(11, 3), None), JobAction::Repair(at(10, 2)));
}

#[test]
fn a_deploy_that_changes_the_schedule_neither_repeats_nor_skips_a_night() {
    for (schedule, hour) in [("daily at 01:00 UTC", 1), ("daily at 03:00 UTC", 3)] {
        let mut new = TimedPlanner::start(schedule, JobSpan::Forever, at(10, 12));
        assert_eq!(new.runs(at(10, 12), at(10, 2)), None);
        assert_eq!(new.runs(at(11, hour - 1), at(10, 2)), None);
        assert_eq!(new.runs(at(11, hour), at(10, 2)), Some(at(11, hour)));
    }

    // An hourly and a daily replica run side by side, and accept each other's records.
    let mut hourly = TimedPlanner::start("every 1h", JobSpan::Forever, at(10, 12));
    let mut daily = TimedPlanner::start("daily at 02:00 UTC", JobSpan::Forever, at(9, 12));
    assert_eq!(hourly.runs(at(10, 12), at(10, 2)), Some(at(10, 12)));
    assert_eq!(daily.runs(at(10, 12), at(10, 12)), None);
    assert_eq!(daily.runs(at(11, 2), at(11, 1)), Some(at(11, 2)));
}

#[test]
fn the_backoff_after_a_failure_doubles_and_ends_with_the_period() {
    let mut now = at(10, 0);
    let mut replica = TimedPlanner::start("every 1m", JobSpan::Forever, now);
    for seconds in [1, 2, 4, 8, 16, 29, 1] {
        assert!(replica.runs(now, at(9, 0)).is_some());
        replica.step(now, JobEvent::Failed);
        assert!(!replica.planner.needs_lock());
        assert_eq!(replica.read(now, Some(at(9, 0))), JobAction::Sleep(seconds * SECOND));
        now = now.after(seconds * SECOND);
    }
}

#[test]
fn a_replica_forgets_the_record_when_a_backup_is_restored() {
    let mut replica = TimedPlanner::start("every 1h", JobSpan::Forever, at(10, 5));
    assert_eq!(replica.runs(at(10, 5), at(10, 5)), None);
    assert_eq!(replica.read(at(10, 5), None), JobAction::Repair(at(10, 5)));

    replica.cluster = ClusterId::new(2);
    assert_eq!(replica.read(at(10, 5), None), JobAction::Repair(at(10, 4)));
}

#[test]
fn the_read_after_a_failed_commit_is_judged_like_any_other() {
    let (previous, period, next) = (at(10, 2), at(10, 5), at(10, 6));
    for (cluster, record, action, remembered) in [
        (1, at(99, 0), JobAction::ReportUnrecorded, previous),
        (1, next, JobAction::Read, next),
        (2, period, JobAction::Read, period),
    ] {
        let mut replica = TimedPlanner::start("every 1h", JobSpan::Forever, period);
        assert_eq!(replica.runs(period, previous), Some(period));
        assert_eq!(replica.step(period, JobEvent::Succeeded), JobAction::Commit(period));
        replica.step(period, JobEvent::Failed);

        replica.cluster = ClusterId::new(cluster);
        assert_eq!(replica.read(next, Some(record)), action);
        assert_eq!(replica.read(next, None), JobAction::Repair(remembered));
    }
}

#[test]
fn hosts_whose_cron_is_early_or_late_mean_the_same_period() {
    let border = at(10, 2);
    let early = Timestamp::new(border.get() - 20_000);
    let late = border.after(20 * SECOND);
    for (schedule, previous) in [("every 1h", at(10, 1)), ("daily at 02:00 UTC", at(9, 2))] {
        let start = |time| TimedPlanner::start(schedule, JobSpan::OnePeriod, time);

        // The early host waits for the period boundary, whether or not the previous period was completed.
        for done in [previous, at(1, 2)] {
            let mut host = start(early);
            assert_eq!(host.read(early, Some(done)), JobAction::Sleep(20 * SECOND));
            assert_eq!(host.runs(border, done), Some(border));
        }

        assert_eq!(start(late).read(late, None), JobAction::Repair(previous));
        assert_eq!(start(late).runs(late, previous), Some(border));
        assert_eq!(start(late).read(late, Some(border)), JobAction::Finish);
    }
}
