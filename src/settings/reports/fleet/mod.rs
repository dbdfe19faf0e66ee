//! [`Fleet`]: what the store knows about all replicas that use the settings in one directory.
//!
//! A *replica* is a process that follows settings: a single store, a member or a mirror. Replicas tell each other how far
//! they are through ordinary keys, which HTTP clients cannot reach and which earlier versions skip:
//!
//! ```text
//!   /_spinney/settings/DIR/MEMBER                  `record`: a member's active values and its problem
//!   /_spinney/settings/DIR/mirrors-MEMBER          `summary` of a member's mirrors, with a TTL
//!   /_spinney/settings/DIR/mirrors-MEMBER-counts   `counts` of those mirrors by their state, with a TTL
//!   /_spinney/applied/DIR                          `mark`: the newest edit that was applied; it outlasts the replicas
//!   /_spinney/copies/DIR/INDEX                     `copies` of the states that mirrors keep during a bad edit
//! ```
//! Two decisions are made from these keys: with which state a replica may start (`start::plan`), and how the replicas have
//! received an edit (`judge`). docs/design/settings.md gives the reasons.

pub(crate) mod copies;
pub(crate) mod counts;
pub(crate) mod mark;
pub(crate) mod timeline;

use serde::{Deserialize, Serialize};

use super::members;
use super::record::{self, StoredRecord};
use super::summary::Summary;
use crate::base::model::ids::{Index, MemberId};
use crate::base::model::key::Key;
use crate::base::model::settings_fallback::{SavedState, Standing};
use crate::store::{Store, View};
use counts::Counts;

/// The reports of all replicas about one directory, at one moment.
#[derive(Debug, Default)]
pub(crate) struct Fleet {
    pub(crate) mark: Option<Index>,
    /// Whether the store has reached its limit of marks, so that mirrors may have run without leaving one.
    pub(crate) are_marks_full: bool,
    pub(crate) groups: Vec<(Presence, ReplicaGroup)>,
    /// The earlier states in copies and records. Copies come first, because a record leaves some values out.
    pub(crate) saved: Vec<SavedState>,
    /// Whether it is unknown for some mirrors what they have applied and whether they have a guard. That is the case if
    /// their member runs 0.3, or if they form too many groups.
    pub(crate) is_inexact: bool,
}

/// One member, or all mirrors of a member that are in the same situation.
// The order of the fields is part of the format of `Counts`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaGroup {
    pub(crate) count: u64,
    pub(crate) standing: Standing,
    pub(crate) has_guard: bool,
}

/// Whether the replicas that have made a report are still there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    /// They run, and will report on each edit.
    Running,
    /// They may run, but no report can be expected from them, for example because their member is not reachable.
    Unknown,
    /// They have dropped the settings, or their member has left the cluster.
    Stopped,
    /// The report is from the previous process of the replica that is starting now.
    Predecessor,
}

impl Fleet {
    /// Reads the reports about `dir`. A member that is starting its settings passes the key of its `own_record`.
    pub(crate) fn read(store: &Store, dir: &Key, own_record: Option<&str>) -> Self {
        let of_member = |member| match members::name_of(store, member) {
            Some((_, true)) => Presence::Running,
            Some((_, false)) => Presence::Unknown,
            None => Presence::Stopped,
        };
        let of_record = |stored: &StoredRecord| {
            if own_record == Some(stored.node.key().as_str()) {
                Presence::Predecessor
            } else if stored.is_followed(store) {
                of_member(stored.member)
            } else {
                Presence::Stopped
            }
        };
        Self::from_view(&store.view(), dir, of_record, of_member)
    }

    /// Reads the reports about `dir` in `view`. The functions tell the presence of the replica that has written a record,
    /// and of the member that has written a summary.
    pub(crate) fn from_view(
        view: &View,
        dir: &Key,
        of_record: impl Fn(&StoredRecord) -> Presence,
        of_member: impl Fn(MemberId) -> Presence,
    ) -> Self {
        let mut fleet =
            Self { mark: mark::read(view, dir), are_marks_full: mark::are_full(view), ..Self::default() };
        for copy in copies::list(view, dir) {
            fleet.saved.push(SavedState { index: copy.until, record: None });
        }

        for node in view.list(record::directory_of(dir)).unwrap_or_default() {
            if let Some(stored) = StoredRecord::decode(&node) {
                fleet.add_member(of_record(&stored), stored);
            } else if let Some((member, summary)) = Summary::decode(&node) {
                fleet.add_mirrors(of_member(member), summary, Counts::read(view, &node));
            } else if let Some((member, counts)) = Counts::without_summary(view, &node) {
                fleet.groups.extend(counts.groups.into_iter().map(|group| (of_member(member), group)));
            }
        }

        // A member of 0.3 passes on any index that a mirror reports, also one that does not exist yet.
        fleet.groups.retain(|(_, group)| group.standing.active <= view.index());
        fleet
    }

    fn add_member(&mut self, presence: Presence, StoredRecord { node, record, .. }: StoredRecord) {
        if record.has_values() {
            self.saved.push(SavedState { index: record.index, record: Some(node.name().to_owned()) });
        }
        let standing = Standing { active: record.index, problem: record.problem };
        self.groups.push((presence, ReplicaGroup { count: 1, standing, has_guard: record.has_guard }));
    }

    fn add_mirrors(&mut self, presence: Presence, summary: Summary, counts: Option<Counts>) {
        self.is_inexact |= counts.as_ref().is_none_or(|counts| counts.others > 0);
        let Counts { groups, others } = counts.unwrap_or_else(|| Counts::estimate(&summary));
        self.groups.extend(groups.into_iter().map(|group| (presence, group)));

        if others > 0 {
            // All that is known about these mirrors is that none is behind the summary's index.
            let standing = Standing { active: summary.index, problem: None };
            let presence = if presence == Presence::Running { Presence::Unknown } else { presence };
            self.groups.push((presence, ReplicaGroup { count: others, standing, has_guard: false }));
        }
    }

    /// Iterates over the indexes that replicas have applied, including replicas that have stopped since.
    pub(crate) fn applied_indexes(&self) -> impl Iterator<Item = Index> {
        self.groups.iter().map(|(_, group)| group.standing.active).chain(self.mark)
    }

    /// Iterates over the groups whose presence is one of `wanted`.
    pub(crate) fn groups_that_are(&self, wanted: &[Presence]) -> impl Iterator<Item = &ReplicaGroup> {
        self.groups.iter().filter(|(presence, _)| wanted.contains(presence)).map(|(_, group)| group)
    }

    /// Whether a running replica has not reported on the change `index` yet.
    pub(crate) fn awaits_report_on(&self, index: Index) -> bool {
        self.groups_that_are(&[Presence::Running]).any(|group| !group.standing.has_read(index))
    }

    /// Deletes the copies that no start needs any more, without waiting. If that fails, the next report tries again.
    pub(crate) fn delete_unused_copies(&self, store: &Store, dir: &Key) {
        let floor = self.applied_indexes().max().unwrap_or_default();
        for copy in copies::list(&store.view(), dir) {
            // The record of a dead member stays for ever, and must not keep old secrets on disk for as long.
            let mut groups = self.groups_that_are(&[Presence::Running]);
            let is_kept = groups.any(|group| copy.contains(group.standing.active));
            if floor > copy.until && !is_kept {
                copies::discard(store, dir, copy.until);
            }
        }
    }
}

/// Deletes the copies of `dir` that no start needs any more. Call this after a report was written.
pub(crate) fn clean_up_copies(store: &Store, dir: &Key) {
    if !copies::list(&store.view(), dir).is_empty() {
        Fleet::read(store, dir, None).delete_unused_copies(store, dir);
    }
}
