//! The mark of a directory: the index of the newest edit that a replica has applied.
//!
//! The reports of mirrors disappear when the mirrors stop. Without the mark, a deploy that stops all old
//! replicas first would leave no trace of their values, and the new version could start with much older ones.
//!
//! A member's own record normally outlives its process. So a member's index needs to be saved in the mark
//! only if its record is about to expire, or to be replaced by one with older values.
//!
//! The value is the index as decimal text. It never decreases.

use std::sync::Arc;

use super::timeline::Timeline;
use crate::base::model::event::Change;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::engine::Pending;
use crate::error::Error;
use crate::settings::convert::names;
use crate::store::{Store, View};

/// The directory that holds one mark per settings directory: the index of the newest edit that a replica has
/// applied.
pub(crate) const MARKS: &str = "/_spinney/applied";

/// The maximum number of marks in the store. A limit is needed because marks never expire, and even a
/// read-only user can cause them to be written.
const MARKS_MAX: usize = 4_096;

/// The maximum number of attempts to update a mark when other members update it concurrently. Few are needed,
/// because the members nearly always write the same index.
const TRIES_MAX: usize = 10;

/// Returns the mark of `dir`, which is the index of the newest edit recorded as applied, or `None` if there
/// is no mark.
pub(crate) fn read(view: &View, dir: &Key) -> Option<Index> {
    view.get(key_of(dir)).ok()?.parse().map(Index::new)
}

/// Records that a replica has applied the content that `dir` had at the index `applied`.
pub(crate) async fn raise(store: &Store, dir: &Key, applied: Index) -> Result<(), Error> {
    for _ in 0..TRIES_MAX {
        let Some(write) = submit(store, dir, applied) else { return Ok(()) };
        match write.await {
            // Another writer changed the mark first, so read it again and retry.
            Err(Error::CompareFailed { .. } | Error::KeyExists { .. }) => {}
            // The name of the directory is too long for a mark. Trying again later would not help.
            Err(Error::TooLarge { .. }) => return Ok(()),
            result => return result.map(drop),
        }
    }
    Err(Error::Busy)
}

/// Submits one conditional write that raises the mark of `dir`, without the retries of [`raise`]. Returns
/// `None` if no write is needed, or if there is no room for a new mark.
pub(crate) fn submit(store: &Store, dir: &Key, applied: Index) -> Option<Pending<Arc<Change>>> {
    // Store the index of the edit that produced the applied state. `applied` itself also grows with unrelated
    // writes, so storing it would cause a write each time a mirror starts.
    let timeline = Timeline::read(store, dir, applied, applied);
    let edit = timeline.start_of_state(applied);

    let view = store.view();
    let put = store.put(key_of(dir)).value(edit.get());
    match view.get(key_of(dir)) {
        Ok(_) if read(&view, dir) >= Some(edit) => None,
        Ok(mark) => Some(put.if_index(mark.modified()).submit()),
        Err(_) => {
            // A directory that has never existed has no earlier states, so its mark would only use up the
            // limit.
            let has_existed = view.get(dir).is_ok() || !timeline.edits.is_empty();
            if !has_existed {
                return None;
            }

            // At the limit, make room by evicting the mark of a deleted directory. Give up if there is none.
            if are_full(&view) {
                drop(store.remove(mark_of_deleted_directory(&view)?).submit());
            }
            Some(put.if_absent().submit())
        }
    }
}

/// Whether the number of marks has reached its limit.
pub(crate) fn are_full(view: &View) -> bool {
    view.get(MARKS).is_ok_and(|all| all.children().count() >= MARKS_MAX)
}

/// Returns the key of the oldest mark whose directory no longer exists.
fn mark_of_deleted_directory(view: &View) -> Option<Key> {
    let all = view.get(MARKS).ok()?;
    let unused = all.children().filter(|mark| view.get(names::decode(mark.name())).is_err());
    unused.min_by_key(|mark| mark.modified()).map(|mark| mark.key().clone())
}

fn key_of(dir: &Key) -> String {
    format!("{MARKS}/{}", names::encode(dir))
}
