//! The *sweep* lets the settings records and copies of retired directories expire, such as those of a former tenant.
//!
//! A directory is *retired* if it does not exist, no replica follows it, and the history has forgotten it. While the
//! history shows the directory's values, the records have to say which of them are secret.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use foldhash::HashSet;

use super::copies::COPIES_DIR;
use super::{Fleet, Liveness};
use crate::base::model::event::Change;
use crate::base::model::ids::Index;
use crate::base::model::key::{self, Key};
use crate::base::node::Node;
use crate::engine::Pending;
use crate::settings::reports::inheritances::keeps_inherited_fields;
use crate::settings::reports::record::{RECORDS_DIR, StoredRecord};
use crate::store::{Service, Store, WeakStore};
use crate::typed::convert::names;

/// How long the last good values of a deleted directory are kept after its last replica has stopped. If the
/// deletion was an accident, a restart of that replica must still find them.
const RETIRED_REPORT_TTL: Duration = Duration::from_secs(24 * 3600);

/// A sweep visits all directories, so it runs less often in a store with many. On average, each call of
/// [`run_if_due`] pays for this many directories.
const DIRECTORIES_PER_CALL: usize = 8;

/// How many more settings may start or end in a store before its next sweep.
#[derive(Default)]
struct SweepCountdown(AtomicUsize);

impl Service for SweepCountdown {}

/// Sweeps on the first call, and from time to time after that. Call this whenever settings have started.
pub(crate) fn run_if_due(store: &Store) {
    let countdown = store.passive_service::<SweepCountdown>();
    if countdown.0.fetch_sub(1, Ordering::Relaxed) != 0 {
        return;
    }
    let all = [RECORDS_DIR, COPIES_DIR].map(|parent| store.list(parent).unwrap_or_default()).concat();
    countdown.0.store(all.len() / DIRECTORIES_PER_CALL, Ordering::Relaxed);
    run(store, &all);
}

/// Calls [`run_if_due`] in the background, once the `last_record` of some settings is stored.
pub(crate) fn run_after(last_record: Pending<Arc<Change>>, store: WeakStore) {
    last_record.on_done(move |result| {
        if result.is_ok()
            && store.has_handles()
            && let Some(store) = store.upgrade_in_background()
        {
            run_if_due(&store);
        }
    });
}

/// Each node in `all` contains the records or the copies of one directory. Does not wait for the writes.
fn run(store: &Store, all: &[Node]) {
    let unused =
        Vec::from_iter(all.iter().filter_map(|reports| Some((unused_directory(store, reports)?, reports))));
    if unused.is_empty() {
        return;
    }

    // Read the history once for all directories.
    let changes = remembered_changes(store);
    let mut edited = HashSet::default();
    let mut removed = HashSet::default();
    for change in &changes {
        edited.extend(key::prefixes(change.key()).map(|(path, _)| path));
        if change.action.is_removal() {
            removed.insert(change.key().as_str());
        }
    }

    for (dir, reports) in unused {
        let is_remembered =
            edited.contains(dir.as_str()) || key::prefixes(&dir).any(|(path, _)| removed.contains(path));
        if !is_remembered {
            let_expire(store, reports);
        }
    }
}

/// Returns the directory that `reports` are about, if it is missing, nobody follows it, and the reports do not expire yet.
fn unused_directory(store: &Store, reports: &Node) -> Option<Key> {
    let dir = Key::parse(&names::decode(reports.name())).ok()?;
    let is_expiring =
        reports.children().next().is_some() && reports.children().all(|report| report.deadline().is_some());
    if is_expiring || store.get(&dir).is_ok() {
        return None;
    }
    let fleet = Fleet::read(store, &dir, None);
    let is_followed = fleet.groups_that_are(&[Liveness::Running, Liveness::Unknown]).next().is_some();
    if is_followed { None } else { Some(dir) }
}

/// Returns the changes in the watch history and in the edit log.
fn remembered_changes(store: &Store) -> Vec<Arc<Change>> {
    // This call also waits until the edit log has caught up with the tree.
    let (_, history) = store.view_with_history(Index::default());
    let log = store.engine().state().edits();
    let logged = log.since(log.oldest()).into_iter().flatten();
    logged.chain(&history.changes).map(|effect| Arc::clone(&effect.change)).collect()
}

/// A replica that returns rewrites its record, which clears the TTL.
fn let_expire(store: &Store, reports: &Node) {
    if reports.children().next().is_none() {
        drop(store.remove(reports.key()).dir().submit());
    }
    for report in reports.children().filter(|report| report.deadline().is_none()) {
        // A variable can switch the variant of a file, so even settings without a directory may need their record.
        if StoredRecord::decode(report).is_some_and(|stored| keeps_inherited_fields(&stored.record)) {
            continue;
        }
        drop(store.put(report.key()).refresh().ttl(RETIRED_REPORT_TTL).if_index(report.modified()).submit());
    }
}
