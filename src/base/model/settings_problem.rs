//! [`Problem`]: why new settings were not applied. The same type is returned to applications, stored in their
//! settings records, and sent between mirrors and members.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::ids::Index;
use super::key::Key;

/// The reason why the newest edit of the settings was not applied.
// Do not reorder the fields: their order is part of the stored format and of the mirror protocol.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Problem {
    /// The key whose content does not match the settings type. If the application's validation check refused
    /// the settings as a whole, this is their directory.
    pub key: Key,
    /// The store index at which the problem was found. If the problem is in a local settings file, this is
    /// the index of the settings that are in use.
    pub index: Index,
    /// Description of the problem.
    pub reason: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.key, self.reason)
    }
}

/// Prints the message, so that an error which `main` returns is readable.
impl fmt::Debug for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Problem {}
