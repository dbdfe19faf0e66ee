//! A member's [`Phase`] says whether it has data and a leader. If the data of two members conflicts, their
//! phases decide which member stops. [`PhaseTracker`] derives the phase, and remembers recent conflicts.

use serde::{Deserialize, Serialize};

use super::conflict::SplitBrain;
use super::probe::Probe;
use super::profile::Profile;
use crate::base::collections::SmallMap;
use crate::base::model::ids::{BootId, ClusterId, Index};
use crate::consensus::raft::RaftConfig;
use crate::state::replica::Replica;

/// After this many maximum election timeouts without a leader, a member no longer assumes that an ordinary
/// election is in progress.
const LEADERLESS_TIMEOUTS: u64 = 8;

/// A conflicting peer or a split brain is forgotten after this many ticks of silence, which is longer than
/// the slowest round of probes.
const RETENTION_TICKS: u64 = 600;

/// Maximum number of conflicting peers, and of split brains, that are tracked. It is enough for all members
/// of one cluster.
const TRACKED_MAX: usize = 128;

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
pub struct ConflictSighting {
    /// Identifies the peer's process.
    pub boot: BootId,
    /// How long the peer's process had been running when it was observed.
    pub at: RunningTime,
}

impl ConflictSighting {
    /// Whether this sighting is of the same process as `earlier`, and so much later that both sides have
    /// found out in between whether their clusters have a leader.
    #[must_use]
    pub fn confirms(self, earlier: Self) -> bool {
        self.boot == earlier.boot && self.at.0.saturating_sub(earlier.at.0) > LEADERLESS_TIMEOUTS * 100
    }
}

/// Tracks the [`Phase`] of this member, and what it has recently heard from others. Time is counted in ticks.
#[derive(Clone, Debug)]
pub struct PhaseTracker {
    election_ticks: u64,
    now: u64,
    is_starting: bool,
    leader_seen_at: Option<u64>,
    /// When another member of this cluster last reported that it has a leader.
    leader_reported_at: Option<u64>,
    /// The processes that currently claim to serve conflicting data.
    conflicting_peers: SmallMap<BootId, ConflictingPeer>,
    /// The split brains by the id of the other cluster, each with the tick at which it was last observed.
    split_brains: SmallMap<ClusterId, (SplitBrain, u64)>,
}

/// A process that claims to serve data which conflicts with the local data.
#[derive(Clone, Debug)]
struct ConflictingPeer {
    first_sighting: ConflictSighting,
    /// The tick of the latest sighting.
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
            leader_reported_at: None,
            conflicting_peers: SmallMap::new(),
            split_brains: SmallMap::new(),
        }
    }

    /// Advances time by one tick, records whether there is a leader, and forgets conflicting peers that have
    /// gone silent.
    pub fn tick(&mut self, replica: &Replica) {
        self.now += 1;
        if replica.raft().leader().is_some() {
            self.leader_seen_at = Some(self.now);
            self.conflicting_peers.clear();
        }
        self.conflicting_peers.retain(|_, peer| self.now - peer.last_heard_at < RETENTION_TICKS);
        self.split_brains.retain(|_, (_, heard_at)| self.now - *heard_at < RETENTION_TICKS);
    }

    /// Records what `probe` shows about the leaders of this cluster and of others. Call it before deciding.
    pub fn note_probe(&mut self, own: &Profile, probe: &Probe) {
        let Some(peer) = probe.profile() else { return };
        if own.runs_with_data() && peer.phase.has_leader() && peer.conflict_for(&own.data).is_none() {
            self.leader_reported_at = Some(self.now);
        }
        if let Some(split_brain) = SplitBrain::find(own, probe)
            && self.split_brains.len() < TRACKED_MAX
        {
            self.split_brains.insert(split_brain.id, (split_brain, self.now));
        }
    }

    /// Whether another member of this cluster has recently reported that it has a leader.
    #[must_use]
    pub fn is_leader_reported(&self) -> bool {
        self.leader_reported_at.is_some_and(|at| self.is_recent(at))
    }

    /// Returns the split brains that were recently observed.
    pub fn split_brains(&self) -> impl Iterator<Item = &SplitBrain> {
        self.split_brains.values().map(|(split_brain, _)| split_brain)
    }

    /// Whether less time has passed since `tick` than an election may take.
    fn is_recent(&self, tick: u64) -> bool {
        self.now - tick < LEADERLESS_TIMEOUTS * self.election_ticks
    }

    /// True until this member has finished its first round of probes.
    #[must_use]
    pub fn is_starting(&self) -> bool {
        self.is_starting
    }

    /// Records that this member has finished its first round of probes.
    pub fn finish_starting(&mut self) {
        self.is_starting = false;
    }

    /// Returns the phase of a member that has not stopped.
    #[must_use]
    pub fn phase(&self, replica: &Replica) -> Phase {
        if replica.state().tree().index() == Index::default() {
            Phase::Empty
        } else if self.is_starting {
            Phase::Starting
        } else if replica.raft().leader().is_some() {
            Phase::Serving
        } else if self.leader_seen_at.is_some_and(|at| self.is_recent(at)) {
            Phase::Electing
        } else {
            Phase::Leaderless
        }
    }

    /// Returns the value for [`Profile::running_time`].
    #[must_use]
    pub fn running_time(&self) -> RunningTime {
        RunningTime(self.now * 100 / self.election_ticks)
    }

    /// Whether this member has run without a leader for longer than an election takes.
    #[must_use]
    pub fn is_leader_overdue(&self) -> bool {
        !self.is_recent(self.leader_seen_at.unwrap_or(0))
    }

    /// Records a sighting of a process that serves conflicting data. This member will have to stop if a later
    /// sighting confirms the conflict.
    pub fn note_conflict(&mut self, sighting: ConflictSighting) {
        if let Some(peer) = self.conflicting_peers.get_mut(&sighting.boot) {
            peer.last_heard_at = self.now;
        } else if self.conflicting_peers.len() < TRACKED_MAX {
            self.conflicting_peers
                .insert(sighting.boot, ConflictingPeer { first_sighting: sighting, last_heard_at: self.now });
        }
    }

    /// Stops tracking the process `boot`, because its latest profile no longer gives this member a reason to
    /// stop.
    pub fn forget_conflict(&mut self, boot: BootId) {
        self.conflicting_peers.remove(&boot);
    }

    /// Returns the first sighting of each process that currently serves conflicting data.
    #[must_use]
    pub fn first_sightings(&self) -> Vec<ConflictSighting> {
        self.conflicting_peers.values().map(|peer| peer.first_sighting).collect()
    }
}
