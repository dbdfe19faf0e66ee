//! Coverage of rare events. A sweep that never meets an event proves nothing about it.

use std::collections::BTreeMap;

/// Number of times that each event was met.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage(BTreeMap<&'static str, u64>);

/// Events that a hundred seeds meet many times.
const OFTEN: &[&str] = &[
    "a leader was elected",
    "a leader stepped down",
    "a member lost an election",
    "an uncommitted tail was truncated",
    "a snapshot was saved",
    "a disk failed and its member was restarted",
    "a write was refused by a full disk",
    "damage was refused",
    "a process was started on a full disk",
    "a disk was lost and its member replaced",
    "a learner was added",
    "a member was removed",
    "a member was down when leadership changed",
    "a linearizable read was answered by a follower",
    "a linearizable read was answered by the leader",
    "a call was refused",
    "a call had an unknown outcome",
    "a proposal was committed twice and applied once",
    "a key expired",
    "a key got a grace period",
    "a command of v3 has run",
    "a watcher got a resync",
    "a damaged frame was refused",
    "a frame of an older connection was dropped",
    "all machines lost power at once",
    "a leader was cut off after its election or at a membership change",
    "members were connected in a chain",
    "the clocks of a machine stopped",
    "missed ticks came all at once",
    "a cluster recovered while clients made calls",
    "a leader answered a read by lease",
    "a leader without a quorum stepped down",
    "entries were read from the log for a member that was behind",
    "log time restarted from a wall clock",
    "a follower of a stuck leader asked for pre-votes",
    "a majority served beside sick members",
    "slow disks took writes",
    "full disks took a delete",
];

/// Events that two thousand seeds meet.
const RARELY: &[&str] = &[
    "a process could not start on a full disk",
    "a snapshot was installed",
    "a torn write was cut",
    "a learner was promoted",
    "a leader was removed",
    "a membership was joint during an election",
    "a leadership transfer succeeded",
    "an old copy of a disk was noticed",
    "a snapshot transfer continued from its offset",
    "a leader with a full or stalled disk stepped down",
    "stalled disks were reported",
    "an uncommitted membership was truncated",
    "a snapshot replaced a log that did not match",
    "an old snapshot was refused",
    "a leadership transfer failed",
    "a removed member learned of its removal",
    "an initial member continued with an empty disk",
    "a write missed its deadline and was refused",
    "a member with a lost disk had to rejoin",
];

/// Events that ten thousand seeds meet. A running process rarely reads old data.
const SELDOM: &[&str] = &["a running process found damage"];

impl Coverage {
    /// Counts an event.
    ///
    /// # Panics
    ///
    /// If the event is not listed. A misspelled one would never be missed.
    pub fn reach(&mut self, mark: &'static str) {
        debug_assert!(
            [OFTEN, RARELY, SELDOM].iter().any(|marks| marks.contains(&mark)),
            "{mark:?} is no mark"
        );
        *self.0.entry(mark).or_default() += 1;
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        for (mark, times) in &other.0 {
            *self.0.entry(mark).or_default() += times;
        }
    }

    /// Returns all events that were not met.
    #[must_use]
    pub fn missing(&self) -> Vec<&'static str> {
        [OFTEN, RARELY, SELDOM].into_iter().flat_map(|marks| self.missing_of(marks)).collect()
    }

    /// Returns the events that were not met, but should have been after `seeds` seeds.
    #[must_use]
    pub fn missing_after(&self, seeds: u64) -> Vec<&'static str> {
        match seeds {
            ..100 => Vec::new(),
            100..2_000 => self.missing_of(OFTEN).collect(),
            2_000..10_000 => self.missing_of(OFTEN).chain(self.missing_of(RARELY)).collect(),
            _ => self.missing(),
        }
    }

    fn missing_of(&self, marks: &'static [&'static str]) -> impl Iterator<Item = &'static str> {
        marks.iter().copied().filter(|mark| !self.0.contains_key(mark))
    }

    /// Returns each event with its count.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.0.iter().map(|(mark, times)| (*mark, *times))
    }
}
