//! [`TermHistory`]: the first entry of each recent term, which a member remembers after its log was compacted.
//!
//! Raft assumes that each term has one leader, so that a term and an index identify an entry. This breaks if
//! a member is started from an old copy of its disk, because it may then vote twice in one term. However, the
//! two resulting leaders begin the term at different times. Members compare these times to find out whether
//! their logs have diverged.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::entry::{Entry, EntryId};
use super::ids::{LogIndex, Timestamp};

/// The maximum number of terms that a member remembers. Each adds about 15 bytes to a snapshot, and to the
/// message that members exchange when they connect.
pub const TERMS_MAX: usize = 256;

/// The id of a log entry together with its creation time. The time tells two entries apart even if their term
/// had two leaders, which can happen after a member was started from an old copy of its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct EntryMark {
    /// When the leader created the entry, according to the cluster's clock.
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

/// The first log entry of each recent term, oldest first. No term that occurs in that part of the log is
/// skipped.
///
/// Members may remember different numbers of terms, because snapshots written by older versions of Spinney do
/// not contain this list.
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

    /// Returns the first entry of the term to which the entry at `index` belongs, unless that term is
    /// forgotten.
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
