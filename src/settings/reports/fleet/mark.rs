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

/// The maximum number of marks, the keys that record the newest applied edit of each settings directory. A
/// limit is needed because marks never expire, and even a read-only user can cause them to be written.
const MARKS_MAX: usize = 4_096;

/// The maximum number of attempts to update a directory's mark (the key that records its newest applied edit)
/// when other members update it concurrently. Few are needed, because the members nearly always write the
/// same index.
const TRIES_MAX: usize = 10;

/// Each settings directory can have a permanent key that records the newest edit that any process has
/// applied. Returns the index in that key for `dir`, or `None` if it is missing or holds no number.
pub(crate) fn read(view: &View, dir: &Key) -> Option<Index> {
    view.get(key_of(dir)).ok()?.parse().map(Index::new)
}

/// A process that starts while the settings are invalid falls back to earlier ones, but normally no further
/// than the newest that anyone has applied. This permanently records that the content of `dir` at the index
/// `applied` was applied, unless a newer one is already recorded.
///
/// Also returns `Ok` without recording if `dir` is not known to have existed, its path is too long, or too
/// many directories are recorded. Fails with [`Error::Busy`] if concurrent writes defeat every attempt.
pub(crate) async fn raise(store: &Store, dir: &Key, applied: Index) -> Result<(), Error> {
    for _ in 0..TRIES_MAX {
        let Some(write) = submit(store, dir, applied) else { return Ok(()) };
        match write.await {
            // Another writer has just updated the key that records the newest applied edit of these settings,
            // so our conditional write failed. Read the key again and retry.
            Err(Error::CompareFailed { .. } | Error::KeyExists { .. }) => {}
            // The key that would record the newest applied edit includes the path of the settings directory,
            // and exceeds the store's size limit. Retrying would not help, so leave the edit unrecorded.
            Err(Error::TooLarge { .. }) => return Ok(()),
            result => return result.map(drop),
        }
    }
    Err(Error::Busy)
}

/// Permanently records that a process has applied the settings that `dir` contained at the index `applied`.
/// Unlike [`raise`], this does not wait or retry. Returns `None` if these or newer settings are already
/// recorded, or if `dir` is not known to have existed.
///
/// The number of recorded directories is limited. At the limit, this evicts the entry of a deleted directory,
/// or returns `None` if there is none.
pub(crate) fn submit(store: &Store, dir: &Key, applied: Index) -> Option<Pending<Arc<Change>>> {
    // We are recording the newest settings that a process has applied. `applied` is the index of the whole
    // store when it read them, which also grows with unrelated writes. Use the index of the directory's last
    // edit up to then instead, or each mirror that starts would cause a write.
    let timeline = Timeline::read(store, dir, applied, applied);
    let edit = timeline.start_of_state(applied);

    let view = store.view();
    let put = store.put(key_of(dir)).value(edit.get());
    match view.get(key_of(dir)) {
        Ok(_) if read(&view, dir) >= Some(edit) => None,
        Ok(mark) => Some(put.if_index(mark.modified()).submit()),
        Err(_) => {
            // Marks are limited, and a directory that has never existed has nothing to go back to. `timeline`
            // cannot tell that, because it ends at `applied`, and the only known edit may be a later deletion.
            let now = store.index();
            let has_existed = view.get(dir).is_ok() || !Timeline::read(store, dir, now, now).edits.is_empty();
            if !has_existed {
                return None;
            }

            if are_full(&view) {
                drop(store.remove(mark_of_deleted_directory(&view)?).submit());
            }
            Some(put.if_absent().submit())
        }
    }
}

/// Returns true if the store has no room for another mark, the key that records the newest applied edit of a
/// settings directory.
pub(crate) fn are_full(view: &View) -> bool {
    view.get(MARKS).is_ok_and(|all| all.children().count() >= MARKS_MAX)
}

/// Finds a mark (the key that records a settings directory's newest applied edit) whose directory has been
/// deleted. Returns the least recently written one, so that the caller can evict it.
fn mark_of_deleted_directory(view: &View) -> Option<Key> {
    let all = view.get(MARKS).ok()?;
    let unused = all.children().filter(|mark| view.get(names::decode(mark.name())).is_err());
    unused.min_by_key(|mark| mark.modified()).map(|mark| mark.key().clone())
}

fn key_of(dir: &Key) -> String {
    format!("{MARKS}/{}", names::encode(dir))
}
