//! Computes the [`Verdict`] on an edit from the reports of the replicas. Nothing here writes or waits.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::fleet::mark::MARKS;
use super::fleet::timeline::{DirectoryEdit, Timeline};
use super::fleet::{Fleet, Presence};
use super::keys::and_above;
use super::mirror_reporter;
use super::record::RECORDS;
use super::verdict::{Objection, Verdict};
use crate::base::model::edit::Edit;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::error::Error;
use crate::settings::Overview;
use crate::settings::convert::names;
use crate::state::watch::Watch;
use crate::store::{Store, View};

/// The replicas that a verdict counts: all that have not stopped.
const COUNTED: &[Presence] = &[Presence::Running, Presence::Unknown];

/// Returns the verdicts on a client's edit: one for each directory of settings that it has changed, at, above or below `key`.
///
/// The edit consists of the changes after `previous` and up to `index`. Without `previous`, it is the transaction to which
/// the change `index` belongs.
///
/// The store must have reached `index`. The caller has to check that the user may read the directories.
pub(crate) fn verdicts(store: &Store, key: &Key, previous: Option<Index>, index: Index) -> Vec<Verdict> {
    let pending = mirror_reporter::pending_directories(store);
    let mut verdicts = verdicts_with(store, key, previous, index, |dir| Fleet::read(store, dir, None));
    for verdict in &mut verdicts {
        verdict.is_final &= !pending.contains(&verdict.directory);
    }
    verdicts
}

/// Does the same as [`verdicts`], with the reports that `read_fleet` returns for a directory.
pub(crate) fn verdicts_with(
    store: &Store,
    key: &Key,
    previous: Option<Index>,
    index: Index,
    read_fleet: impl Fn(&Key) -> Fleet,
) -> Vec<Verdict> {
    let directories = directories_near(store, key);
    if directories.is_empty() {
        return Vec::new();
    }
    let written = Written::read(store, previous, index);

    let mut verdicts = Vec::new();
    let mut a_guard_may_accept = false;
    for dir in directories.into_iter().filter(|dir| written.may_touch(dir)) {
        // The timeline is read second, so that it contains each edit that a report refers to.
        let fleet = read_fleet(&dir);
        let mut timeline = Timeline::read(store, &dir, written.previous, store.index());
        if timeline.known_since >= written.index && key.is_within(&dir) {
            // The store keeps no history, or has dropped the edit already. The reports still tell who has applied it.
            let edit =
                DirectoryEdit { previous: written.previous, index: written.index, changes: Vec::new() };
            timeline.edits.insert(0, edit);
        }

        let Some(mut verdict) = judge(&dir, &written, &fleet, &timeline) else { continue };
        verdict.last_good = verdict.last_good.and_then(|active| restorable_index(store, &dir, active));
        add_warnings(&mut verdict, written.edits_in(&timeline), &Overview::read(store, &dir), &store.view());
        let mut guards = fleet.groups_that_are(COUNTED).filter(|group| group.has_guard);
        a_guard_may_accept |= fleet.is_inexact || guards.any(|group| group.standing.active >= verdict.index);
        verdicts.push(verdict);
    }

    // If the edit is in several nested directories, one revert is enough, and the innermost needs the fewest rights.
    let innermost = verdicts.iter().rposition(|verdict| verdict.take_back);
    for (position, verdict) in verdicts.iter_mut().enumerate() {
        // If guards disagree, a deploy is probably under way, and the edit is meant for the new version.
        verdict.take_back = innermost == Some(position) && !a_guard_may_accept;
    }
    verdicts
}

/// Returns an index to which a revert can restore the state that `dir` had at `active`, if the edits still reach that state.
/// `active` itself may be too old for a revert, because a replica reports the index at which it has read the state.
fn restorable_index(store: &Store, dir: &Key, active: Index) -> Option<Index> {
    let timeline = Timeline::read(store, dir, active, store.index());
    if active < timeline.last_earlier_write {
        return None;
    }
    timeline.next_edit(active).map(|edit| edit.previous)
}

/// The changes that a client has made, and asks about.
struct Written {
    /// The changes are those after this index.
    previous: Index,
    /// Index of the last change.
    index: Index,
    /// The whole transaction, if the edit log shows that there was exactly one.
    transaction: Option<Edit>,
}

impl Written {
    fn read(store: &Store, previous: Option<Index>, index: Index) -> Self {
        let after = previous.unwrap_or(Index::new(index.get().saturating_sub(1)));
        let log = store.engine().state().edits();
        let newer = log.edits(Index::new(u64::MAX), |_| true).take_while(|edit| edit.index > after);
        let mut overlapping = newer.filter(|edit| edit.previous < index);
        match (overlapping.next(), overlapping.next()) {
            (Some(edit), None) if log.oldest() <= after => Self {
                previous: after.min(edit.previous),
                index: index.max(edit.index),
                transaction: Some(edit),
            },
            _ => Self { previous: after, index, transaction: None },
        }
    }

    /// Returns `false` if `dir` is certainly unchanged. This saves reading the timelines of all directories below a key.
    fn may_touch(&self, dir: &Key) -> bool {
        let Some(edit) = &self.transaction else { return true };
        // The edit log leaves out the changes of keys with a TTL.
        let is_complete = edit.changes.len() as u64 == self.index.get() - self.previous.get();
        !is_complete || edit.changes.iter().any(|change| change.key().is_nested_with(dir))
    }

    /// Returns the edits of `timeline` that these changes belong to.
    fn edits_in<'a>(&self, timeline: &'a Timeline) -> &'a [DirectoryEdit] {
        let start = timeline.edits.partition_point(|edit| edit.index <= self.previous);
        let end = timeline.edits.partition_point(|edit| edit.previous < self.index);
        timeline.edits.get(start..end).unwrap_or_default()
    }

    /// Whether a revert of `dir` would undo all of these changes, and they were made at one moment.
    fn is_one_transaction_within(&self, dir: &Key) -> bool {
        self.transaction
            .as_ref()
            .is_some_and(|edit| edit.changes.iter().all(|change| change.key().is_within(dir)))
    }
}

/// Counts the replicas of `dir` by their answers. Returns `None` if nothing was written in `dir`. This function is pure.
fn judge(dir: &Key, written: &Written, fleet: &Fleet, timeline: &Timeline) -> Option<Verdict> {
    let edits = written.edits_in(timeline);
    let index = edits.last()?.index;
    let previous = written.previous.min(edits[0].previous);
    let mut verdict = Verdict {
        directory: dir.clone(),
        index,
        previous,
        applied: 0,
        refusing: 0,
        silent: 0,
        is_final: !fleet.awaits_report_on(index),
        refusals: Vec::new(),
        is_superseded: timeline.last_change() > index,
        last_good: None,
        take_back: false,
        unknown: BTreeMap::new(),
        from_file: Vec::new(),
        overridden: BTreeMap::new(),
    };

    let mut reasons = BTreeMap::new();
    let mut a_guard_refuses = false;
    for group in fleet.groups_that_are(COUNTED) {
        let standing = &group.standing;
        if standing.active >= index {
            verdict.applied += group.count;
        } else if let Some(problem) = standing.refusal().filter(|problem| problem.index >= index) {
            verdict.refusing += group.count;

            // The edit is to blame if all was well before it, or if it has written the bad key itself.
            let was_up_to_date = timeline.state_number(standing.active) >= timeline.state_number(previous);
            let wrote_bad_key = problem.key != *dir && edits.iter().any(|edit| edit.touches(&problem.key));
            let is_older = !was_up_to_date && !wrote_bad_key;
            *reasons.entry((&problem.key, &problem.reason, is_older)).or_default() += group.count;
            a_guard_refuses |= group.has_guard && was_up_to_date;
        } else {
            verdict.silent += group.count;
        }
    }

    for ((key, reason, is_older), replicas) in reasons {
        verdict.refusals.push(Objection { key: key.clone(), reason: reason.clone(), replicas, is_older });
    }
    verdict.refusals.sort_by_key(|objection| Reverse(objection.replicas));

    // Replicas may also have skipped a good edit that was followed at once by this one. That cannot be told apart here, so
    // clients offer this index beside the usual undo, and never revert to it by themselves.
    let newest_active = fleet.applied_indexes().max().unwrap_or_default();
    if verdict.refusing > 0 && timeline.state_number(newest_active) < timeline.state_number(previous) {
        verdict.last_good = Some(newest_active);
    }

    let can_be_undone = edits.len() == 1 && written.is_one_transaction_within(dir) && !verdict.is_superseded;
    verdict.take_back = a_guard_refuses && can_be_undone;
    Some(verdict)
}

/// Adds the signs that `edits` have not done what their author meant, although the replicas may have applied them.
fn add_warnings(verdict: &mut Verdict, edits: &[DirectoryEdit], overview: &Overview, view: &View) {
    for (key, nearest) in &overview.unknown {
        if view.get(key).is_ok() && edits.iter().any(|edit| edit.touches(key)) {
            verdict.unknown.insert(key.clone(), nearest.clone());
        }
    }

    for (key, origins) in &overview.keys {
        if let Some(replicas) = origins.get("environment")
            && view.get(key).is_ok()
            && edits.iter().any(|edit| edit.touches(key))
        {
            verdict.overridden.insert(key.clone(), replicas.iter().map(|some| some.mirrors.max(1)).sum());
        }
    }

    let changes = edits.iter().flat_map(|edit| &edit.changes);
    let deleted: BTreeSet<_> =
        changes.filter(|change| change.action.is_removal()).map(|change| change.key()).collect();
    let is_deleted_item = |key: &Key| {
        key.name().parse::<usize>().is_ok()
            && key.is_below(&verdict.directory)
            && view.get(key).is_err()
            && and_above(key).any(|key| deleted.contains(&key))
    };
    let from_file = overview.keys.iter().filter(|(_, origins)| origins.contains_key("file"));
    let items: BTreeSet<_> = from_file.filter_map(|(key, _)| and_above(key).find(is_deleted_item)).collect();
    verdict.from_file = items.into_iter().collect();
}

/// Returns the directories of settings at, above and below `key`, sorted, including those whose replicas have stopped.
pub(crate) fn directories_near(store: &Store, key: &Key) -> Vec<Key> {
    let mut directories = mirror_reporter::pending_directories(store);
    for parent in [RECORDS, MARKS] {
        let Ok(parent) = store.get(parent) else { continue };
        directories.extend(parent.children().filter_map(|node| Key::parse(&names::decode(node.name())).ok()));
    }
    directories.into_iter().filter(|dir| dir.is_nested_with(key)).collect()
}

/// Returns a watch that gets an event whenever a report about any settings is written.
pub(crate) fn watch_reports(store: &Store) -> Result<Watch, Error> {
    store.watch(RECORDS).recursive().start()
}

/// Numbers of the running replicas in the whole cluster. A replica counts once for each directory that it follows.
#[derive(Default)]
pub(crate) struct ReplicaCounts {
    pub(crate) following: u64,
    /// Replicas that refuse the content of the store, or an edit of their file.
    pub(crate) refusing: u64,
}

pub(crate) fn replica_counts(store: &Store) -> ReplicaCounts {
    let mut counts = ReplicaCounts::default();
    for directory in directories_near(store, &Key::root()) {
        for group in Fleet::read(store, &directory, None).groups_that_are(&[Presence::Running]) {
            counts.following += group.count;
            if group.standing.problem.is_some() {
                counts.refusing += group.count;
            }
        }
    }
    counts
}
