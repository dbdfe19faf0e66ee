//! Logs the problems of a server: one line when a problem begins, and one when it is resolved. A change of the
//! machine's clock has one line, too.

use std::convert::Infallible;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use super::descriptors::Descriptors;
use super::log;
use super::store_limits::with_flags;
use crate::base::model::ids::Timestamp;
use crate::base::problem::{Problem, ProblemKind};
use crate::http::Tls;
use crate::store::Store;

/// Time after the start of a cluster's member without reports, since others may still be starting.
const START_TIME: Duration = Duration::from_secs(10);

/// Interval between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Number of consecutive checks after which a problem is logged, or counts as resolved. An election takes
/// less time.
const CHECKS_MIN: u32 = 2;

/// Minimum change of the machine's clock that is logged. Most TTLs are longer.
const CLOCK_CHANGE_MIN: Duration = Duration::from_secs(10);

/// Logs the problems of `store`, and those of its server with the listeners' `tls` configs, for as long as the future
/// is polled.
#[allow(clippy::disallowed_methods, reason = "timestamps in the log do not affect the store")]
pub(super) async fn report(store: &Store, tls: &[Tls], descriptors: Descriptors) -> Infallible {
    let since_1970 = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let started = Instant::now();
    let read_clocks = || Clocks { wall: since_1970(), running: started.elapsed() };
    let mut last_check = read_clocks();
    let mut problem_log = ProblemLog::default();
    loop {
        let (_, mut problems) = store.engine().log_status();
        problems.iter_mut().for_each(|problem| problem.text = with_flags(&problem.text));
        problems.extend(tls.iter().filter_map(Tls::certificate_problem));
        problems.extend(descriptors.problem());
        let now = read_clocks();
        if store.cluster().is_some() && now.running < START_TIME {
            problems.retain(is_urgent);
        }
        last_check.update(now).iter().for_each(|line| log(line));
        problem_log.update(problems, now).iter().for_each(|line| log(line));
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Whether a problem is logged at once. A loss of writes never passes by itself, and its report ends as soon as the
/// operator replaces the member that has them.
fn is_urgent(problem: &Problem) -> bool {
    problem.kind == ProblemKind::PeerForked
}

/// Clocks at a check.
#[derive(Clone, Copy)]
struct Clocks {
    /// The machine's clock, as a time since 1970.
    wall: Duration,
    /// The monotonic clock. It stops while the machine is suspended.
    running: Duration,
}

impl Clocks {
    /// Replaces the clocks by those of the next check. Returns a line to log if the machine's clock was set.
    fn update(&mut self, now: Self) -> Option<String> {
        let expected = self.wall + now.running.saturating_sub(self.running);
        *self = now;
        let change = now.wall.abs_diff(expected);
        let what = if now.wall > expected { "ahead, or the machine was suspended" } else { "back" };
        (change >= CLOCK_CHANGE_MIN).then(|| {
            format!(
                "{} the machine's clock was set {} s {what}; TTLs and the times of changes do not follow it",
                now.time(),
                change.as_secs()
            )
        })
    }

    /// Returns the time of a line in the log.
    fn time(self) -> String {
        Timestamp::new(self.wall.as_secs() * 1000).to_string()
    }
}

/// Problems that are not resolved yet.
#[derive(Default)]
struct ProblemLog(Vec<Tracked>);

struct Tracked {
    /// Report of the first check that found the problem.
    first: Problem,
    /// Time of that check.
    began: Clocks,
    /// Number of consecutive checks with the current value of `is_present`.
    checks: u32,
    /// Whether the last check found the problem.
    is_present: bool,
    is_logged: bool,
}

impl ProblemLog {
    /// Compares with the problems at `now`. Returns the lines to log.
    fn update(&mut self, found: Vec<Problem>, now: Clocks) -> Vec<String> {
        let mut lines = Vec::new();
        for problem in &mut self.0 {
            let is_present = found.iter().any(|found| found.is_same(&problem.first));
            problem.checks =
                if is_present == problem.is_present { problem.checks.saturating_add(1) } else { 1 };
            problem.is_present = is_present;
        }
        for first in found {
            if !self.0.iter().any(|problem| first.is_same(&problem.first)) {
                self.0.push(Tracked { first, began: now, checks: 1, is_present: true, is_logged: false });
            }
        }
        for problem in self.0.iter_mut().filter(|problem| problem.is_present && !problem.is_logged) {
            if problem.checks >= CHECKS_MIN || is_urgent(&problem.first) {
                problem.is_logged = true;
                lines.push(format!("{} problem: {}", problem.began.time(), problem.first.text));
            }
        }
        self.0.retain(|problem| {
            let is_resolved = !problem.is_present && (problem.checks >= CHECKS_MIN || !problem.is_logged);
            if is_resolved && problem.is_logged {
                let seconds = now.running.saturating_sub(problem.began.running).as_secs();
                lines.push(format!("{} resolved after {seconds} s: {}", now.time(), problem.first.text));
            }
            !is_resolved
        });
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn clocks(wall: u64, running: u64) -> Clocks {
        Clocks { wall: Duration::from_secs(wall), running: Duration::from_secs(running) }
    }

    #[test]
    fn a_change_of_the_machines_clock_is_logged_once() {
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
        let stall = |text| Problem::new(ProblemKind::StalledSync, text);
        // The names differ only in a number.
        let away = |member| {
            Problem::new(ProblemKind::PeerUnreachable, format!("member {member} is away")).about(member)
        };
        let mut problem_log = ProblemLog::default();
        let mut check = |second, problems: &[Problem]| {
            // The machine's clock is set ahead by an hour after the first seconds.
            let wall = if second < 3 { second } else { 3600 + second };
            problem_log.update(problems.to_vec(), clocks(wall, second))
        };
        assert!(check(0, &[stall("the disk stalls for 1.0 s")]).is_empty(), "one check is not enough");
        let begins = "1970-01-01T00:00:00Z problem: the disk stalls for 1.0 s";
        assert_eq!(check(1, &[stall("the disk stalls for 2.0 s"), away(2)]), [begins]);
        assert!(check(2, &[stall("it still stalls")]).is_empty());
        assert!(check(3, &[away(3)]).is_empty());
        let lines = check(4, &[away(3)]);
        assert_eq!(
            lines,
            [
                "1970-01-01T01:00:03Z problem: member 3 is away",
                "1970-01-01T01:00:04Z resolved after 4 s: the disk stalls for 1.0 s"
            ]
        );
        assert!(check(5, &[away(3)]).is_empty());
    }
}
