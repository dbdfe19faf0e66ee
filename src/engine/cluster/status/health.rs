//! Health checks of this member: slow fsyncs of its disk, and a clock that differs from the leader's.

use std::time::Duration;

use crate::base::model::ids::Timestamp;
use crate::base::problem::{HealthProblem, ProblemKind};
use crate::consensus::raft::DiskLimits;
use crate::engine::LatencyHistogram;
use crate::engine::cluster::config::TICK;
use crate::state::replica::ClockReading;

/// A slow disk is reported for only this long after the last fsync, because it may have recovered since.
const SLOW_SYNC_REPORT_TIME: Duration = Duration::from_secs(60);

/// A problem is reported if this member's clock differs from the leader's by at least this much. The leader
/// decides when keys expire, so the difference only matters once this member becomes the leader.
const CLOCK_DIFFERENCE_MIN: Duration = Duration::from_secs(1);

/// A difference from the leader's clock is reported only after it has lasted this long. The first messages
/// after a network outage were delayed, so their timestamps look like a clock difference.
const CLOCK_REPORT_DELAY: Duration = Duration::from_secs(1);

/// A follower that is more than this many entries behind the leader is reported as lagging. The number is
/// larger than a burst of writes, but smaller than a full log.
pub(crate) const LAG_ENTRIES_MAX: u64 = 10_000;

/// State of this member's disk and clock.
#[derive(Debug, Default)]
pub(crate) struct Health {
    /// Start of the running fsync, by the monotonic clock.
    sync_start: Option<Duration>,
    /// The exponential moving average of fsync durations. The newest fsync has a weight of 1/8.
    mean_sync: Duration,
    /// Duration of the last fsync.
    last_sync_time: Duration,
    /// End of the last fsync, by the monotonic clock.
    last_sync: Duration,
    pub(crate) syncs: LatencyHistogram,
    /// Durations from the arrival of writes at this member until they are applied.
    pub(crate) commits: LatencyHistogram,
    /// The leader's clock at its last message, and this member's clock at the same time.
    clocks: Option<(Timestamp, Timestamp)>,
    /// The monotonic time since which the leader's clock has differed noticeably from ours in every message.
    /// `None` if the clocks agree.
    clocks_differ_since: Option<Duration>,
}

impl Health {
    pub(crate) fn sync_started(&mut self, now: Duration) {
        self.sync_start = Some(now);
    }

    pub(crate) fn sync_ended(&mut self, now: Duration) {
        if let Some(began) = self.sync_start.take() {
            let duration = now.saturating_sub(began);
            self.syncs.add(duration);
            self.mean_sync = (self.mean_sync * 7 + duration) / 8;
            self.last_sync_time = duration;
            self.last_sync = now;
        }
    }

    /// Returns how long the last fsync took, or how long the current one has been running if that is longer.
    pub(crate) fn sync_time(&self, now: Duration) -> Duration {
        self.sync_start.map_or(Duration::ZERO, |began| now.saturating_sub(began)).max(self.last_sync_time)
    }

    pub(crate) fn last_sync_time(&self) -> Duration {
        self.last_sync_time
    }

    /// Compares the time in a message from the leader with this member's clock when the message arrived.
    pub(crate) fn note_clocks(&mut self, leader: Timestamp, own: ClockReading) {
        self.clocks = Some((leader, own.wall));
        let difference = own.wall.since(leader).max(leader.since(own.wall));
        self.clocks_differ_since = if difference >= CLOCK_DIFFERENCE_MIN {
            self.clocks_differ_since.or(Some(own.running))
        } else {
            None
        };
    }

    /// Discards the comparison with the leader's clock. Call this when the leader changes.
    pub(crate) fn forget_clocks(&mut self) {
        self.clocks = None;
        self.clocks_differ_since = None;
    }

    /// Reports slow fsyncs and clock differences.
    pub(crate) fn problems(&self, now: Duration, limits: &DiskLimits) -> Vec<HealthProblem> {
        let mut problems = Vec::new();
        let running = self.sync_start.map(|began| now.saturating_sub(began));
        if let Some(long) = running.filter(|long| *long >= TICK * limits.report_stall) {
            let text = format!("the disk stalls: a sync has not finished for {}", seconds(long));
            problems.push(HealthProblem::new(ProblemKind::StalledSync, text));
        } else if self.mean_sync >= TICK * limits.report_slow
            && now.saturating_sub(self.last_sync) < SLOW_SYNC_REPORT_TIME
        {
            let text = format!("the disk is slow: a sync takes {} ms", self.mean_sync.as_millis());
            problems.push(HealthProblem::new(ProblemKind::SlowDisk, text));
        }

        let is_lasting = |since: Duration| now.saturating_sub(since) >= CLOCK_REPORT_DELAY;
        if let Some((leader, own)) = self.clocks
            && self.clocks_differ_since.is_some_and(is_lasting)
        {
            let ahead = own.since(leader);
            let behind = leader.since(own);
            let text = if ahead > behind {
                format!("this member's clock is {} ahead of the leader's", seconds(ahead))
            } else {
                format!("this member's clock is {} behind the leader's", seconds(behind))
            };
            problems.push(HealthProblem::new(ProblemKind::ClockDiffers, text));
        }
        problems
    }
}

fn seconds(duration: Duration) -> String {
    format!("{:.1} s", duration.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: &DiskLimits = &DiskLimits::new(350);

    fn texts(problems: Vec<HealthProblem>) -> Vec<String> {
        problems.into_iter().map(|problem| problem.text).collect()
    }

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn a_slow_or_stalled_disk_is_reported_until_it_is_quick_again() {
        let mut health = Health::default();
        health.sync_started(ms(10));
        assert!(health.problems(ms(900), LIMITS).is_empty());
        assert_eq!(
            texts(health.problems(ms(3_510), LIMITS)),
            ["the disk stalls: a sync has not finished for 3.5 s"]
        );
        health.sync_ended(ms(3_530));
        assert_eq!(texts(health.problems(ms(3_540), LIMITS)), ["the disk is slow: a sync takes 440 ms"]);
        assert_eq!(health.problems(ms(63_529), LIMITS).len(), 1);
        assert!(health.problems(ms(63_530), LIMITS).is_empty(), "no sync since then");
        for n in 0..20 {
            health.sync_started(ms(4_000 + n));
            health.sync_ended(ms(4_001 + n));
        }
        assert!(health.problems(ms(5_000), LIMITS).is_empty());
    }

    #[test]
    fn the_clock_is_compared_with_that_of_the_current_leader() {
        let mut health = Health::default();
        // The leader's clock is at 10 s.
        let mut note = |own, running| {
            health.note_clocks(Timestamp::new(10_000), ClockReading { wall: Timestamp::new(own), running });
            texts(health.problems(running, LIMITS))
        };
        assert!(note(10_900, ms(0)).is_empty(), "a heartbeat may be late");
        assert!(note(12_300, ms(100)).is_empty(), "a message may be old");
        assert!(note(10_100, ms(1_000)).is_empty());
        assert!(note(12_300, ms(1_100)).is_empty());
        assert_eq!(note(12_300, ms(2_100)), ["this member's clock is 2.3 s ahead of the leader's"]);
        assert_eq!(note(5_000, ms(2_200)), ["this member's clock is 5.0 s behind the leader's"]);
        health.forget_clocks();
        assert!(health.problems(ms(9_000), LIMITS).is_empty());
    }
}
