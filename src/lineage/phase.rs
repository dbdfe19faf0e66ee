//! Tracks whether a member has data and a leader: its [`Phase`]. If the data of two members conflicts, their
//! phases decide which of them stops.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::model::ids::{BootId, Index};
use crate::consensus::raft::RaftConfig;
use crate::state::replica::Replica;

/// After this many maximum election timeouts without a leader, a member no longer assumes that an ordinary
/// election is in progress.
const LEADERLESS_TIMEOUTS: u64 = 8;

/// A member notices within this many maximum election timeouts that its leader has lost the majority. It
/// takes one for the leader to step down, and one for its followers to time out.
const CONTEST_TIMEOUTS: u64 = 2;

/// A rival (a process that claims to serve conflicting data) is forgotten after this many ticks of silence.
/// This is longer than the slowest round of asking all peers.
const RIVAL_MEMORY_TICKS: u64 = 600;

/// Maximum number of processes with conflicting data that are tracked. It is enough for all members of one
/// cluster.
const RIVALS_MAX: usize = 128;

/// How close a member is to serving clients: whether it has data, and whether it has a leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// The member has not applied any change to its keys, although it may have taken part in elections.
    #[default]
    Empty,
    /// The member has data, but answers no client until it has asked its peers once whether their data
    /// conflicts.
    Starting,
    /// The member has had no leader since it started, or for longer than an election takes.
    Leaderless,
    /// The member lost its leader only a moment ago, so an election is probably in progress.
    Electing,
    /// The member has data and knows a leader.
    Serving,
    /// The member has stopped taking part in its cluster.
    Stopped,
}

/// How long a process has been running, where 100 equals its maximum election timeout. Time during which it
/// was suspended does not count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RunningTime(pub u64);

/// A statement by a rival, a process whose data conflicts with the local data, that it has a leader and
/// serves clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RivalClaim {
    /// Identifies the process that made the claim.
    pub boot: BootId,
    /// How long the claiming process had been running when it made the claim.
    pub at: RunningTime,
}

impl RivalClaim {
    /// Whether this claim comes from the same process as `earlier`, and so much later that the process would
    /// have noticed in between if it had no leader.
    ///
    /// A process that was suspended still believes in its former leader for a moment. That must not stop a
    /// working cluster, so a single claim does not count.
    #[must_use]
    pub fn confirms(self, earlier: Self) -> bool {
        self.boot == earlier.boot && self.at.0.saturating_sub(earlier.at.0) > CONTEST_TIMEOUTS * 100
    }
}

/// Tracks the [`Phase`] of this member, and its rivals: processes that claim to serve conflicting data, and
/// may force this member to stop. Time is counted in ticks.
#[derive(Clone, Debug)]
pub struct PhaseTracker {
    election_ticks: u64,
    now: u64,
    is_starting: bool,
    leader_seen_at: Option<u64>,
    /// The processes that currently claim to serve conflicting data.
    rivals: BTreeMap<BootId, Rival>,
}

/// A process that claims to serve data which conflicts with the local data.
#[derive(Clone, Debug)]
struct Rival {
    first_claim: RivalClaim,
    /// The tick at which the process last made its claim.
    last_heard_at: u64,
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

    /// Advances time by one tick, records whether there is a leader, and forgets rivals that have gone
    /// silent.
    pub fn tick(&mut self, replica: &Replica) {
        self.now += 1;
        if replica.raft().leader().is_some() {
            self.leader_seen_at = Some(self.now);
        }
        self.rivals.retain(|_, rival| self.now - rival.last_heard_at < RIVAL_MEMORY_TICKS);
    }

    /// True until this member has finished asking its peers for their profiles for the first time since it
    /// started.
    #[must_use]
    pub fn is_starting(&self) -> bool {
        self.is_starting
    }

    /// Records that this member has finished asking its peers for their profiles for the first time.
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

    /// Records that another process claims to serve conflicting data. This member will have to stop if the
    /// claim is confirmed later.
    pub fn note_rival(&mut self, claim: RivalClaim) {
        if let Some(rival) = self.rivals.get_mut(&claim.boot) {
            rival.last_heard_at = self.now;
        } else if self.rivals.len() < RIVALS_MAX {
            self.rivals.insert(claim.boot, Rival { first_claim: claim, last_heard_at: self.now });
        }
    }

    /// Stops tracking the process `boot`, because its latest profile no longer gives this member a reason to
    /// stop.
    pub fn forget_rival(&mut self, boot: BootId) {
        self.rivals.remove(&boot);
    }

    /// Returns the earliest claim of each process that currently claims to serve conflicting data.
    #[must_use]
    pub fn rival_claims(&self) -> Vec<RivalClaim> {
        self.rivals.values().map(|rival| rival.first_claim).collect()
    }

    /// Whether another process claims to serve conflicting data. This member then holds back writes and
    /// linearizable reads, so that clients do not get answers from both.
    #[must_use]
    pub fn is_contested(&self) -> bool {
        !self.rivals.is_empty()
    }
}
