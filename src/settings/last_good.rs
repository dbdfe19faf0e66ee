//! The value that settings start with while the store has a bad one.
//!
//! A member takes it from the [records](super::record). A mirror has none, and its members may be plain servers that
//! have none either. It takes the newest good value of its history and its cache. A missing directory
//! never counts there: if the first edit was bad, the defaults must not stand in for it.

use super::reader::{Reader, Snapshot};
use super::record::{self, OwnKey, StoredRecord};
use crate::model::key::Key;
use crate::store::Store;

/// Returns the last good value of `dir`. `own` is the key of these settings' record.
pub(super) fn find<T>(store: &Store, dir: &Key, reader: &Reader<T>, own: &OwnKey) -> Option<Snapshot<T>> {
    #[cfg(feature = "connect")]
    if let Some(mirror) = store.engine().mirror() {
        // A cluster that was wiped can have the same id.
        let cached = mirror.cached().filter(|(_, index)| *index <= store.index());
        let cached =
            cached.and_then(|(root, index)| reader.snapshot(root.descendant(dir)?.clone(), index).ok());
        return cached
            .into_iter()
            .chain(in_history(store, dir, reader))
            .max_by_key(|snapshot| snapshot.version);
    }
    record::read_all(store, dir, Some(own)).into_iter().find_map(|StoredRecord { record, .. }| {
        let index = record.index;
        reader.snapshot(record.node(store, dir), index).ok()
    })
}

/// Undoes the edits of `dir` one by one, until its value is good.
#[cfg(feature = "connect")]
fn in_history<T>(store: &Store, dir: &Key, reader: &Reader<T>) -> Option<Snapshot<T>> {
    use crate::model::ids::Index;

    let (view, recorded) = store.view_with_history(Index::default());
    let mut root = view.root().clone();
    // An image lacks the content of deleted directories, such as those of locks, so their deletion cannot be undone.
    let concerns_dir = |key: &Key| key == dir || key.is_below(dir) || dir.is_below(key);
    // The changes of a transaction have one time, and half of them is no value that was ever stored.
    for edit in recorded.changes.chunk_by(|one, next| one.change.time == next.change.time).rev() {
        // The history may have dropped the beginning of this transaction.
        if edit[0].change.index() <= recorded.first {
            break;
        }
        let after = root.descendant(dir).cloned();
        let changes = edit.iter().rev().filter(|effect| concerns_dir(effect.change.key()));
        root = crate::tree::undo(root, changes).ok()?;
        let before = match (root.descendant(dir), after) {
            (Some(before), Some(after)) if before.is_same(&after) => continue,
            (Some(before), _) => before.clone(),
            (None, _) => continue,
        };
        if let Ok(snapshot) = reader.snapshot(before, Index::new(edit[0].change.index().get() - 1)) {
            return Some(snapshot);
        }
    }
    None
}
