//! Search through all states that a cluster of cores can reach.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::hash::{BuildHasher, Hash, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use foldhash::quality::FixedState;
use spinney::cluster::{LogIndex, MemberId};
use spinney::internals::raft::{Input, LeaderResponse, RaftConfig};

use super::steps::{self, Step, apply_step, possible_steps};
pub(crate) use super::steps::{Budget, ChangeKind};
use crate::cores::{Cluster, Event, Machine};

/// Parameters of a search.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scope {
    /// Number of initial members. The first one leads at the start.
    pub(crate) members: u64,
    /// Whether there is also a learner that keeps up.
    pub(crate) has_learner: bool,
    pub(crate) budget: Budget,
    pub(crate) kinds: &'static [ChangeKind],
    /// Number of members whose disks fsync only when the search decides it.
    pub(crate) slow_disks: usize,
    /// Maximum number of steps. `None` searches all states.
    pub(crate) depth: Option<usize>,
}

/// Counts of what the search has met, so that a test can check that it met something.
#[derive(Clone, Debug, Default)]
pub(crate) struct Coverage {
    pub(crate) states: usize,
    /// States in which no event is possible.
    pub(crate) ends: usize,
    /// Whether the search has stopped before some event.
    pub(crate) is_cut: bool,
    /// Number of steps to the most distant state.
    pub(crate) longest: usize,
    /// Greatest number of terms with a leader in one state.
    pub(crate) leaders: usize,
    pub(crate) committed: LogIndex,
    /// Crashes that have lost an append that was not fsynced.
    pub(crate) losing_crashes: u64,
    pub(crate) restarts: u64,
    pub(crate) lost_disks: u64,
    /// Bootstrap checks that have ended.
    pub(crate) bootstraps: u64,
    pub(crate) duplicated: u64,
    pub(crate) truncations: u64,
    pub(crate) changes_begun: u64,
    /// States with a spent budget and a committed membership change.
    pub(crate) with_all_events: u64,
}

impl Coverage {
    /// Whether the search has met all states.
    pub(crate) fn is_complete(&self) -> bool {
        !self.is_cut && self.ends > 0
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { states, ends, is_cut, longest, leaders, committed, .. } = self;
        let extent = if *is_cut { "limited" } else { "complete" };
        write!(
            f,
            "{states} states ({extent}), {ends} without events, {longest} steps, {leaders} terms led, committed {committed}; "
        )?;
        let Self { losing_crashes, restarts, lost_disks, bootstraps, duplicated, .. } = self;
        let Self { truncations, changes_begun, with_all_events, .. } = self;
        write!(f, "{losing_crashes} crashes with a loss, {restarts} restarts, ")?;
        write!(f, "{lost_disks} disks lost, {bootstraps} bootstraps, {duplicated} duplicated, ")?;
        write!(
            f,
            "{truncations} truncations, {changes_begun} changes, {with_all_events} states with all events"
        )
    }
}

/// Fixed seed, so that all runs are equal.
const HASH: FixedState = FixedState::with_seed(0);

struct Search {
    kinds: &'static [ChangeKind],
    /// Known states, each with the greatest number of steps that were left there.
    seen: HashMap<u64, usize>,
    /// Log position of the first membership.
    initial: LogIndex,
    found: Coverage,
}

/// Runs a search, and returns what it has met.
pub(crate) fn explore(scope: &Scope) -> Coverage {
    let deeper = std::env::var("SPINNEY_DEPTH").unwrap_or_default();
    let depth = scope.depth.filter(|_| deeper != "all").map(|depth| depth + deeper.parse().unwrap_or(0));
    // No member campaigns by itself: election timeouts are longer than any search.
    let options = RaftConfig {
        heartbeat_ticks: 1,
        election_ticks_min: 2,
        election_ticks_max: 1_000,
        failover_ticks_max: 1,
        ..RaftConfig::default()
    };
    let leader = MemberId::new(1);
    let mut cluster = Cluster::initial(scope.members, options);
    let mut events = Vec::new();
    cluster.step(leader, Input::Campaign, &mut events);
    cluster.settle(&mut events);
    if scope.has_learner {
        steps::with_learner(&mut cluster, leader);
    }
    let slow: Vec<MemberId> = cluster.members.keys().copied().take(scope.slow_disks).collect();
    for member in slow {
        cluster.machine(member).syncs_at_once = false;
    }
    let initial = cluster.raft(leader).membership_index();
    let mut search = Search { kinds: scope.kinds, seen: HashMap::new(), initial, found: Coverage::default() };
    let fingerprints = fingerprints(&cluster, None);
    search.explore(&cluster, &fingerprints, scope.budget, depth.unwrap_or(usize::MAX), &mut Vec::new());
    search.found.states = search.seen.len();
    println!("{} {:?}: {}", scope.budget, scope.kinds, search.found);
    search.found
}

impl Search {
    /// Searches all states that follow within `depth` steps.
    fn explore(
        &mut self,
        cluster: &Cluster,
        fingerprints: &Fingerprints,
        budget: Budget,
        depth: usize,
        path: &mut Vec<Step>,
    ) {
        // Without a limit, the number of steps that are left does not matter.
        let left = if depth > usize::MAX / 2 { usize::MAX } else { depth };
        let seen = self.seen.entry(fingerprint(cluster, fingerprints, budget)).or_insert(0);
        if *seen >= left && left > 0 {
            return;
        }
        *seen = left;
        self.note(cluster, budget, path.len());
        let steps = possible_steps(cluster, budget, self.kinds);
        self.found.ends += usize::from(steps.is_empty());
        if depth == 0 {
            self.found.is_cut |= !steps.is_empty();
            return;
        }
        for (step, budget) in steps {
            let mut next = cluster.clone();
            let mut events = Vec::new();
            self.note_step(cluster, &step);
            path.push(step);
            let step = path.last().unwrap();
            let taken = catch_unwind(AssertUnwindSafe(|| {
                apply_step(&mut next, step, &mut events);
                next.check_logs();
            }));
            if taken.is_err() {
                panic!("after {path:#?}\n{}", cluster.status());
            }
            events.iter().for_each(|event| self.note_event(event));
            if let Some(Step::BootstrapResponse(member, _)) = path.last() {
                self.found.bootstraps += u64::from(!next.raft(*member).is_bootstrapping());
            }
            let fingerprints = self::fingerprints(&next, Some((cluster, fingerprints)));
            self.explore(&next, &fingerprints, budget, depth - 1, path);
            path.pop();
        }
    }

    fn note(&mut self, cluster: &Cluster, budget: Budget, steps: usize) {
        let rafts = || {
            cluster
                .members
                .keys()
                .filter(|member| cluster.is_up(**member))
                .map(|member| cluster.raft(*member))
        };
        let is_changed = rafts().any(|raft| {
            raft.membership_index() > self.initial && raft.membership_index() <= raft.committed()
        });
        self.found.with_all_events += u64::from(is_changed && budget.is_spent());
        self.found.committed = rafts().map(|raft| raft.committed()).fold(self.found.committed, LogIndex::max);
        self.found.leaders = self.found.leaders.max(cluster.count_leaders());
        self.found.longest = self.found.longest.max(steps);
    }

    fn note_step(&mut self, cluster: &Cluster, step: &Step) {
        match step {
            Step::Crash(member, kept) if *kept < cluster.members[member].pending.len() => {
                self.found.losing_crashes += 1
            }
            Step::Start(_) => self.found.restarts += 1,
            Step::LoseDisk(_) => self.found.lost_disks += 1,
            Step::Duplicate(_) => self.found.duplicated += 1,
            _ => {}
        }
    }

    fn note_event(&mut self, event: &Event) {
        match event {
            Event::Responded(_, _, Ok(LeaderResponse::Change { .. })) => self.found.changes_begun += 1,
            Event::Wrote(_, write) if write.truncate_from.is_some() => self.found.truncations += 1,
            _ => {}
        }
    }
}

/// Hash of each member's state.
type Fingerprints = BTreeMap<MemberId, u64>;

/// Hashes the members of `cluster`. Members that it shares with `before`, from which it branched, keep their
/// hashes.
fn fingerprints(cluster: &Cluster, before: Option<(&Cluster, &Fingerprints)>) -> Fingerprints {
    let known = |member, machine| {
        let (cluster, fingerprints) = before?;
        cluster.members.get(member).filter(|known| Arc::ptr_eq(known, machine))?;
        fingerprints.get(member).copied()
    };
    let hash = |machine: &Machine| {
        let mut hasher = HASH.build_hasher();
        machine.raft.as_ref().map(|raft| raft.without_time()).hash(&mut hasher);
        machine.hash_rest(&mut hasher);
        hasher.finish()
    };
    let members = cluster.members.iter();
    members
        .map(|(member, machine)| (*member, known(member, machine).unwrap_or_else(|| hash(machine))))
        .collect()
}

fn fingerprint(cluster: &Cluster, fingerprints: &Fingerprints, budget: Budget) -> u64 {
    let mut hasher = HASH.build_hasher();
    (budget, fingerprints).hash(&mut hasher);
    cluster.hash_history(&mut hasher);
    // Only the order of messages on the same connection matters.
    let mut wire: Vec<_> = cluster.wire.iter().collect();
    wire.sort_by_key(|envelope| (envelope.from, envelope.to));
    wire.hash(&mut hasher);
    hasher.finish()
}
