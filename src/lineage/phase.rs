//! [`Phase`]: whether a member serves. In a conflict, that decides which member stops.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::model::ids::{BootId, Index};
use crate::raft::RaftConfig;
use crate::replica::Replica;

/// Number of longest election timeouts without a leader after which a member no longer expects one.
const LEADERLESS_TIMEOUTS: u64 = 8;

/// Number of longest election timeouts within which a member notices that its leader has no majority: one until the
/// leader steps down, and one until its followers miss it.
const CONTEST_TIMEOUTS: u64 = 2;

/// Number of ticks after which a rival that is no longer heard is forgotten: several rounds of questions.
const RIVAL_MEMORY_TICKS: u64 = 1_000;

/// Maximum number of rivals that are remembered: all members of one cluster.
const RIVALS_MAX: usize = 128;

/// Whether a member serves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// It has applied no change, whatever its term is.
    #[default]
    Empty,
    /// It has data, and answers no client until its first round of questions has ended.
    Starting,
    /// It has had no leader since its start, or for longer than an election takes.
    Leaderless,
    /// It had a leader until a moment ago.
    Electing,
    /// It has a leader.
    Serving,
    /// It takes no part any more.
    Stopped,
}

/// Follows the phase of this member, and of the members that it would have to stop for. Time is counted in ticks.
#[derive(Clone, Debug)]
pub struct PhaseTracker {
    election_ticks: u64,
    now: u64,
    is_starting: bool,
    leader_seen_at: Option<u64>,
    /// When each rival process first and last claimed to serve.
    rivals: BTreeMap<BootId, (u64, u64)>,
}

impl PhaseTracker {
    /// Creates the tracker of a member that has just started.
    #[must_use]
    pub fn new(config: &RaftConfig) -> Self {
        Self {
            election_ticks: u64::from(config.election_ticks_max),
            now: 0,
            is_starting: true,
            leader_seen_at: None,
            rivals: BTreeMap::new(),
        }
    }

    /// Handles a tick.
    pub fn tick(&mut self, replica: &Replica) {
        self.now += 1;
        if replica.raft().leader().is_some() {
            self.leader_seen_at = Some(self.now);
        }
        self.rivals.retain(|_, (_, last)| self.now - *last < RIVAL_MEMORY_TICKS);
    }

    /// Whether the first round of questions has yet to end.
    #[must_use]
    pub fn is_starting(&self) -> bool {
        self.is_starting
    }

    /// Notes that the first round of questions has ended.
    pub fn finish_starting(&mut self) {
        self.is_starting = false;
    }

    /// Returns the phase of a member that has not stopped.
    #[must_use]
    pub fn phase(&self, replica: &Replica) -> Phase {
        let is_recent = |seen_at| self.now - seen_at < LEADERLESS_TIMEOUTS * self.election_ticks;
        if replica.state().tree().index() == Index::default() {
            Phase::Empty
        } else if self.is_starting {
            Phase::Starting
        } else if replica.raft().leader().is_some() {
            Phase::Serving
        } else if self.leader_seen_at.is_some_and(is_recent) {
            Phase::Electing
        } else {
            Phase::Leaderless
        }
    }

    /// Notes that this member would have to stop for the process `rival`, if that really serves.
    ///
    /// A process that was suspended still believes in its former leader for a moment. That must not stop a working
    /// cluster, so the claim counts only if the process repeats it later.
    pub fn note_rival(&mut self, rival: BootId) {
        if let Some((_, last)) = self.rivals.get_mut(&rival) {
            *last = self.now;
        } else if self.rivals.len() < RIVALS_MAX {
            self.rivals.insert(rival, (self.now, self.now));
        }
    }

    /// Returns the rivals that would have noticed by now if they had no leader.
    #[must_use]
    pub fn lasting_rivals(&self) -> Vec<BootId> {
        let lasting = self.rivals.iter().filter(|(_, (first, _))| self.now - first >= self.contest_ticks());
        lasting.map(|(rival, _)| *rival).collect()
    }

    /// Whether a rival has just claimed to serve. This member then holds back its writes and linearizable reads, so
    /// that the two do not both answer.
    #[must_use]
    pub fn is_contested(&self) -> bool {
        self.rivals.values().any(|(_, last)| self.now - last < self.contest_ticks())
    }

    fn contest_ticks(&self) -> u64 {
        CONTEST_TIMEOUTS * self.election_ticks
    }
}
