//! [`Problem`] of settings, as programs, records and the frames of mirrors have it.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::ids::Index;
use super::key::Key;

/// Reason why the newest edit of settings is not active.
// The order of the fields is part of the formats of records and frames.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Problem {
    /// Key that does not fit, or the directory if the check refused it.
    pub key: Key,
    /// Index of the store at which the problem was found. For a bad file, it is the index of the active value.
    pub index: Index,
    /// Description of the problem.
    pub reason: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.key, self.reason)
    }
}

impl std::error::Error for Problem {}
