//! Computes the [`Verdict`] on an edit from the reports of the replicas. Nothing here writes or waits.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::fleet::high_water_mark::HIGH_WATER_MARKS_DIR;
use super::fleet::history::{DirectoryEdit, DirectoryHistory};
use super::fleet::{Fleet, Liveness};
use super::keys::key_and_ancestors;
use super::mirror_reporter;
use super::origin::ReportedOrigin;
use super::overview::Overview;
use super::record::RECORDS_DIR;
use super::verdict::{RefusalReason, Verdict};
use crate::base::collections::sort;
use crate::base::model::edit::Edit;
use crate::base::model::event::Change;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::error::Error;
use crate::state::watch::{Filter, Watch};
use crate::store::{Store, View};
use crate::typed::convert::names;

/// The replicas that a verdict counts: all that are not known to have stopped.
const COUNTED_LIVENESS: &[Liveness] = &[Liveness::Running, Liveness::Unknown];

/// Reports whether the replicas have applied or refused a client's edit. Returns one verdict for each
/// settings directory at, above or below `key` that the edit changed.
///
/// The edit consists of the changes after `previous` and up to `index`. Without `previous`, it is the
/// transaction to which the change `index` belongs.
///
/// The store must have reached `index`. The caller has to check that the user may read the directories.
pub(crate) fn verdicts(store: &Store, key: &Key, previous: Option<Index>, index: Index) -> Vec<Verdict> {
    let pending = mirror_reporter::pending_directories(store);
    let mut verdicts = verdicts_with(store, key, previous, index, |dir| Fleet::read(store, dir, None));

    // If mirrors have just begun to use a directory, their status may still be only in this member's memory.
    // The verdict is then not final.
    for verdict in &mut verdicts {
        verdict.is_final &= !pending.contains(&verdict.directory);
    }

    if verdicts.iter().all(|verdict| !verdict.take_back) {
        for verdict in &mut verdicts {
            refuse_ttl(store, verdict);
            if verdict.take_back {
                break;
            }
        }
    }
    verdicts
}

/// Asks the client to take its edit back if the edit has given a guarded key a TTL.
fn refuse_ttl(store: &Store, verdict: &mut Verdict) {
    if let Ok(edit) = store.whole_edit(verdict.index) {
        let changes = edit.changes.iter().map(|change| &**change);
        verdict.expiring = guarded_key_with_new_ttl(store, &verdict.directory, changes).cloned();
        if verdict.expiring.is_some() && edit.previous <= verdict.previous && !verdict.is_superseded {
            verdict.take_back = true;
            verdict.stays_because = None;
        }
    }
}

/// Fails if one of `changes` gives a TTL to settings that a replica guards, as that guard itself would.
#[cfg(feature = "ui")]
pub(crate) fn check_ttls<'a>(
    store: &Store,
    changes: impl Iterator<Item = &'a Change> + Clone,
) -> Result<(), Error> {
    for dir in overlapping_directories(store, &Key::root()) {
        if let Some(key) = guarded_key_with_new_ttl(store, &dir, changes.clone()) {
            let reason = crate::engine::KeyRefusal::OF_TTL.to_owned();
            return Err(Error::Refused { key: key.clone(), reason });
        }
    }
    Ok(())
}

/// If a replica guards the settings in `dir`, returns the first key in `changes` whose new TTL will change them.
fn guarded_key_with_new_ttl<'a>(
    store: &Store,
    dir: &Key,
    mut changes: impl Iterator<Item = &'a Change>,
) -> Option<&'a Key> {
    let settings = Filter { key: dir.clone(), recursive: true, hidden: false };
    let change = changes.find(|change| {
        !change.action.is_removal()
            && change.node.deadline().is_some()
            && change.prev_node.as_ref().is_none_or(|old| old.deadline().is_none())
            && (settings.matches_key(change) || dir.is_below(change.key()))
    })?;
    let fleet = Fleet::read(store, dir, None);
    let is_guarded = fleet.groups_that_are(COUNTED_LIVENESS).any(|group| group.has_guard);
    is_guarded.then_some(change.key())
}

/// Implements [`verdicts`]. The reports come from `read_fleet`, so that tests can decide which replicas count
/// as running.
pub(crate) fn verdicts_with(
    store: &Store,
    key: &Key,
    previous: Option<Index>,
    index: Index,
    read_fleet: impl Fn(&Key) -> Fleet,
) -> Vec<Verdict> {
    let directories = overlapping_directories(store, key);
    if directories.is_empty() {
        return Vec::new();
    }
    let written = ClientEdit::read(store, previous, index);

    let mut verdicts = Vec::new();
    let mut accepted_in = Vec::new();
    for dir in directories.into_iter().filter(|dir| written.may_touch(dir)) {
        // Read the reports first and the directory's history second, so that the history contains every edit
        // that the reports refer to.
        let fleet = read_fleet(&dir);
        let mut history = DirectoryHistory::read(store, &dir, written.previous, store.index());
        if history.known_since >= written.index && key.is_within(&dir) {
            // The client's edit is not in the store's history, which is disabled or has dropped it. Insert a
            // placeholder with its indexes, which are enough to tell which replicas have applied it.
            let edit =
                DirectoryEdit { previous: written.previous, index: written.index, changes: Vec::new() };
            history.edits.insert(0, edit);
        }

        let Some(mut verdict) = judge(&dir, &written, &fleet, &history) else { continue };
        verdict.last_good = verdict.last_good.and_then(|active| restorable_index(store, &dir, active));
        let overview = Overview::read(store, &dir);
        add_warnings(&mut verdict, written.edits_in(&history), &overview, &store.view());
        verdict.lagging = overview.replicas.into_iter().filter(|row| row.index < verdict.index).collect();

        let mut guards = fleet.groups_that_are(COUNTED_LIVENESS).filter(|group| group.has_guard);
        if fleet.is_inexact || guards.any(|group| group.progress.active >= verdict.index) {
            accepted_in.push(dir);
        }
        verdicts.push(verdict);
    }

    // One undo takes back the whole edit, so only the innermost directory asks for it.
    let mut is_taken_back = false;
    for verdict in verdicts.iter_mut().rev().filter(|verdict| verdict.take_back) {
        // When guards disagree about the same keys, a deploy is probably under way, and the edit is meant for the
        // new version of the application.
        if accepted_in.iter().any(|dir| dir.is_nested_with(&verdict.directory)) {
            verdict.stays_because = Some("another replica with a guard may have applied it".to_owned());
        }
        verdict.take_back = verdict.stays_because.is_none() && !is_taken_back;
        is_taken_back |= verdict.take_back;
    }
    verdicts
}

/// Returns the index that a revert should target to restore the content that `dir` had at the index `active`,
/// or `None` if the known edits do not reach back that far.
///
/// The result is the last index with that content. `active` is merely when a replica read the content, and
/// may itself be too old for a revert.
fn restorable_index(store: &Store, dir: &Key, active: Index) -> Option<Index> {
    let history = DirectoryHistory::read(store, dir, active, store.index());
    if active < history.last_earlier_write {
        return None;
    }
    history.next_edit(active).map(|edit| edit.previous)
}

/// The range of changes that a client has written, and on which it requests a verdict.
struct ClientEdit {
    /// The index just before the first change.
    previous: Index,
    /// Index of the last change.
    index: Index,
    /// The transaction that made the changes, if the edit log shows that they all belong to a single
    /// transaction.
    transaction: Option<Edit>,
}

impl ClientEdit {
    /// Looks up a client's changes, those after `previous` and up to `index`, in the edit log. Without
    /// `previous`, only the change `index` is looked up. If the log reaches back that far and shows that they
    /// overlap exactly one transaction, the range is widened to cover all of it.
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

    /// Returns `false` if these changes certainly did not affect `dir`, so that the caller can skip reading
    /// its history.
    fn may_touch(&self, dir: &Key) -> bool {
        let Some(edit) = &self.transaction else { return true };
        // The edit log leaves out changes to keys with a TTL. If it lists fewer changes than the transaction
        // used indexes, one of the missing changes may have affected `dir`.
        let is_complete = edit.changes.len() as u64 == self.index.get() - self.previous.get();
        !is_complete || edit.changes.iter().any(|change| change.key().is_nested_with(dir))
    }

    /// Returns the edits in `history` that overlap the range of indexes that the client has written.
    fn edits_in<'a>(&self, history: &'a DirectoryHistory) -> &'a [DirectoryEdit] {
        let start = history.edits.partition_point(|edit| edit.index <= self.previous);
        let end = history.edits.partition_point(|edit| edit.previous < self.index);
        history.edits.get(start..end).unwrap_or_default()
    }
}

/// Counts how many replicas of `dir` have applied the edit, refused it, or not responded. Returns `None` if
/// the edit changed nothing in `dir`. This function does no I/O.
fn judge(dir: &Key, written: &ClientEdit, fleet: &Fleet, history: &DirectoryHistory) -> Option<Verdict> {
    let edits = written.edits_in(history);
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
        is_superseded: history.last_change() > index,
        last_good: None,
        take_back: false,
        stays_because: None,
        expiring: None,
        lagging: Vec::new(),
        unknown: BTreeMap::new(),
        from_file: Vec::new(),
        overridden: BTreeMap::new(),
    };

    let mut reasons = BTreeMap::new();
    let mut a_guard_refuses = false;
    let mut a_guard_blames_edit = false;
    for group in fleet.groups_that_are(COUNTED_LIVENESS) {
        let progress = &group.progress;
        if progress.active >= index {
            verdict.applied += group.count;
        } else if let Some(problem) = progress.refusal().filter(|problem| problem.index >= index) {
            verdict.refusing += group.count;

            // These replicas refuse the current settings. Blame the client's edit if they had applied
            // everything before it, or if it wrote the key that they reject. Otherwise the error comes from
            // an older edit.
            let was_up_to_date = history.state_number(progress.active) >= history.state_number(previous);
            let wrote_bad_key = problem.key != *dir && edits.iter().any(|edit| edit.touches(&problem.key));
            let is_older = !was_up_to_date && !wrote_bad_key;
            *reasons.entry((&problem.key, &problem.reason, is_older)).or_default() += group.count;
            a_guard_refuses |= group.has_guard;
            a_guard_blames_edit |= group.has_guard && was_up_to_date;
        } else {
            verdict.silent += group.count;
        }
    }

    for ((key, reason, is_older), replicas) in reasons {
        verdict.refusals.push(RefusalReason { key: key.clone(), reason: reason.clone(), replicas, is_older });
    }
    sort::by_key(&mut verdict.refusals, |refusal| Reverse(refusal.replicas));

    // If this edit is refused and no replica applied the settings just before it either, undoing it may
    // restore settings that are also invalid. So tell the client the index of the newest settings that were
    // applied. Clients only suggest that index and never revert to it automatically, because the settings in
    // between may have been valid, and merely replaced before anyone read them.
    let newest_active = fleet.applied_indexes().max().unwrap_or_default();
    if verdict.refusing > 0 && history.state_number(newest_active) < history.state_number(previous) {
        verdict.last_good = Some(newest_active);
    }

    if verdict.refusing > 0 {
        let obstacle = if !a_guard_refuses {
            Some("no replica that refuses it has a guard")
        } else if !a_guard_blames_edit {
            Some("the replicas had not applied the settings before it either")
        } else if verdict.is_superseded {
            Some("another edit has followed it")
        } else if edits.len() > 1 || written.transaction.is_none() {
            Some("the history does not have it as a single edit")
        } else {
            None
        };
        verdict.take_back = obstacle.is_none();
        verdict.stays_because = obstacle.map(str::to_owned);
    }
    Some(verdict)
}

/// Adds warnings for edits that may be valid but probably lack the intended effect: keys that no replica
/// reads, keys overridden by flags or variables, and deleted list items that a settings file fills in
/// again.
fn add_warnings(verdict: &mut Verdict, edits: &[DirectoryEdit], overview: &Overview, view: &View) {
    for (key, nearest) in &overview.unknown {
        if view.get(key).is_ok() && edits.iter().any(|edit| edit.touches(key)) {
            verdict.unknown.insert(key.clone(), nearest.clone());
        }
    }

    for (key, origins) in &overview.keys {
        // Each entry stands for that many mirrors, or for one member if `mirrors` is 0.
        let overriding = [ReportedOrigin::Environment, ReportedOrigin::Override]
            .into_iter()
            .filter_map(|origin| origins.get(&origin))
            .flatten();
        let count = overriding.map(|entry| entry.mirrors.max(1)).sum();
        if count > 0 && view.get(key).is_ok() && edits.iter().any(|edit| edit.touches(key)) {
            verdict.overridden.insert(key.clone(), count);
        }
    }

    // Deleting a list item from the store does not remove it from the settings if a process's settings file
    // also defines it. Find such items, to warn the author of the edit.
    let changes = edits.iter().flat_map(|edit| &edit.changes);
    let deleted: BTreeSet<_> =
        changes.filter(|change| change.action.is_removal()).map(|change| change.key()).collect();
    let is_deleted_item = |key: &Key| {
        key.name().parse::<usize>().is_ok()
            && key.is_below(&verdict.directory)
            && view.get(key).is_err()
            && key_and_ancestors(key).any(|key| deleted.contains(&key))
    };
    let mut items = BTreeSet::new();
    for (key, origins) in &overview.keys {
        if origins.contains_key(&ReportedOrigin::File)
            && let Some(item) = key_and_ancestors(key).find(is_deleted_item)
        {
            items.insert(item);
        }
    }
    verdict.from_file = items.into_iter().collect();
}

/// Returns the directories of settings at, above and below `key`, sorted, including those whose replicas have
/// stopped.
pub(crate) fn overlapping_directories(store: &Store, key: &Key) -> Vec<Key> {
    let mut directories = mirror_reporter::pending_directories(store);
    for parent in [RECORDS_DIR, HIGH_WATER_MARKS_DIR] {
        let Ok(parent) = store.get(parent) else { continue };
        directories.extend(parent.children().filter_map(|node| Key::parse(&names::decode(node.name())).ok()));
    }
    directories.into_iter().filter(|dir| dir.is_nested_with(key)).collect()
}

/// Returns a watch that gets an event whenever a member publishes which settings it or its mirrors have
/// applied or refused.
pub(crate) fn watch_reports(store: &Store) -> Result<Watch, Error> {
    store.watch(RECORDS_DIR).recursive().start()
}

/// How many running replicas in the whole cluster follow settings. A replica is counted once for each
/// directory that it follows.
#[derive(Default)]
pub(crate) struct ReplicaCounts {
    pub(crate) following: u64,
    /// How many of the replicas refuse the store's current content, or an edit of their settings file.
    pub(crate) refusing: u64,
}

pub(crate) fn replica_counts(store: &Store) -> ReplicaCounts {
    let mut counts = ReplicaCounts::default();
    for directory in overlapping_directories(store, &Key::root()) {
        for group in Fleet::read(store, &directory, None).groups_that_are(&[Liveness::Running]) {
            counts.following += group.count;
            if group.progress.problem.is_some() {
                counts.refusing += group.count;
            }
        }
    }
    counts
}
