//! Logs the problems of a server: one line when a problem begins, and one when it is resolved. Also logs a
//! jump of the wall clock, and a store that authentication has left open to guests.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use super::log;
use crate::base::model::ids::Timestamp;
use crate::base::problem::ProblemKind;
use crate::base::problem::tracker::{ProblemEvent, ProblemTracker};
use crate::store::Store;

/// For this long after a member of a cluster starts, only urgent problems are logged, because the other
/// members may still be starting.
const STARTUP_GRACE: Duration = Duration::from_secs(10);

/// Interval at which the server polls for problems to log.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Smallest jump of the wall clock that is logged. Smaller jumps matter little, because most TTLs are longer.
const CLOCK_CHANGE_MIN: Duration = Duration::from_secs(10);

/// Regularly logs the problems of `store`.
///
/// Returns the reason when the write-ahead log has failed, because only a restart makes the store writable
/// again. Keeps running if the log's files were deleted: the only copy of the data is then in memory, and can
/// be exported.
#[allow(clippy::disallowed_methods, reason = "timestamps in the log do not affect the store")]
pub(super) async fn until_log_fails(store: &Store) -> String {
    let unix_time = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let started = Instant::now();
    let read_clocks = || ClockReadings { wall: unix_time(), running: started.elapsed() };
    let mut last_check = read_clocks();
    let mut tracker = ProblemTracker::default();
    let mut was_open = false;
    loop {
        let mut problems = store.engine().problems();
        if let Some(failure) = problems.iter().find(|problem| problem.kind == ProblemKind::LogFailed) {
            return failure.text.clone();
        }
        let open = problems.iter().find(|problem| problem.kind == ProblemKind::OpenToGuests);
        if !was_open && let Some(warning) = open {
            log(&format!("warning: {}", warning.text));
        }
        was_open = open.is_some();

        // The other warnings of a server are known when it opens, and were logged then.
        problems.retain(|problem| !problem.kind.is_warning() || problem.kind == ProblemKind::LogTimeDiffers);
        let now = read_clocks();
        if store.cluster().is_some() && now.running < STARTUP_GRACE {
            problems.retain(|problem| is_urgent(problem.kind));
        }

        if let Some(line) = last_check.update(now) {
            log(&line);
        }
        for event in tracker.update(problems, now.running, delay) {
            log(&describe(&event, now));
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Whether a problem is logged without the usual delay. This applies to a peer with conflicting data, which
/// means that writes may be lost. Such a conflict is never transient, and the problem disappears as soon as
/// the operator replaces the peer, so a delayed check could miss it.
fn is_urgent(kind: ProblemKind) -> bool {
    matches!(kind, ProblemKind::PeerDiverged | ProblemKind::SecondCluster)
}

/// Returns how long a problem must last before it is logged. Most problems are logged when a second check
/// finds them. The delay keeps short disturbances, such as an election, out of the log.
fn delay(kind: ProblemKind) -> Duration {
    if is_urgent(kind) { Duration::ZERO } else { CHECK_INTERVAL }
}

/// Returns the line for `event`. The line for a new problem shows the time at which the problem was first
/// found.
fn describe(event: &ProblemEvent, now: ClockReadings) -> String {
    match event {
        ProblemEvent::Begun { problem, age } => {
            let label = if problem.kind.is_warning() { "warning" } else { "problem" };
            format!("{} {label}: {}", timestamp(now.wall.saturating_sub(*age)), problem.text)
        }
        ProblemEvent::Ended { problem, age } => {
            format!("{} resolved after {} s: {}", timestamp(now.wall), age.as_secs(), problem.text)
        }
    }
}

/// Formats a Unix time for the beginning of a line.
fn timestamp(wall: Duration) -> Timestamp {
    Timestamp::new(wall.as_secs() * 1000)
}

/// Readings of the wall clock and the monotonic clock, taken together so that a jump of the wall clock can be
/// detected.
#[derive(Clone, Copy)]
struct ClockReadings {
    /// The wall clock, as the time since the Unix epoch.
    wall: Duration,
    /// Time since monitoring began, on the monotonic clock, which stops while the machine is suspended.
    running: Duration,
}

impl ClockReadings {
    /// Replaces these readings with `now`. Returns a line to log if the wall clock has jumped in between.
    fn update(&mut self, now: Self) -> Option<String> {
        let expected = self.wall + now.running.saturating_sub(self.running);
        *self = now;
        let change = now.wall.abs_diff(expected);
        if change < CLOCK_CHANGE_MIN {
            return None;
        }

        let what = if now.wall > expected { "ahead, or the machine was suspended" } else { "back" };
        Some(format!(
            "{} the machine's clock was set {} s {what}; TTLs and the times of changes do not follow it",
            timestamp(now.wall),
            change.as_secs()
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::problem::HealthProblem;

    fn clocks(wall: u64, running: u64) -> ClockReadings {
        ClockReadings { wall: Duration::from_secs(wall), running: Duration::from_secs(running) }
    }

    #[test]
    fn a_jump_of_the_wall_clock_is_logged_once() {
        let mut last_check = clocks(60, 0);
        let mut check = |wall, running| last_check.update(clocks(wall, running)).unwrap_or_default();
        assert_eq!(check(70, 10), "");
        assert_eq!(check(89, 20), "", "the clock was corrected by a few seconds");
        let line = check(1_000_090, 30);
        assert!(
            line.starts_with("1970-01-12T13:48:10Z the machine's clock was set 999991 s ahead"),
            "{line}"
        );
        assert_eq!(check(1_000_100, 40), "");
        assert!(check(10, 50).contains("was set 1000100 s back"));
        assert_eq!(check(20, 60), "");
    }

    #[test]
    fn a_problem_is_logged_when_it_begins_and_when_it_is_resolved() {
        let stall = |text| HealthProblem::new(ProblemKind::StalledSync, text);
        // The names differ only in a number.
        let away = |member| {
            HealthProblem::new(ProblemKind::PeerUnreachable, format!("member {member} is away")).about(member)
        };
        let mut tracker = ProblemTracker::default();
        let mut check = |second, problems: &[HealthProblem]| {
            // The wall clock is set ahead by an hour after the first seconds.
            let wall = if second < 3 { second } else { 3600 + second };
            let now = clocks(wall, second);
            let events = tracker.update(problems.to_vec(), now.running, delay);
            Vec::from_iter(events.iter().map(|event| describe(event, now)))
        };
        assert!(check(0, &[stall("the disk stalls for 1.0 s")]).is_empty(), "one check is not enough");
        let begins = "1970-01-01T00:00:00Z problem: the disk stalls for 2.0 s";
        assert_eq!(check(1, &[stall("the disk stalls for 2.0 s"), away(2)]), [begins]);
        assert!(check(2, &[stall("it still stalls")]).is_empty());
        assert!(check(3, &[away(3)]).is_empty());
        let lines = check(4, &[away(3)]);
        assert_eq!(
            lines,
            [
                "1970-01-01T01:00:04Z resolved after 4 s: the disk stalls for 2.0 s",
                "1970-01-01T01:00:03Z problem: member 3 is away"
            ]
        );
        assert!(check(5, &[away(3)]).is_empty());
    }
}
