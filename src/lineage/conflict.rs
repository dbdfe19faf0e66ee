//! Detects whether the data of two members conflicts, by comparing first their lineages and then their logs.
//! A conflict between two serving clusters is reported as a [`SplitBrain`].

use std::fmt;

use serde::{Deserialize, Serialize};

use super::phase::Phase;
use super::probe::Probe;
use super::profile::Profile;
use crate::base::collections::SmallMap;
use crate::base::model::entry::EntryId;
use crate::base::model::ids::{ClusterId, Index, LogIndex, Term};
use crate::base::model::lineage::{Lineage, Relation};
use crate::base::model::term_history::{EntryMark, TermHistory};
use crate::consensus::raft::Role;
use crate::state::replica::Replica;

/// A summary of a member's data, with enough detail to detect a conflict with the data of another member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataSummary {
    /// The cluster that the member's directory belongs to.
    pub cluster: ClusterId,
    /// The creation, restores and recoveries that led to this data. Unknown if the member is empty.
    pub lineage: Lineage,
    /// Index of the last change of the tree, which is the index that users see.
    pub index: Index,
    /// The member's current term.
    pub term: Term,
    /// Whether the member is the leader of its current term.
    pub is_leader: bool,
    /// The last entry that the member has applied. It is committed.
    pub applied: EntryId,
    /// The first entry of each recent term in the log, including entries that are not committed yet.
    pub terms: TermHistory,
    /// The ids and timestamps of the last applied entry and of the last entry in the log. Each is `None` if
    /// the member does not know its timestamp.
    pub newest_entries: [Option<EntryMark>; 2],
}

/// Why this member must not exchange log entries with another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// The other member's data comes from a later restore or recovery, and replaces this member's data.
    Superseded,
    /// This member's data comes from a later restore or recovery, and replaces the other member's data.
    Supersedes,
    /// The other member belongs to a foreign cluster: the two stores were created independently.
    Foreign,
    /// The two members started from the same log, but have continued it with different entries.
    Diverged,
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

    /// Whether this data was restored or recovered, and has not served since.
    #[must_use]
    pub fn is_unused_restore(&self) -> bool {
        // Each start begins a term, and a restore leaves none.
        self.lineage.has_ancestors() && self.terms.is_empty()
    }

    /// Returns how this data conflicts with `other`, or `None` if the summaries prove no conflict. The two
    /// summaries need not have been taken at the same time.
    #[must_use]
    pub fn conflict_with(&self, other: &Self) -> Option<Conflict> {
        match self.lineage.relation_to(&other.lineage) {
            Relation::Ancestor | Relation::EarlierSibling => Some(Conflict::Superseded),
            Relation::Descendant | Relation::LaterSibling => Some(Conflict::Supersedes),
            Relation::Foreign => Some(Conflict::Foreign),
            Relation::Unknown if self.cluster != other.cluster => Some(Conflict::Foreign),
            Relation::Same | Relation::Unknown => {
                let has_diverged = self.has_term_with_two_leaders(other)
                    || self.lacks_committed_entry_of(other)
                    || other.lacks_committed_entry_of(self);
                if has_diverged { Some(Conflict::Diverged) } else { None }
            }
        }
    }

    /// Whether some term begins with different entries in the two logs. The logs have then diverged even if
    /// the entries are not committed, because Raft assumes that entries with the same term and index are
    /// equal, and would never repair them.
    fn has_term_with_two_leaders(&self, other: &Self) -> bool {
        let own: SmallMap<_, _> = self.terms.iter().map(|first| (first.id.term, first)).collect();
        other.terms.iter().any(|theirs| own.get(&theirs.id.term).is_some_and(|own| *own != theirs))
    }

    /// Whether this log should contain the last entry that `other` has applied, but contains a different
    /// entry at that index.
    fn lacks_committed_entry_of(&self, other: &Self) -> bool {
        let entry = other.applied;

        // A current leader must store every committed entry. Any other member may simply be behind, which
        // proves nothing.
        let is_current_leader = self.is_leader && self.term >= other.term;
        if entry.index > self.applied.index && !is_current_leader {
            return false;
        }

        match self.term_at(entry.index) {
            Some(term) => term != entry.term,
            // The local term at that index is no longer known. But terms never decrease along a log, so an
            // entry before the last applied one cannot be from a newer term.
            None => entry.index < self.applied.index && entry.term > self.applied.term,
        }
    }

    /// Returns the term of the entry at `index`, or `None` if the summary does not reach back that far. For
    /// an index beyond the end of a leader's log, returns the leader's term.
    fn term_at(&self, index: LogIndex) -> Option<Term> {
        if index == self.applied.index {
            return Some(self.applied.term);
        }
        self.terms.term_start_at(index).map(|first| first.id.term)
    }

    /// Describes the data for messages to the operator.
    #[must_use]
    pub fn describe(&self) -> String {
        if self.lineage.is_known() {
            format!("{} up to index {}", self.lineage.describe(), self.index)
        } else {
            format!("cluster {}", self.cluster)
        }
    }
}

/// Whether the full log of `replica` proves that it has diverged from the log that `other` summarizes.
///
/// This finds cases that a comparison of two summaries misses. If a leader's virtual machine is rolled back
/// to a memory snapshot, the leader continues in the same term, so only the timestamps of single entries
/// differ. The log may also reach further back than the [`TermHistory`] in a summary.
#[must_use]
pub fn log_proves_divergence(replica: &Replica, other: &DataSummary) -> bool {
    let raft = replica.raft();
    if other.cluster != replica.identity().cluster {
        return false;
    }

    let have_both_applied = other.applied.index <= replica.applied().index;
    if have_both_applied && raft.term_at(other.applied.index).is_some_and(|term| term != other.applied.term) {
        return true;
    }

    other.newest_entries.iter().flatten().any(|theirs| {
        // A leader wrote every entry of its own term. If the peer stores one beyond the end of the leader's
        // log, the leader has lost it.
        let is_of_own_term = raft.role() == Role::Leader && theirs.id.term == raft.hard_state().term;
        let was_forgotten = is_of_own_term && theirs.id.index > raft.last().index;
        was_forgotten || replica.mark_of(theirs.id).is_some_and(|own| own != *theirs)
    })
}

/// A split brain: this member's cluster and a second cluster with conflicting data both have a leader, and
/// clients could mistake one for the other. Only an operator can know which cluster is right, so both keep
/// serving, and report the `Display` text as a problem.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SplitBrain {
    /// The id of the other cluster.
    pub id: ClusterId,
    /// Describes the data of both sides.
    finding: String,
}

impl SplitBrain {
    /// Returns the split brain that `probe` reveals to the member `own`, if any.
    #[must_use]
    pub fn find(own: &Profile, probe: &Probe) -> Option<Self> {
        let peer = probe.profile()?;
        if own.phase != Phase::Serving || peer.phase != Phase::Serving {
            return None;
        }

        // An unrelated cluster may simply have reused an address.
        let is_related = peer.conflict_for(&own.data)? != Conflict::Foreign;
        if !is_related && peer.data.cluster != own.data.cluster && !is_meant_as_one_cluster(own, peer) {
            return None;
        }

        let mut sender = probe.describe_sender();
        if probe.target().is_none() {
            // A server that runs with a copy of another server's flags also advertises that server's address.
            sender = format!("a server that claims to be {sender}");
        }
        let finding =
            format!("this member has {}, and {sender} has {}", own.data.describe(), peer.data.describe());
        Some(Self { id: peer.data.cluster, finding })
    }
}

impl fmt::Display for SplitBrain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "two clusters serve, and do not see each other's writes: {}; stop the wrong one, and keep its directories, \
             which may hold the only copy of some writes; until then, either may stop for the other if it loses its \
             leader; if you need both, give them separate addresses and secrets",
            self.finding
        )
    }
}

/// Whether the options of either member describe the cluster of the other, so that clients would treat the
/// two as one store.
#[must_use]
pub fn is_meant_as_one_cluster(one: &Profile, other: &Profile) -> bool {
    let describes = |member: &Profile, peer: &Profile| {
        let Some((cluster, _)) = member.configured else { return false };
        peer.data.cluster == cluster
            || peer.data.lineage.includes_cluster(cluster)
            || peer.configured.is_some_and(|(theirs, _)| theirs == cluster)
    };
    describes(one, other) || describes(other, one)
}
