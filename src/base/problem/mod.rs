//! The problems of a store, such as a full disk, an unreachable peer or a failing job.
//!
//! A problem has a kind, a beginning and an end. `Engine::problems` returns a store's current problems, and
//! each report is a view of that list:
//!
//! ```text
//!   found in the engine's state ──┐               ┌─► Status::problems, Status::warnings, metrics, the web page
//!                                 ├─► the list ───┤
//!   posted through a ProblemSlot ─┘               └─► beginnings and ends ─► tracing, the log of `spinney serve`
//! ```
//!
//! An engine is polled for its problems, because a stalled engine could not post anything. The layers above
//! the engine, such as jobs and settings, post their problems, or register a function that finds them.
//!
//! To add a problem, add its kind in `kind.rs`. Then return it from the engine's `log_status`, or post it.
//! All reports pick it up from there. Print a [notice](notices) as well only if the application's own work
//! has silently stopped.

mod kind;
pub(crate) mod notices;
mod posted;
#[cfg(feature = "tracing")]
mod trace;
#[cfg(any(feature = "cli", feature = "tracing"))]
pub(crate) mod tracker;

use std::fmt;

pub use kind::ProblemKind;
#[cfg(feature = "http")]
pub(crate) use posted::ProblemFinder;
pub(crate) use posted::{PostedProblems, ProblemSlot};

/// The text of [`ProblemKind::OpenToGuests`]. `spinney auth enable` prints it, too.
#[cfg(any(feature = "client", feature = "http"))]
pub(crate) const OPEN_TO_GUESTS: &str = "anyone can still change all keys without a password, because the role guest \
    allows it; to close the store, run: spinney -u root role revoke guest --path '/*' --readwrite";

/// An ongoing condition that an operator should know about. It is reported for as long as it lasts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HealthProblem {
    pub(crate) kind: ProblemKind,
    /// Distinguishes problems of the same kind. It names the affected peer or file, and includes the cause if
    /// different causes need different fixes. Empty if the problem concerns this member itself.
    subject: String,
    /// The human-readable message. It may change while the problem lasts, for example if it includes a
    /// duration.
    pub(crate) text: String,
}

impl HealthProblem {
    pub(crate) fn new(kind: ProblemKind, text: impl Into<String>) -> Self {
        Self { kind, subject: String::new(), text: text.into() }
    }

    /// Sets the peer or file that the problem concerns.
    pub(crate) fn about(self, subject: impl fmt::Display) -> Self {
        Self { subject: subject.to_string(), ..self }
    }

    /// Returns whether `self` and `other` describe the same problem, even if its message has changed in
    /// between.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.kind == other.kind && self.subject == other.subject
    }
}
