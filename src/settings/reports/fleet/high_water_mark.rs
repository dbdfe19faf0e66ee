//! The *high-water mark* of a directory: a permanent key with the index of the newest edit that a replica has
//! applied. It limits how far a replica may fall back if it [starts](crate::settings::live::start) during a
//! bad edit.
//!
//! The reports of mirrors disappear when the mirrors stop. Without the mark, a deploy that stops all old
//! replicas first would leave no trace of their values, and the new version could start with much older
//! values.
//!
//! A member's settings record normally outlives its process. So a member's index needs to be saved in the
//! mark only if its record is about to expire, or to be replaced by a record with older values.
//!
//! The value is the index as decimal text. It never decreases.

use std::sync::Arc;

use super::history::DirectoryHistory;
use crate::base::model::event::Change;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::engine::Pending;
use crate::engine::Retries;
use crate::error::Error;
use crate::store::{Store, View};
use crate::typed::convert::names;

/// The directory that holds one mark per settings directory.
pub(crate) const HIGH_WATER_MARKS_DIR: &str = "/_spinney/applied";

/// The maximum number of marks. A limit is needed because marks never expire, and even a read-only
/// user can cause them to be written.
const HIGH_WATER_MARKS_MAX: usize = 4_096;

/// Returns the mark of `dir`, or `None` if its key is missing or holds no number.
pub(crate) fn read(view: &View, dir: &Key) -> Option<Index> {
    view.get(key_of(dir)).ok()?.parse().map(Index::new)
}

/// Raises the mark of `dir` to the state at the index `applied`, unless it is already at least as high.
///
/// Also returns `Ok` without writing if `dir` is not known to have existed, its path is too long, or there
/// are too many marks. Fails with [`Error::Contended`] if concurrent writes defeat every attempt.
pub(crate) async fn raise(store: &Store, dir: &Key, applied: Index) -> Result<(), Error> {
    let mut retries = Retries::default();
    loop {
        let Some(write) = submit(store, dir, applied) else { return Ok(()) };
        match write.await {
            // Another writer has just updated the mark. Read it again and retry.
            Err(Error::CompareFailed { .. } | Error::KeyExists { .. }) => retries.after_conflict()?,
            // The mark's key includes the path of the settings directory, and exceeds the store's size
            // limit. Retrying would not help.
            Err(Error::TooLarge { .. }) => return Ok(()),
            result => return result.map(drop),
        }
    }
}

/// Like [`raise`], but does not wait or retry. Returns `None` if the mark is already high enough, or if
/// `dir` is not known to have existed.
///
/// At [`HIGH_WATER_MARKS_MAX`], this evicts the mark of a deleted directory, or returns `None` if there is no such
/// mark.
pub(crate) fn submit(store: &Store, dir: &Key, applied: Index) -> Option<Pending<Arc<Change>>> {
    // `applied` is an index of the whole store, which also grows with unrelated writes. Use the index of the
    // directory's last edit up to then instead, or each mirror that starts would cause a write.
    let history = DirectoryHistory::read(store, dir, applied, applied);
    let edit = history.start_of_state(applied);

    let view = store.view();
    let put = store.put(key_of(dir)).value(edit.get());
    match view.get(key_of(dir)) {
        Ok(_) if read(&view, dir) >= Some(edit) => None,
        Ok(mark) => Some(put.if_index(mark.modified()).submit()),
        Err(_) => {
            // Watermarks are limited, and a directory that has never existed has nothing to fall back to.
            // `history` cannot tell whether the directory has existed, because it ends at `applied`, and the
            // only known edit may be a later deletion.
            let now = store.index();
            let has_existed =
                view.get(dir).is_ok() || !DirectoryHistory::read(store, dir, now, now).edits.is_empty();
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

/// Whether the number of marks has reached [`HIGH_WATER_MARKS_MAX`].
pub(crate) fn are_full(view: &View) -> bool {
    view.get(HIGH_WATER_MARKS_DIR).is_ok_and(|all| all.children().count() >= HIGH_WATER_MARKS_MAX)
}

/// Returns the least recently written mark whose directory has been deleted, so that the caller can
/// evict it.
fn mark_of_deleted_directory(view: &View) -> Option<Key> {
    let all = view.get(HIGH_WATER_MARKS_DIR).ok()?;
    let unused = all.children().filter(|mark| view.get(names::decode(mark.name())).is_err());
    unused.min_by_key(|mark| mark.modified()).map(|mark| mark.key().clone())
}

fn key_of(dir: &Key) -> String {
    format!("{HIGH_WATER_MARKS_DIR}/{}", names::encode(dir))
}
