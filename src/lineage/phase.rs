//! [`Phase`]: whether a member serves. In a conflict, that decides which member stops.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::model::ids::{BootId, Index};
use crate::consensus::raft::RaftConfig;
use crate::state::replica::Replica;

/// Number of longest election timeouts without a leader after which a member no longer expects one.
const LEADERLESS_TIMEOUTS: u64 = 8;

/// Number of longest election timeouts within which a member notices that its leader has no majority: one until the
/// leader steps down, and one until its followers miss it.
const CONTEST_TIMEOUTS: u64 = 2;

/// Number of ticks after which a rival that is no longer heard is forgotten: longer than the slowest round of questions.
const RIVAL_MEMORY_TICKS: u64 = 600;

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

/// How long a process has run, in hundredths of its longest election timeout. Time in which it was suspended does not count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RunningTime(pub u64);

/// The claim of a process with conflicting data that it serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RivalClaim {
    /// The process.
    pub boot: BootId,
    /// When it made the claim.
    pub at: RunningTime,
}

impl RivalClaim {
    /// Whether the process repeats an `earlier` claim after it would have noticed that it has no leader.
    ///
    /// A process that was suspended still believes in its former leader for a moment. That must not stop a working
    /// cluster, so a single claim does not count.
    #[must_use]
    pub fn confirms(self, earlier: Self) -> bool {
        self.boot == earlier.boot && self.at.0.saturating_sub(earlier.at.0) > CONTEST_TIMEOUTS * 100
    }
}

/// Follows the phase of this member, and of the members that it would have to stop for. Time is counted in ticks.
#[derive(Clone, Debug)]
pub struct PhaseTracker {
    election_ticks: u64,
    now: u64,
    is_starting: bool,
    leader_seen_at: Option<u64>,
    /// The first claim of each rival process, and the tick of its last one.
    rivals: BTreeMap<BootId, (RivalClaim, u64)>,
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

    /// Returns the value for [`Profile::running_time`](super::Profile::running_time).
    #[must_use]
    pub fn running_time(&self) -> RunningTime {
        RunningTime(self.now * 100 / self.election_ticks)
    }

    /// Whether this member has run without a leader for longer than an election takes.
    #[must_use]
    pub fn is_leader_overdue(&self) -> bool {
        self.now - self.leader_seen_at.unwrap_or(0) >= LEADERLESS_TIMEOUTS * self.election_ticks
    }

    /// Notes that this member would have to stop if `claim` is true.
    pub fn note_rival(&mut self, claim: RivalClaim) {
        if let Some((_, last)) = self.rivals.get_mut(&claim.boot) {
            *last = self.now;
        } else if self.rivals.len() < RIVALS_MAX {
            self.rivals.insert(claim.boot, (claim, self.now));
        }
    }

    /// Notes that the newest profile of the process `boot` is no reason for this member to stop.
    pub fn forget_rival(&mut self, boot: BootId) {
        self.rivals.remove(&boot);
    }

    /// Returns the first claim of each rival.
    #[must_use]
    pub fn rival_claims(&self) -> Vec<RivalClaim> {
        self.rivals.values().map(|(first, _)| *first).collect()
    }

    /// Whether a rival claims to serve. This member then holds back writes and linearizable reads, so that the two do not
    /// both answer.
    #[must_use]
    pub fn is_contested(&self) -> bool {
        !self.rivals.is_empty()
    }
}
