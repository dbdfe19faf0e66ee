//! What the simulation knows about the data, without asking the rules of the product.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::Debug;
use std::sync::Arc;

use spinney::internals::lineage::{HistoryId, StopKind};
use spinney::internals::replica::Replica;
use spinney::internals::wal::Identity;
use spinney::{ClusterId, Index, MemberId};

/// A history, which begins when a cluster is created, restored or recovered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct History {
    /// The random stamp with which the data was first created.
    pub(crate) origin: HistoryId,
    /// Restores and recoveries are numbered in their order, from 1.
    pub(crate) number: usize,
}

impl History {
    pub(crate) fn supersedes(self, other: Self) -> bool {
        self.origin == other.origin && self.number > other.number
    }
}

/// The true state of a member at one moment.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Facts {
    pub(crate) machine: usize,
    pub(crate) identity: Option<Identity>,
    /// `None` if the member has no data.
    pub(crate) history: Option<History>,
    pub(crate) index: Index,
    /// The numbers of the applied writes, in order.
    pub(crate) writes: Arc<[u64]>,
    /// Whether it has a leader, and has begun to serve clients.
    pub(crate) has_leader: bool,
    pub(crate) usage: Usage,
}

/// How far a directory has come since it was restored or recovered.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum Usage {
    /// No start has finished comparing it with its peers.
    Unused,
    /// A start has done that, but a crash may erase all traces of it.
    Admitted,
    /// It has applied a new entry, or was never restored.
    #[default]
    Used,
}

impl Facts {
    pub(crate) fn supersedes(&self, other: &Self) -> bool {
        self.history.zip(other.history).is_some_and(|(own, theirs)| own.supersedes(theirs))
    }

    /// Whether one of the two could reach the state of the other by applying further entries.
    pub(crate) fn agrees_with(&self, other: &Self) -> bool {
        if self.history.is_none() || other.history.is_none() {
            return true;
        }
        self.history == other.history
            && (self.writes.starts_with(&other.writes) || other.writes.starts_with(&self.writes))
    }
}

/// A situation that some seed has to reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Mark {
    Stopped(StopKind),
    /// A stored reason has prevented a start.
    StayedOut,
    /// A member with writes that its cluster lacks has stopped for a divergence.
    ReportedLoss,
    /// A restored directory was refused, because its former cluster serves.
    RefusedRestore,
    ReportedSecondCluster,
    /// A member that had given way was brought back.
    Revived,
    /// A cluster is compared with a reference log again after tampering.
    ResumedChecks,
    Joined,
    JoinedWithLongerList,
    RefusedJoin,
    VanishedAfterJoin,
    FullTree,
    Rejoined,
    /// A member has started with the id that was added for it.
    TookReservedId,
    Demoted,
    Left,
    HandedOverVote,
    WriteSurvivedLeader,
    /// A leader was cut off before it could commit a change of the members.
    CutOffDuringChange,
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
    RepeatedProposal,
    RefusedWrite,
    UnknownOutcome,
    /// A member has not opened a damaged directory.
    RefusedDamage,
    /// A running member has found damage in its log.
    FoundDamage,
    DeletedOnFullDisks,
    Resync,
    GracePeriod,
    LogTimeFromWallClock,
    ShedClients,
    /// A member was shedding its clients when its cluster lost the majority.
    LostMajorityWhileShedding,
    /// A client has reopened a stream that had ended.
    MovedWatch,
    MovedRenewals,
}

/// The record of a run.
#[derive(Default, PartialEq)]
pub(crate) struct Truth {
    /// Ticks since the start.
    pub(crate) now: u64,
    /// The clusters that a restore or a recovery has created.
    restored: BTreeMap<ClusterId, History>,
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
    pub(crate) reached: HashMap<Mark, u64>,
    /// How often each fault or action of the operator has happened.
    pub(crate) actions: BTreeMap<String, u64>,
    /// Their sum, without the faults of single messages and syncs.
    pub(crate) major_actions: u64,
    /// The longest wait of each kind, in ticks.
    pub(crate) longest_waits: BTreeMap<String, u64>,
    /// Number of times that a process has run.
    pub(crate) steps: u64,
    pub(crate) events: Vec<String>,
}

impl Truth {
    pub(crate) fn note_restore(&mut self, cluster: ClusterId, parent: History) {
        self.restored.insert(cluster, History { number: self.restored.len() + 1, ..parent });
    }

    /// Brings the part of `facts` that describes the data up to date.
    pub(crate) fn with_data_of(&self, replica: &Replica, facts: &Facts) -> Facts {
        let identity = replica.identity();
        let tree = replica.state().tree();
        let mut facts = Facts { identity: Some(identity), ..facts.clone() };
        if tree.index() == facts.index {
            return facts;
        }

        let created = tree.lineage().origin().map(|origin| History { origin, number: 0 });
        facts.history = self.restored.get(&identity.cluster).copied().or(created);
        facts.index = tree.index();
        // Each write creates a key with its number.
        let mut nodes: Vec<_> = tree.root().children().collect();
        nodes.sort_by_key(|node| node.created());
        facts.writes = nodes.iter().filter_map(|node| node.name().parse().ok()).collect();
        facts
    }

    pub(crate) fn reach(&mut self, mark: Mark) {
        *self.reached.entry(mark).or_default() += 1;
    }

    /// Counts a fault that is too frequent for the story of the run.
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
        self.events.push(format!("{:5} {event}", self.now));
    }
}
