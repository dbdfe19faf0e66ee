//! [`TermHistory`]: the first entry of each recent term, which a member remembers after its log was compacted.
//!
//! Raft assumes that a term has one leader, so that term and index identify an entry. That no longer holds after a
//! member has returned from an old copy of its disk: it may vote a second time. But the two leaders then begin the term
//! at different times. So members compare these times to find out whether their logs have forked.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::entry::{Entry, EntryId};
use super::ids::{LogIndex, Timestamp};

/// Maximum number of terms that a member remembers. Each takes about 15 bytes in a snapshot and in a greeting.
pub const TERMS_MAX: usize = 256;

/// Identifies an entry even if its term had two leaders.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct EntryMark {
    /// Log time at which the leader created the entry.
    pub time: Timestamp,
    /// Term and index.
    pub id: EntryId,
}

impl EntryMark {
    /// Returns the mark of `entry`.
    #[must_use]
    pub fn of(entry: &Entry) -> Self {
        Self { time: entry.time, id: entry.id }
    }
}

/// The first entries of the newest terms in a log, oldest first and without gaps.
///
/// Members may remember different numbers of terms, because the snapshots of earlier versions contain none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TermHistory(VecDeque<EntryMark>);

impl TermHistory {
    /// Adds the first entry of the next term.
    pub fn push(&mut self, first: EntryMark) {
        if self.0.len() >= TERMS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(first);
    }

    /// Returns the first entry of the term to which the entry at `index` belongs, unless that term is forgotten.
    #[must_use]
    pub fn term_start_at(&self, index: LogIndex) -> Option<EntryMark> {
        self.0.iter().rev().find(|first| first.id.index <= index).copied()
    }

    /// Iterates over the first entries, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = EntryMark> {
        self.0.iter().copied()
    }

    /// Whether no term is known.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
