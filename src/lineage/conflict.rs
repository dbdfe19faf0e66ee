//! Compares the data of two members: first their lineages, and within one lineage their logs.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::model::entry::EntryId;
use crate::base::model::ids::{ClusterId, Index, LogIndex, Term};
use crate::base::model::lineage::{Lineage, Relation};
use crate::base::model::term_history::{EntryMark, TermHistory};
use crate::consensus::raft::Role;
use crate::state::replica::Replica;

/// Describes a member's data well enough to compare it with that of another member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataSummary {
    /// The cluster that the member's directory belongs to.
    pub cluster: ClusterId,
    /// Unknown if the member is empty, or runs a version before 0.4.
    pub lineage: Lineage,
    /// Index of the last change of the tree, which is the index that users see.
    pub index: Index,
    /// The member's current term.
    pub term: Term,
    /// Whether the member is the leader of that term.
    pub is_leader: bool,
    /// The last entry that the member has applied. It is committed.
    pub applied: EntryId,
    /// The recent terms of the log, including those that are not committed yet.
    pub terms: TermHistory,
    /// The last applied entry and the last entry of the log, as far as the member knows their times.
    pub newest_entries: [Option<EntryMark>; 2],
}

/// Why two members must not exchange entries, from the point of view of the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// The other member's data was restored or recovered later, and replaces this one's.
    Superseded,
    /// This member's data replaces the other one's.
    Supersedes,
    /// The two have no history in common.
    Strangers,
    /// They share a history, but have continued it with different entries.
    Forked,
}

impl DataSummary {
    /// Describes the current data of `replica`.
    #[must_use]
    pub fn of(replica: &Replica) -> Self {
        let raft = replica.raft();
        let tree = replica.state().tree();
        Self {
            cluster: replica.identity().cluster,
            lineage: tree.lineage(),
            index: tree.index(),
            term: raft.hard_state().term,
            is_leader: raft.role() == Role::Leader,
            applied: replica.applied(),
            terms: replica.term_history(),
            newest_entries: [replica.applied(), raft.last()].map(|entry| replica.mark_of(entry)),
        }
    }

    /// Returns the conflict between the two, if the summaries prove one. They may have been taken at different times.
    #[must_use]
    pub fn conflict_with(&self, other: &Self) -> Option<Conflict> {
        match self.lineage.relation_to(&other.lineage) {
            Relation::Ancestor | Relation::EarlierSibling => Some(Conflict::Superseded),
            Relation::Descendant | Relation::LaterSibling => Some(Conflict::Supersedes),
            Relation::Stranger => Some(Conflict::Strangers),
            Relation::Unknown if self.cluster != other.cluster => Some(Conflict::Strangers),
            Relation::Same | Relation::Unknown => {
                let is_forked = self.has_term_with_two_leaders(other)
                    || self.lacks_committed_entry_of(other)
                    || other.lacks_committed_entry_of(self);
                is_forked.then_some(Conflict::Forked)
            }
        }
    }

    /// Whether a term begins with different entries in the two logs. That counts even if the entries are not committed,
    /// because Raft would take them for the same ones, and never replace them.
    fn has_term_with_two_leaders(&self, other: &Self) -> bool {
        let own: BTreeMap<_, _> = self.terms.iter().map(|first| (first.id.term, first)).collect();
        other.terms.iter().any(|theirs| own.get(&theirs.id.term).is_some_and(|own| *own != theirs))
    }

    /// Whether this log would have to contain the entry that `other` applied last, but has another one in its place.
    fn lacks_committed_entry_of(&self, other: &Self) -> bool {
        let entry = other.applied;
        // A leader has every entry that was committed up to its term. Any other member may simply be behind.
        let is_current_leader = self.is_leader && self.term >= other.term;
        if entry.index > self.applied.index && !is_current_leader {
            return false;
        }
        match self.term_at(entry.index) {
            Some(term) => term != entry.term,
            // The term is forgotten, but it cannot be later than that of a later entry.
            None => entry.index < self.applied.index && entry.term > self.applied.term,
        }
    }

    /// Returns the term of the entry at `index`. Beyond the end of a leader's log, that is the leader's term.
    fn term_at(&self, index: LogIndex) -> Option<Term> {
        if index == self.applied.index {
            return Some(self.applied.term);
        }
        self.terms.term_start_at(index).map(|first| first.id.term)
    }

    /// Returns the first entry of the first term that this log has and a forked one lacks. `None` if this log is still
    /// in the last term that they share.
    pub(super) fn branch_from(&self, other: &Self) -> Option<EntryMark> {
        self.terms
            .iter()
            .find(|own| other.terms.term_start_at(own.id.index).is_some_and(|theirs| theirs != *own))
    }

    /// Describes the data for people.
    #[must_use]
    pub fn describe(&self) -> String {
        if self.lineage.is_known() {
            format!("{} up to index {}", self.lineage.describe(), self.index)
        } else {
            format!("cluster {}", self.cluster)
        }
    }
}

/// Whether the log of `replica` proves a fork from `other` that the two summaries may not show.
///
/// A leader whose machine goes back to a snapshot of its memory continues in the same term, so only the times of
/// single entries differ. The log may also reach further back than the [`TermHistory`].
#[must_use]
pub fn disputes_log(replica: &Replica, other: &DataSummary) -> bool {
    let raft = replica.raft();
    if other.cluster != replica.identity().cluster {
        return false;
    }
    let have_both_applied = other.applied.index <= replica.applied().index;
    if have_both_applied && raft.term_at(other.applied.index).is_some_and(|term| term != other.applied.term) {
        return true;
    }
    other.newest_entries.iter().flatten().any(|theirs| {
        let is_of_own_term = raft.role() == Role::Leader && theirs.id.term == raft.hard_state().term;
        let was_forgotten = is_of_own_term && theirs.id.index > raft.last().index;
        was_forgotten || replica.mark_of(theirs.id).is_some_and(|own| own != *theirs)
    })
}
