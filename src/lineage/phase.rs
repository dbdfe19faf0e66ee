//! Whether a member has data and a leader: its [`Phase`]. If the data of two members conflicts, their
//! phases decide which of them stops.

use serde::{Deserialize, Serialize};

use crate::base::model::ids::BootId;

/// After this many maximum election timeouts without a leader, a member no longer assumes that an ordinary
/// election is in progress.
pub(super) const LEADERLESS_TIMEOUTS: u64 = 8;

/// How close a member is to serving clients: whether it has data, and whether it has a leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// The member has not applied any change to its keys, although it may have taken part in elections.
    #[default]
    Empty,
    /// The member has data, but serves no client until its first round of probes has checked for conflicting
    /// data.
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

impl Phase {
    /// Whether the member's cluster has a leader, or is only in an ordinary election.
    #[must_use]
    pub fn has_leader(self) -> bool {
        matches!(self, Self::Serving | Self::Electing)
    }
}

/// How long a process has been running, where 100 equals its maximum election timeout. Time during which it
/// was suspended does not count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RunningTime(pub u64);

/// One observation of a peer process with conflicting data, because of which this member may have to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RivalClaim {
    /// Identifies the peer's process.
    pub boot: BootId,
    /// How long the peer's process had been running when it was observed.
    pub at: RunningTime,
}

impl RivalClaim {
    /// Whether this sighting is of the same process as `earlier`, and so much later that both sides have
    /// found out in between whether their clusters have a leader.
    #[must_use]
    pub fn confirms(self, earlier: Self) -> bool {
        self.boot == earlier.boot && self.at.0.saturating_sub(earlier.at.0) > LEADERLESS_TIMEOUTS * 100
    }
}
