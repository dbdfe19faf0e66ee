//! Records: the clients' requests and responses, with their times. All times come from the clock of the test.

use std::sync::Arc;
use std::time::{Duration, Instant};

use spinney::{Change, Error, Index, Key};

use super::REQUEST_TIMEOUT;
use crate::support::now;

#[derive(Default)]
pub(super) struct Records {
    pub(super) writes: Vec<Write>,
    pub(super) reads: Vec<Read>,
    pub(super) choices: Vec<Choice>,
    pub(super) holds: Vec<Hold>,
    pub(super) lives: Vec<Life>,
    pub(super) reverts: Vec<Revert>,
    /// Keys of contenders that an operator has tried to delete.
    pub(super) taken_away: Vec<Key>,
    pub(super) suspensions: Vec<Suspension>,
    pub(super) has_restarts: bool,
}

/// Time from before a call until after its end.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    pub(super) began: Instant,
    pub(super) ended: Instant,
}

impl Span {
    pub(super) fn since(began: Instant) -> Self {
        Self { began, ended: now() }
    }

    pub(super) fn duration(self) -> Duration {
        self.ended - self.began
    }

    pub(super) fn overlaps(self, other: Self) -> bool {
        self.began <= other.ended && other.began <= self.ended
    }
}

/// Write of a value that no other write has, by `set` or by `update`.
#[derive(Debug)]
pub(super) struct Write {
    pub(super) key: String,
    pub(super) value: u64,
    pub(super) span: Span,
    pub(super) outcome: Outcome,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Outcome {
    Applied,
    /// The error says that nothing was changed.
    Refused,
    /// The write may have been applied, but no leader accepts it after this moment.
    Unknown {
        deadline: Instant,
    },
}

impl Outcome {
    /// Returns the outcome of a call that has just ended.
    pub(super) fn of<T>(result: &Result<T, Error>) -> Self {
        match result {
            Ok(_) => Self::Applied,
            Err(Error::Unavailable { may_have_applied: true, cause }) => {
                let is_over = matches!(**cause, Error::TimedOut);
                Self::Unknown { deadline: if is_over { now() } else { now() + REQUEST_TIMEOUT } }
            }
            Err(_) => Self::Refused,
        }
    }
}

/// Linearizable read.
#[derive(Debug)]
pub(super) struct Read {
    pub(super) key: String,
    pub(super) span: Span,
    pub(super) value: u64,
}

/// Successful `update` that sets the mode, perhaps to the one that the member has seen last.
#[derive(Debug)]
pub(super) struct Choice {
    pub(super) mode: u64,
    pub(super) span: Span,
    pub(super) index: Index,
}

/// Lock that was acquired.
#[derive(Debug)]
pub(super) struct Hold {
    pub(super) member: usize,
    pub(super) directory: &'static str,
    pub(super) key: Key,
    pub(super) token: Index,
    pub(super) acquiring: Span,
    /// Time in which `is_held` was certainly true.
    pub(super) held: Option<Span>,
}

/// Key with a TTL, from before its write until after it was seen to be gone.
#[derive(Debug)]
pub(super) struct Life {
    pub(super) ttl: Duration,
    pub(super) span: Span,
}

/// Successful `revert`.
#[derive(Debug)]
pub(super) struct Revert {
    pub(super) target: Index,
    pub(super) changes: Vec<Arc<Change>>,
}

/// Pause in which the clocks of a member have stopped.
#[derive(Debug)]
pub(super) struct Suspension {
    pub(super) member: usize,
    pub(super) span: Span,
}
