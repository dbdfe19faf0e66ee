//! The moments at which power cuts are aimed, and how to recognise them in a data directory.
//!
//! A store writes each segment and snapshot under a name that ends in `.tmp`, and renames the complete file.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

/// A file of this size has some content, and not only a header.
const WRITTEN_BYTES_MIN: u64 = 4096;

/// The size in bytes of each file in a data directory.
pub type Files = BTreeMap<String, u64>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Moment {
    /// A new store writes the first segment of its log.
    FirstStart,
    /// A store that has a log writes a further segment.
    NewSegment,
    /// A store writes a snapshot. It has an earlier one, so its log alone need not have all the data.
    Snapshot,
}

impl Moment {
    /// If a directory with these files is at this moment, returns the name of the partly written file.
    pub fn unfinished_file(self, files: &Files) -> Option<&str> {
        let has = |suffix| files.keys().any(|name| name.ends_with(suffix));
        let suffix = match self {
            Self::FirstStart if !has(".wal") => ".wal.tmp",
            Self::NewSegment if has(".wal") => ".wal.tmp",
            Self::Snapshot if has(".snap") => ".snap.tmp",
            _ => return None,
        };
        let (name, _) =
            files.iter().find(|(name, bytes)| name.ends_with(suffix) && **bytes >= WRITTEN_BYTES_MIN)?;
        Some(name)
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::FirstStart => "the first start",
            Self::NewSegment => "a new segment",
            Self::Snapshot => "a snapshot",
        })
    }
}
