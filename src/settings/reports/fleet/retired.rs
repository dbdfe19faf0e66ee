//! Removes the records and copies of settings whose directory is gone for good, such as those of a former tenant.

use std::time::Duration;

use super::copies::COPIES;
use super::timeline::Timeline;
use super::{Fleet, Presence};
use crate::base::model::key::Key;
use crate::settings::convert::names;
use crate::settings::reports::record::RECORDS;
use crate::store::Store;

/// How long the last good values of a deleted directory are kept after its last replica has stopped. If the deletion was
/// an accident, a restart of that replica must still find them.
const RETIREMENT: Duration = Duration::from_secs(24 * 3600);

/// Gives a TTL to the settings records and copies of each deleted directory that no replica follows, such as
/// the directory of a former tenant. A replica that returns rewrites its record, which clears the TTL. Does
/// not wait for the writes.
pub(crate) fn let_reports_expire(store: &Store) {
    for reports in [RECORDS, COPIES].iter().flat_map(|parent| store.list(parent).unwrap_or_default()) {
        let Ok(dir) = Key::parse(&names::decode(reports.name())) else { continue };
        if !is_retired(store, &dir) {
            continue;
        }
        if reports.children().next().is_none() {
            drop(store.remove(reports.key()).dir().submit());
        }
        for report in reports.children().filter(|report| report.deadline().is_none()) {
            drop(store.put(report.key()).refresh().ttl(RETIREMENT).if_index(report.modified()).submit());
        }
    }
}

fn is_retired(store: &Store, dir: &Key) -> bool {
    if store.get(dir).is_ok() {
        return false;
    }
    let is_followed = Fleet::read(store, dir, None)
        .groups_that_are(&[Presence::Running, Presence::Unknown])
        .next()
        .is_some();
    // While the history shows the directory's values, the records have to say which of them are secret.
    !is_followed && Timeline::read(store, dir, store.index(), store.index()).edits.is_empty()
}
