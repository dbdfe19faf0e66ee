//! What the model knows about the data, without asking the product's lineage.

use std::collections::{BTreeSet, HashSet};
use std::rc::Rc;

use spinney::MemberId;
use spinney::internals::lineage::StopKind;
use spinney::internals::replica::Replica;

/// A history, which begins when a cluster is created, restored or recovered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct History {
    /// Histories are numbered in the order in which they began.
    pub(super) number: usize,
    /// Number of the history in which the data was first created.
    pub(super) origin: usize,
}

impl History {
    pub(super) fn supersedes(self, other: Self) -> bool {
        self.origin == other.origin && self.number > other.number
    }
}

/// The true state of a member at one moment. It travels beside each message, where the product cannot see it.
#[derive(Clone, Debug)]
pub(super) struct Facts {
    pub(super) machine: usize,
    pub(super) history: Option<History>,
    pub(super) has_data: bool,
    /// The numbers of the applied writes, in order.
    pub(super) writes: Rc<[u64]>,
    pub(super) has_leader: bool,
    /// Whether its directory was restored or recovered, and has not served since.
    pub(super) is_unused: bool,
}

impl Facts {
    pub(super) fn supersedes(&self, other: &Self) -> bool {
        self.history.zip(other.history).is_some_and(|(own, theirs)| own.supersedes(theirs))
    }

    /// Whether one of the two could reach the state of the other by applying further entries.
    pub(super) fn agrees_with(&self, other: &Self) -> bool {
        if !self.has_data || !other.has_data {
            return true;
        }
        self.history == other.history
            && (self.writes.starts_with(&other.writes) || other.writes.starts_with(&self.writes))
    }
}

/// Returns the numbers of the writes that `replica` has applied. Each write creates a key with its number.
pub(super) fn writes_of(replica: &Replica) -> Rc<[u64]> {
    let tree = replica.state().tree();
    let mut nodes: Vec<_> = tree.root().children().collect();
    nodes.sort_by_key(|node| node.created());
    nodes.iter().map(|node| node.name().parse().unwrap()).collect()
}

/// A situation that some seed has to reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Mark {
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
    Contested,
    Joined,
    Rejoined,
    InstalledSnapshot,
}

/// The record of a run.
#[derive(Default)]
pub(super) struct Truth {
    /// Ticks since the start.
    pub(super) now: u64,
    pub(super) histories: Vec<History>,
    /// Whether the operator has broken Raft's assumptions about disks. Until then, each alarm is a false one.
    pub(super) has_tampered: bool,
    /// The machines of a majority whose disks the operator leaves alone, if the run has one.
    pub(super) healthy: Vec<usize>,
    /// Members whose removal was requested.
    pub(super) removed: BTreeSet<MemberId>,
    pub(super) acknowledged: Vec<u64>,
    pub(super) reached: HashSet<Mark>,
    pub(super) events: Vec<String>,
}

impl Truth {
    pub(super) fn begin_history(&mut self, parent: Option<History>) -> History {
        let number = self.histories.len();
        let history = History { number, origin: parent.map_or(number, |parent| parent.origin) };
        self.histories.push(history);
        history
    }

    pub(super) fn log(&mut self, event: String) {
        self.events.push(format!("{:5} {event}", self.now));
    }
}

impl Drop for Truth {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}\nfailed at tick {}", self.events.join("\n"), self.now);
        }
    }
}
