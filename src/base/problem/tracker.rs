//! [`ProblemTracker`] compares successive polls of a list of problems, and reports when each problem begins
//! and ends.

use std::time::Duration;

use super::{HealthProblem, ProblemKind};

/// A problem that is reported with a delay must be absent for this long before it ends. Otherwise a peer with
/// a flapping connection would fill the log.
const ABSENCE_MIN: Duration = Duration::from_secs(1);

/// Remembers the problems of the last poll. The tracker reads no clock: all times are arguments, measured
/// from any fixed moment.
#[derive(Debug, Default)]
pub(crate) struct ProblemTracker(Vec<TrackedProblem>);

#[derive(Debug)]
struct TrackedProblem {
    /// The text stays as it was when the beginning was reported, so that a reader can match the end with it.
    problem: HealthProblem,
    found_since: Duration,
    absent_since: Option<Duration>,
    is_reported: bool,
}

/// Something to log. `age` is the time since the problem was first found.
#[derive(Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "cli"), allow(dead_code, reason = "only the log of the server has the age"))]
pub(crate) enum ProblemEvent {
    Begun { problem: HealthProblem, age: Duration },
    Ended { problem: HealthProblem, age: Duration },
}

impl ProblemTracker {
    /// Takes the problems that were `found` at the time `now`. A problem begins when every poll has found it
    /// for the `delay` of its kind. A problem that disappears sooner causes no event.
    pub(crate) fn update(
        &mut self,
        found: Vec<HealthProblem>,
        now: Duration,
        delay: fn(ProblemKind) -> Duration,
    ) -> Vec<ProblemEvent> {
        for tracked in &mut self.0 {
            tracked.absent_since.get_or_insert(now);
        }
        for problem in found {
            match self.0.iter_mut().find(|tracked| tracked.problem.is_same(&problem)) {
                Some(tracked) => {
                    tracked.absent_since = None;
                    if !tracked.is_reported {
                        tracked.problem = problem;
                    }
                }
                None => {
                    self.0.push(TrackedProblem {
                        problem,
                        found_since: now,
                        absent_since: None,
                        is_reported: false,
                    });
                }
            }
        }

        let mut events = Vec::new();
        self.0.retain_mut(|tracked| {
            let age = now.saturating_sub(tracked.found_since);
            let delay = delay(tracked.problem.kind);
            let Some(absent_since) = tracked.absent_since else {
                if !tracked.is_reported && age >= delay {
                    tracked.is_reported = true;
                    events.push(ProblemEvent::Begun { problem: tracked.problem.clone(), age });
                }
                return true;
            };

            if !tracked.is_reported {
                return false;
            }
            let has_ended = now.saturating_sub(absent_since) >= delay.min(ABSENCE_MIN);
            if has_ended {
                events.push(ProblemEvent::Ended { problem: tracked.problem.clone(), age });
            }
            !has_ended
        });
        events
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::model::random::Random;

    const DELAY: u64 = 5;

    fn delay(kind: ProblemKind) -> Duration {
        Duration::from_secs(if kind == ProblemKind::DiskFull { 0 } else { DELAY })
    }

    /// Each second, each of three problems is present or not. The model decides from all samples of each
    /// problem.
    #[test]
    fn beginnings_and_ends_follow_from_the_samples_of_each_problem() {
        let away = |peer| HealthProblem::new(ProblemKind::PeerUnreachable, "away").about(peer);
        let problems = [HealthProblem::new(ProblemKind::DiskFull, "full"), away(1), away(2)];
        let mut events_seen = 0;

        for seed in 0..100 {
            let mut random = Random::new(seed);
            let mut tracker = ProblemTracker::default();
            let mut all_samples = [vec![false], vec![false], vec![false]];
            let mut is_open = [false; 3];

            for second in 0..200 {
                let mut found = Vec::new();
                for (problem, samples) in problems.iter().zip(&mut all_samples) {
                    let is_present = samples[samples.len() - 1] ^ (random.between(0, 4) == 0);
                    samples.push(is_present);
                    found.extend(is_present.then(|| problem.clone()));
                }
                let events = tracker.update(found, Duration::from_secs(second), delay);
                events_seen += events.len();

                for ((problem, samples), is_open) in problems.iter().zip(&all_samples).zip(&mut is_open) {
                    let is_present = samples[samples.len() - 1];
                    let unchanged_for =
                        samples.iter().rev().take_while(|was| **was == is_present).count() as u64 - 1;
                    let needed = delay(problem.kind).as_secs().min(if is_present { DELAY } else { 1 });
                    let mut expected = Vec::new();
                    if is_present != *is_open && unchanged_for >= needed {
                        *is_open = is_present;
                        expected.push(is_present);
                    }

                    let is_beginning = |event: &ProblemEvent| match event {
                        ProblemEvent::Begun { problem: of, .. } => (of == problem).then_some(true),
                        ProblemEvent::Ended { problem: of, .. } => (of == problem).then_some(false),
                    };
                    let actual: Vec<_> = events.iter().filter_map(is_beginning).collect();
                    assert_eq!(actual, expected, "seed {seed}, second {second}: {problem:?}");
                }
            }
        }
        assert!(events_seen > 1000);
    }
}
