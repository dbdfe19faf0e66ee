//! What the simulation knows about the data, independently of the product's own logic.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::Debug;
use std::sync::Arc;

use spinney::Index;
use spinney::cluster::{ClusterId, MemberId};
use spinney::internals::lineage::{StopKind, TimelineId};
use spinney::internals::replica::Replica;
use spinney::internals::tree::v3::Revision;
use spinney::internals::wal::Identity;

/// A timeline, which begins when a cluster is created, restored or recovered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Timeline {
    /// The incarnation id with which the data was first created.
    pub(crate) origin: TimelineId,
    /// Restores and recoveries are numbered in their order, from 1.
    pub(crate) number: usize,
}

impl Timeline {
    pub(crate) fn supersedes(self, other: Self) -> bool {
        self.origin == other.origin && self.number > other.number
    }
}

/// The true state of a member at one moment.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct MemberFacts {
    pub(crate) machine: usize,
    pub(crate) identity: Option<Identity>,
    /// `None` if the member has no data.
    pub(crate) timeline: Option<Timeline>,
    pub(crate) index: Index,
    /// The numbers of the applied writes, in order.
    pub(crate) writes: Arc<[u64]>,
    /// Whether the member has a leader, and has begun to serve clients.
    pub(crate) has_leader: bool,
    pub(crate) restore_stage: RestoreStage,
}

/// How far a directory has come since it was restored or recovered.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum RestoreStage {
    /// No start has finished comparing the directory with its peers.
    Unused,
    /// A start has finished the comparison, but a crash may erase all evidence of that start.
    Admitted,
    /// The directory has applied a new entry, or was never restored.
    #[default]
    Used,
}

impl MemberFacts {
    pub(crate) fn supersedes(&self, other: &Self) -> bool {
        self.timeline.zip(other.timeline).is_some_and(|(own, theirs)| own.supersedes(theirs))
    }

    /// Whether one of the two could reach the state of the other by applying further entries.
    pub(crate) fn agrees_with(&self, other: &Self) -> bool {
        if self.timeline.is_none() || other.timeline.is_none() {
            return true;
        }
        self.timeline == other.timeline
            && (self.writes.starts_with(&other.writes) || other.writes.starts_with(&self.writes))
    }
}

/// A situation that some seed has to reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum CoveragePoint {
    Stopped(StopKind),
    /// A stored reason has prevented a start.
    StayedOut,
    /// A member with writes that its cluster lacks has stopped for a divergence.
    ReportedLoss,
    /// A restored directory was refused, because its former cluster serves.
    RefusedRestore,
    ReportedSplitBrain,
    /// A member that was superseded or refused was brought back.
    Revived,
    /// A cluster is compared with a reference log again after tampering.
    ResumedChecks,
    Joined,
    JoinedWithLongerList,
    /// A join has found no member within one request timeout, and has succeeded later.
    JoinedAfterWaiting,
    /// A founder has lost its disk during an outage, which the manual warns of.
    FoundedSecondCluster,
    RefusedJoin,
    VanishedAfterJoin,
    FullTree,
    Rejoined,
    /// A member has started with the id that was added for it.
    TookReservedId,
    Demoted,
    Left,
    TransferredVote,
    WriteSurvivedLeader,
    /// A leader was partitioned before it could commit a membership change.
    PartitionedDuringChange,
    /// A member has said that writes through it fail.
    Unhealthy,
    /// The survivor to recover from was not the one with the greatest index.
    RecoveredByTerm,
    Elected,
    ElectedInJointMembership,
    TruncatedLog,
    TruncatedMembership,
    InstalledSnapshot,
    GrantedLease,
    /// A proposal was committed twice, and applied once.
    DuplicateProposal,
    RefusedWrite,
    UnknownOutcome,
    /// A member has not opened a corrupt directory.
    RefusedCorruption,
    /// A running member has found corruption in its log.
    FoundCorruption,
    DeletedOnFullDisks,
    Resync,
    GracePeriod,
    LogTimeFromWallClock,
    ShedClients,
    /// A member was shedding its clients when its cluster lost its quorum.
    LostQuorumWhileShedding,
    /// A client has reopened a stream that had ended.
    MovedWatch,
    MovedRenewals,
}

/// The ground truth, the statistics and the trace of a run.
#[derive(Default, PartialEq)]
pub(crate) struct Oracle {
    /// Ticks since the start.
    pub(crate) now: u64,
    /// The index and the v3 revision of each snapshot that was written to a full disk without the histories.
    pub(crate) dropped_histories: BTreeSet<(Index, Revision)>,
    /// The clusters that a restore or a recovery has created.
    restored: BTreeMap<ClusterId, Timeline>,
    /// Whether the operator has broken Raft's assumptions about disks. Until then, each alarm is a false one.
    pub(crate) has_tampered: bool,
    /// The machines of a majority whose disks the operator leaves alone, if the run has one.
    pub(crate) healthy: Vec<usize>,
    /// Members whose removal is committed.
    pub(crate) removed: BTreeSet<MemberId>,
    /// Members whose demotion was requested last, and whether that call has succeeded.
    pub(crate) demoted: BTreeMap<MemberId, bool>,
    pub(crate) acknowledged: Vec<u64>,
    /// Number of starts that have failed, although their member had no reason to stop.
    pub(crate) failed_starts: u64,
    pub(crate) reached: HashMap<CoveragePoint, u64>,
    /// How often each fault or action of the operator has happened.
    pub(crate) actions: BTreeMap<String, u64>,
    /// Their sum, without the faults of single messages and fsyncs.
    pub(crate) major_actions: u64,
    /// The longest wait of each kind, in ticks.
    pub(crate) longest_waits: BTreeMap<String, u64>,
    /// Number of times that a process has run.
    pub(crate) steps: u64,
    pub(crate) trace: Vec<String>,
}

impl Oracle {
    pub(crate) fn note_restore(&mut self, cluster: ClusterId, parent: Timeline) {
        self.restored.insert(cluster, Timeline { number: self.restored.len() + 1, ..parent });
    }

    /// Brings the part of `facts` that describes the data up to date.
    pub(crate) fn with_data_of(&self, replica: &Replica, facts: &MemberFacts) -> MemberFacts {
        let identity = replica.identity();
        let tree = replica.state().tree();
        let mut facts = MemberFacts { identity: Some(identity), ..facts.clone() };
        if tree.index() == facts.index {
            return facts;
        }

        let created = tree.lineage().origin().map(|origin| Timeline { origin, number: 0 });
        facts.timeline = self.restored.get(&identity.cluster).copied().or(created);
        facts.index = tree.index();
        // Each write creates a key with its number.
        let mut nodes: Vec<_> = tree.root().children().collect();
        nodes.sort_by_key(|node| node.created());
        facts.writes = nodes.iter().filter_map(|node| node.name().parse().ok()).collect();
        facts
    }

    pub(crate) fn reach(&mut self, point: CoveragePoint) {
        *self.reached.entry(point).or_default() += 1;
    }

    /// Counts a fault that is too frequent for the trace.
    pub(crate) fn count(&mut self, action: impl Debug) {
        *self.actions.entry(format!("{action:?}")).or_default() += 1;
    }

    pub(crate) fn note_action(&mut self, action: impl Debug, details: String) {
        self.count(&action);
        self.major_actions += 1;
        self.log(format!("{action:?} {details}"));
    }

    pub(crate) fn note_wait(&mut self, kind: String, ticks: u64) {
        let longest = self.longest_waits.entry(kind).or_default();
        *longest = ticks.max(*longest);
    }

    pub(crate) fn log(&mut self, event: String) {
        self.trace.push(format!("{:5} {event}", self.now));
    }
}
