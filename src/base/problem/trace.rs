//! Emits an event for `tracing` when a problem begins, and when it ends.

use std::time::Duration;

use super::tracker::{ProblemEvent, ProblemTracker};
use super::{HealthProblem, ProblemKind};

impl ProblemTracker {
    /// Takes the problems that an engine has `found` at the time `now`, and emits the events that are due.
    pub(crate) fn trace(&mut self, found: Vec<HealthProblem>, now: Duration) {
        for event in self.update(found, now, ProblemKind::normal_duration) {
            match event {
                ProblemEvent::Begun { problem, .. } => beginning(&problem),
                ProblemEvent::Ended { problem, .. } => end(&problem),
            }
        }
    }
}

pub(super) fn beginning(problem: &HealthProblem) {
    if !has_own_events(problem) {
        tracing::warn!(target: "spinney::health", problem = problem.text.as_str(), "a problem has begun");
    }
}

pub(super) fn end(problem: &HealthProblem) {
    if !has_own_events(problem) {
        tracing::info!(target: "spinney::health", problem = problem.text.as_str(), "a problem is over");
    }
}

/// Settings report their problems under a target of their own.
fn has_own_events(problem: &HealthProblem) -> bool {
    problem.kind == ProblemKind::SettingsRefused
}
