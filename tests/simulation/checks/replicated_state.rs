//! Compares the replicated state besides the nodes of the tree.
//!
//! A start and a snapshot rebuild each part separately. If one part is wrong, no call may show that for a
//! long time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use spinney::cluster::LogIndex;
use spinney::internals::dedup::AppliedProposals;
use spinney::internals::entry::{Entry, Membership, Payload};
use spinney::internals::lineage::{EntryMark, Lineage};
use spinney::internals::replica::{Replica, Revisions};
use spinney::internals::tree::{Effect, Tree, v3};
use spinney::internals::{has_facts, is_kept_alive};
use spinney::{Change, Index, Node};

/// The state that a member must have after each committed entry.
#[derive(Default)]
pub(super) struct ExpectedState {
    summaries: BTreeMap<LogIndex, Summary>,
    memberships: BTreeMap<LogIndex, Membership>,
    /// The table after the newest entry.
    proposals: AppliedProposals,
    term_starts: Vec<EntryMark>,
    /// The histories of the two APIs, without the limit that members have.
    changes: Vec<Arc<Change>>,
    revisions: Arc<Revisions>,
    /// The first lineage that a member has shown. It can depend on the cluster id, which no entry contains.
    lineage: Option<Lineage>,
}

/// Where a member's histories may begin.
#[derive(Clone, Copy)]
pub(super) struct HistoryBounds<'a> {
    /// The option `history`.
    pub(super) len: usize,
    /// A shorter history must begin exactly at one of these snapshots, which did not fit on a disk with the histories.
    pub(super) dropped: &'a BTreeSet<(Index, v3::Revision)>,
}

/// The parts that are small enough to keep for each entry.
#[derive(Debug, PartialEq)]
struct Summary {
    files: usize,
    bytes: usize,
    timers: usize,
    keys_by_lease: Vec<Vec<Vec<u8>>>,
    grace: Option<Vec<u8>>,
    proposals: AppliedProposals,
}

impl ExpectedState {
    /// Begins with the applied state of a member. `tree` is a copy of its tree.
    pub(super) fn starting_at(replica: &Replica, tree: &Tree) -> Self {
        let applied = replica.applied().index;
        Self {
            summaries: [(applied, Summary::new(tree, replica.applied_proposals()))].into(),
            memberships: [(applied, replica.applied_membership().clone())].into(),
            proposals: replica.applied_proposals().clone(),
            term_starts: replica.term_history().iter().collect(),
            changes: replica.recent_changes(),
            ..Self::default()
        }
    }

    /// Records the next committed entry, which has had these `effects` on `tree`.
    pub(super) fn push(&mut self, entry: &Entry, tree: &Tree, effects: &[Effect]) {
        match &entry.payload {
            Payload::Noop => {}
            Payload::Membership(membership) => {
                self.proposals.set_membership(membership);
                self.memberships.insert(entry.id.index, Membership::clone(membership));
            }
            Payload::Command(_) => {
                self.proposals.admit(entry.proposal_id);
            }
        }
        if self.term_starts.last().is_none_or(|start| start.id.term < entry.id.term) {
            self.term_starts.push(EntryMark::of(entry));
        }

        let changes = effects.iter().map(|effect| &effect.change);
        self.changes.extend(changes.filter(|change| is_in_history(change)).cloned());
        self.revisions.record(effects, tree.revision());
        self.summaries.insert(entry.id.index, Summary::new(tree, &self.proposals));
    }

    pub(super) fn revisions(&self) -> &Arc<Revisions> {
        &self.revisions
    }

    pub(super) fn compare(&mut self, replica: &Replica, history: HistoryBounds<'_>) {
        let applied = replica.applied().index;
        let tree = replica.state().tree();
        let summary = Summary::new(&tree, replica.applied_proposals());
        check_eq!(
            members_have_equal_state,
            summary,
            self.summaries[&applied],
            "wrong state after entry {applied}"
        );

        if let Some((_, membership)) = self.memberships.range(..=applied).next_back() {
            check_eq!(
                members_have_equal_state,
                replica.applied_membership(),
                membership,
                "wrong members after entry {applied}"
            );
            if replica.raft().membership_index() <= applied {
                check_eq!(
                    members_have_equal_state,
                    replica.raft().membership(),
                    membership,
                    "Raft has wrong members"
                );
            }
        }
        if tree.index() != Index::default() {
            let lineage = self.lineage.get_or_insert_with(|| tree.lineage());
            check_eq!(
                members_have_equal_state,
                tree.lineage(),
                *lineage,
                "wrong lineage after entry {applied}"
            );
        }

        let is_applied = |start: &EntryMark| start.id.index <= applied;
        let terms: Vec<_> = replica.term_history().iter().filter(is_applied).collect();
        check_eq!(
            members_have_equal_state,
            terms,
            newest(&self.term_starts, usize::MAX, is_applied),
            "wrong terms"
        );

        self.compare_changes(replica, tree.index(), history);
        self.compare_revisions(replica, tree.revision(), history);
    }

    fn compare_changes(&self, replica: &Replica, last: Index, history: HistoryBounds<'_>) {
        let own = replica.recent_changes();
        // The first changes of a new store do not count towards the limit.
        let count = own.len().max(history.len);
        let expected = newest(&self.changes, count, |change| change.index() <= last);
        let begins_after = |snapshot| {
            snapshot <= last && own.iter().eq(expected.iter().filter(|change| change.index() > snapshot))
        };
        let is_right = own == expected || history.dropped.iter().any(|(index, _)| begins_after(*index));
        check!(members_have_equal_state, is_right, "wrong history up to index {last}");
    }

    fn compare_revisions(&self, replica: &Replica, last: v3::Revision, history: HistoryBounds<'_>) {
        let own = replica.state().revisions().to_vec();
        // A member always keeps its newest revision, but on a full disk without the previous values.
        let all = self.revisions.to_vec();
        let expected = newest(&all, history.len.max(1), |revision| revision.number <= last);
        let begins_at = |snapshot| {
            let Some(first) = expected.iter().position(|revision| revision.number == snapshot) else {
                return false;
            };
            own.split_first() == Some((&expected[first].without_previous(), &expected[first + 1..]))
        };
        let is_right = own == expected || history.dropped.iter().any(|(_, revision)| begins_at(*revision));
        check!(members_have_equal_state, is_right, "wrong v3 history up to revision {last}");
    }
}

/// The history has no renewals, except the one from which a key counts as kept alive. Mirrors learn that fact from it.
fn is_in_history(change: &Change) -> bool {
    let is_marked = |node: &Node| has_facts(node) && is_kept_alive(node);
    !change.refresh || is_marked(&change.node) && !change.prev_node.as_ref().is_some_and(is_marked)
}

impl Summary {
    fn new(tree: &Tree, proposals: &AppliedProposals) -> Self {
        Self {
            files: tree.file_count(),
            bytes: tree.bytes(),
            timers: tree.timer_count(),
            keys_by_lease: v3::leases(tree.root()).map(|lease| tree.lease_keys(lease.id)).collect(),
            grace: tree.encoded_grace(),
            proposals: proposals.clone(),
        }
    }
}

/// Returns the last `count` of the applied items, which must come before all others.
fn newest<T>(items: &[T], count: usize, is_applied: impl Fn(&T) -> bool) -> &[T] {
    let end = items.partition_point(is_applied);
    &items[end.saturating_sub(count)..end]
}
