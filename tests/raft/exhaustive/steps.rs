//! Events of the search: which are possible in a state, and what they do.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use spinney::cluster::{LogIndex, MemberId};
use spinney::internals::raft::{Change, Input, Message, Request, Role};

use crate::cores::{Cluster, Event, contact};

/// Number of events of each kind that may still happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Budget {
    /// Any member campaigns. It has lost its leader before.
    pub(crate) elections: u8,
    pub(crate) proposals: u8,
    /// A leader gets a request for one of the search's membership changes.
    pub(crate) changes: u8,
    /// Any member crashes, and loses any part of its unsynced appends. It may start again at any time.
    pub(crate) crashes: u8,
    pub(crate) losses: u8,
    /// A message is duplicated.
    pub(crate) duplicates: u8,
    pub(crate) snapshots: u8,
    /// Any member loses its disk. It starts again with a bootstrap check.
    pub(crate) disks: u8,
}

impl Budget {
    pub(crate) const NONE: Self = Self {
        elections: 0,
        proposals: 0,
        changes: 0,
        crashes: 0,
        losses: 0,
        duplicates: 0,
        snapshots: 0,
        disks: 0,
    };

    /// Whether all faults and membership changes have happened.
    pub(crate) fn is_spent(self) -> bool {
        let Self { elections: _, proposals: _, snapshots: _, changes, crashes, losses, duplicates, disks } =
            self;
        changes + crashes + losses + duplicates + disks == 0
    }
}

impl fmt::Display for Budget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { elections, proposals, changes, crashes, losses, duplicates, snapshots, disks } = self;
        write!(f, "{elections} elections, {proposals} proposals, {changes} changes, {crashes} crashes, ")?;
        write!(f, "{losses} losses, {duplicates} duplicates, {snapshots} snapshots, {disks} disks")
    }
}

/// Kind of membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChangeKind {
    /// Remove any member, including the leader.
    Remove,
    /// Demote a voter.
    Demote,
    /// Promote a learner.
    Promote,
    /// Add a learner.
    Add,
}

#[derive(Clone, Debug)]
pub(crate) enum Step {
    Deliver(usize),
    Lose(usize),
    Duplicate(usize),
    Sync(MemberId),
    Campaign(MemberId),
    Propose(MemberId),
    Change(MemberId, Change),
    Crash(MemberId, usize),
    LoseDisk(MemberId),
    /// The first member runs its bootstrap check, and the second member responds.
    BootstrapResponse(MemberId, MemberId),
    Start(MemberId),
    Snapshot(MemberId),
}

/// Returns all events that are possible now, each with the budget that is left after it.
pub(crate) fn possible_steps(cluster: &Cluster, budget: Budget, kinds: &[ChangeKind]) -> Vec<(Step, Budget)> {
    let mut steps = Vec::new();
    let mut links = BTreeSet::new();
    for (position, envelope) in cluster.wire.iter().enumerate() {
        // Messages of one connection are delivered in order.
        if links.insert((envelope.from, envelope.to)) {
            steps.push((Step::Deliver(position), budget));
            if budget.losses > 0 {
                steps.push((Step::Lose(position), Budget { losses: budget.losses - 1, ..budget }));
            }
            if budget.duplicates > 0 {
                steps.push((
                    Step::Duplicate(position),
                    Budget { duplicates: budget.duplicates - 1, ..budget },
                ));
            }
        }
    }
    for (&member, machine) in &cluster.members {
        if machine.raft.is_none() {
            steps.push((Step::Start(member), budget));
            continue;
        }
        if !machine.pending.is_empty() {
            steps.push((Step::Sync(member), budget));
        }
        let raft = cluster.raft(member);
        if budget.elections > 0 && raft.role() != Role::Leader {
            steps.push((Step::Campaign(member), Budget { elections: budget.elections - 1, ..budget }));
        }
        if budget.crashes > 0 {
            for kept in 0..=machine.pending.len() {
                steps.push((Step::Crash(member, kept), Budget { crashes: budget.crashes - 1, ..budget }));
            }
        }
        if budget.disks > 0 {
            steps.push((Step::LoseDisk(member), Budget { disks: budget.disks - 1, ..budget }));
        }
        let peers = cluster.bootstrap_peers(member).into_iter();
        steps.extend(peers.map(|peer| (Step::BootstrapResponse(member, peer), budget)));
        if raft.role() != Role::Leader {
            continue;
        }
        if budget.proposals > 0 {
            steps.push((Step::Propose(member), Budget { proposals: budget.proposals - 1, ..budget }));
        }
        if budget.snapshots > 0 {
            steps.push((Step::Snapshot(member), Budget { snapshots: budget.snapshots - 1, ..budget }));
        }
        if budget.changes > 0 {
            let budget = Budget { changes: budget.changes - 1, ..budget };
            let changes = kinds.iter().flat_map(|kind| changes_of(*kind, cluster, member));
            steps.extend(changes.map(|change| (Step::Change(member, change), budget)));
        }
    }
    steps
}

fn changes_of(kind: ChangeKind, cluster: &Cluster, leader: MemberId) -> Vec<Change> {
    let membership = cluster.raft(leader).membership();
    match kind {
        ChangeKind::Remove => membership.members().map(Change::Remove).collect(),
        ChangeKind::Demote => membership.voters.iter().copied().map(Change::Demote).collect(),
        ChangeKind::Promote => membership.learners.iter().copied().map(Change::Promote).collect(),
        ChangeKind::Add => vec![Change::Add(contact(next_member_id(cluster, leader)))],
    }
}

/// Returns the id of the next member that `leader` adds: it contains the position of the entry.
fn next_member_id(cluster: &Cluster, leader: MemberId) -> MemberId {
    MemberId::new((1 << 32) + cluster.raft(leader).last().index.next().get())
}

/// Gives a member ticks until the leases that it may have granted before its start are over.
fn outlast_leases(cluster: &mut Cluster, member: MemberId, events: &mut Vec<Event>) {
    for _ in 0..cluster.options.election_ticks_min {
        cluster.step(member, Input::Tick, events);
    }
}

pub(crate) fn apply_step(cluster: &mut Cluster, step: &Step, events: &mut Vec<Event>) {
    match step {
        &Step::Deliver(position) => {
            let envelope = &cluster.wire[position];
            let (to, is_vote) = (envelope.to, matches!(envelope.message, Message::Vote { .. }));
            if is_vote {
                // Timers are not part of the search, so the member may have lost its leader before any vote.
                disconnect_leader(cluster, to, events);
            }
            cluster.deliver(position, events);
        }
        &Step::Lose(position) => drop(cluster.wire.remove(position)),
        &Step::Duplicate(position) => {
            let again = cluster.wire[position].clone();
            cluster.wire.push(again);
        }
        &Step::Sync(member) => cluster.sync(member, 1, events),
        &Step::Campaign(member) => {
            disconnect_leader(cluster, member, events);
            cluster.step(member, Input::Campaign, events);
        }
        &Step::Propose(member) => {
            let command: Arc<[u8]> = cluster.raft(member).last().index.get().to_string().into_bytes().into();
            cluster.step(member, Input::Propose(vec![command.into()]), events);
        }
        Step::Change(leader, change) => {
            if let Change::Add(_) = change {
                cluster.join(next_member_id(cluster, *leader));
            }
            let request = Request::Change { changes: vec![change.clone()], expected: None };
            cluster.request_with_instant_check(*leader, 0, request, events);
        }
        &Step::Crash(member, kept) => cluster.crash(member, kept),
        &Step::Start(member) => {
            cluster.start(member);
            outlast_leases(cluster, member, events);
        }
        &Step::LoseDisk(member) => cluster.lose_disk(member),
        &Step::BootstrapResponse(member, peer) => {
            cluster.bootstrap_round(member, &[peer], events);
            outlast_leases(cluster, member, events);
        }
        &Step::Snapshot(member) => drop(cluster.snapshot(member, true, events)),
    }
}

/// Breaks the connection to the leader of a member.
fn disconnect_leader(cluster: &mut Cluster, member: MemberId, events: &mut Vec<Event>) {
    if let Some(leader) = cluster.raft(member).leader().filter(|&leader| leader != member) {
        cluster.step(member, Input::Disconnected(leader), events);
    }
}

/// Adds a learner to a cluster led by `leader`, and lets it catch up.
pub(crate) fn with_learner(cluster: &mut Cluster, leader: MemberId) {
    let mut events = Vec::new();
    apply_step(
        cluster,
        &Step::Change(leader, Change::Add(contact(next_member_id(cluster, leader)))),
        &mut events,
    );
    for _ in 0..4 {
        cluster.settle(&mut events);
        cluster.step(leader, Input::Tick, &mut events);
    }
    cluster.settle(&mut events);
    let learner = cluster.raft(leader).membership().learners.first().copied();
    let learned = learner.and_then(|learner| cluster.raft(leader).matched(learner));
    assert_eq!(learned, Some(cluster.raft(leader).last().index).filter(|last| *last > LogIndex::default()));
}
