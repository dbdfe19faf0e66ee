//! Saved copies of the last good settings, which replicas keep running with while they refuse a bad edit.
//!
//! A typo can stay in the store for so long that the history no longer contains the good values. Mirrors
//! write no settings records, and a member's record omits all values that may be secret. So a member saves a
//! copy of the state that it or its mirrors still run with. For mirrors, it takes the content from its own
//! history and never from their reports, because even a read-only user can send reports.
//!
//! Like the edit log, a copy contains secrets. It is deleted once no replica needs it in order to start.
//!
//! A member saves up to three copies per directory for its mirrors. A mirror receives a copy only if its user
//! may read the whole directory. If an unused copy cannot be rebuilt from the edit log, it stays for another
//! 30 s, because its replicas may only be restarting or reconnecting.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::history::DirectoryHistory;
use crate::base::model::codec;
use crate::base::model::event::Change;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::engine::Pending;
#[cfg(feature = "http")]
use crate::error::Error;
use crate::settings::reports::record::{self, REPORT_TTL};
use crate::state::tree::Value;
use crate::store::{Store, View};
use crate::typed::convert::names;
use crate::typed::directory;

/// The directory that holds all copies.
pub(super) const COPIES_DIR: &str = "/_spinney/copies";

/// The first byte of a copy, which identifies its format. The [`IndexRange`] and the [`Entries`] follow.
const FORMAT: u8 = 1;

/// The maximum number of copies that are saved for the mirrors of one directory. Several can be needed during
/// a deploy, when each version of the application may be running with a different earlier state.
#[cfg(feature = "http")]
const COPIES_PER_DIRECTORY_MAX: usize = 3;

/// The maximum total size of all copies. It equals the default size limit of the edit log.
const TOTAL_BYTES_MAX: usize = 32 << 20;

/// The content of a copy: files with their values, and directories with `None`. The list is empty if the
/// settings directory did not exist.
type Entries = Vec<(Key, Option<Value>)>;

/// The inclusive range of store indexes during which a copy was the directory's current content.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct IndexRange {
    from: Index,
    pub(crate) until: Index,
}

impl IndexRange {
    pub(crate) fn contains(self, index: Index) -> bool {
        self.from <= index && index <= self.until
    }
}

/// Lists the copies of `dir`, each identified by its range of indexes.
pub(crate) fn list(view: &View, dir: &Key) -> Vec<IndexRange> {
    let range = |node: &Node| {
        let encoded = node.value().strip_prefix(&[FORMAT])?;
        let (range, _length) = codec::decode_prefix(encoded).ok()?;
        Some(range)
    };
    view.list(directory_of(dir)).unwrap_or_default().iter().filter_map(range).collect()
}

/// Loads the copy of `dir` whose range ends at `until`, if there is such a copy.
pub(crate) fn load(view: &View, dir: &Key, until: Index) -> Option<Node> {
    let node = view.get(key_of(dir, until)).ok()?;
    let (_, entries): (IndexRange, Entries) = codec::decode(node.value().strip_prefix(&[FORMAT])?).ok()?;
    Some(if entries.is_empty() { directory::empty(dir) } else { directory::build(dir, entries, until) })
}

/// Saves a copy of `dir` as of the index `kept`, for the mirrors that still run with this state. If a copy
/// exists already, only removes its TTL, if any. Does nothing if the edit log is disabled, the history no
/// longer reaches back to `kept`, `dir` has not been edited since, or the copy would exceed a limit.
#[cfg(feature = "http")]
pub(crate) fn save(store: &Store, dir: &Key, history: &DirectoryHistory, kept: Index) -> Result<(), Error> {
    let existing = list(&store.view(), dir);
    if let Some(copy) = existing.iter().find(|copy| copy.contains(kept)) {
        return cancel_expiry(store, &key_of(dir, copy.until));
    }

    let records = record::read_all(store, dir);
    let is_for_mirrors = |copy: &&IndexRange| records.iter().all(|stored| stored.record.index != copy.until);
    if existing.iter().filter(is_for_mirrors).count() >= COPIES_PER_DIRECTORY_MAX {
        return Ok(());
    }

    let Some(edit) = history.next_edit(kept) else { return Ok(()) };
    if kept < history.last_earlier_write || edit.previous < history.rebuildable_since() {
        return Ok(());
    }

    // If the mirrors have missed the write of a key with a TTL, a replica can still start with this copy. But the
    // range then leaves out `kept`, so that the copy does not count as in use.
    let last_edit = history.previous_edit(kept).map_or(history.last_earlier_write, |edit| edit.index);
    let from = last_edit.max(history.last_unwatched_write);
    let until = edit.previous.max(kept);
    if existing.iter().any(|copy| copy.until == until && copy.contains(from)) {
        return Ok(());
    }

    let Ok(content) = store.get_at(dir, edit.previous) else { return Ok(()) };
    let entries: Entries = content.as_ref().map(record::entries_of).unwrap_or_default();
    submit(store, dir, IndexRange { from, until }, entries).map_or(Ok(()), |write| write.wait().map(drop))
}

/// Saves `content`, which this member read at `index` and still runs with. Does not wait for the write. A
/// failed write is retried with the member's next report.
pub(crate) fn save_own(store: &Store, content: &Node, index: Index) {
    if store.get(key_of(content.key(), index)).is_ok_and(|copy| copy.deadline().is_none()) {
        return;
    }
    drop(submit(store, content.key(), IndexRange { from: index, until: index }, record::entries_of(content)));
}

/// Submits the write of a copy, which also clears any TTL from [`discard`]. Returns `None` if the copy would
/// exceed a size limit, or if the edit log is disabled, which an operator may have done to keep old secrets
/// off the disk.
fn submit(store: &Store, dir: &Key, mut range: IndexRange, entries: Entries) -> Option<Pending<Arc<Change>>> {
    // A copy that ends at the same index has the same content. Keep its range, which other replicas rely on.
    if let Some(same) = list(&store.view(), dir).iter().find(|copy| copy.until == range.until) {
        range.from = range.from.min(same.from);
    }
    let key = key_of(dir, range.until);
    let copy = (FORMAT, range, entries);

    let config = store.engine().config();
    let bytes = codec::encoded_len(&copy);
    let other_bytes: usize = store.get(COPIES_DIR).map_or(0, |all| {
        all.descendants().filter(|node| node.key().as_str() != key).map(|node| node.value().len()).sum()
    });
    if config.edits.edits == 0 || bytes > config.value_bytes || other_bytes + bytes > TOTAL_BYTES_MAX {
        return None;
    }
    Some(store.put(key).value(codec::encode(&copy)).submit())
}

/// Makes the copy at `key` permanent again, if [`discard`] has given it a TTL.
#[cfg(feature = "http")]
fn cancel_expiry(store: &Store, key: &str) -> Result<(), Error> {
    let copy = store.get(key)?;
    if copy.deadline().is_some() {
        store.set(key, copy.value())?;
    }
    Ok(())
}

/// Deletes the copy of `dir` whose range ends at `until`. If the edit log no longer reaches back far enough
/// to recreate the copy, gives it a TTL instead. Does not wait for the writes.
pub(crate) fn discard(store: &Store, dir: &Key, until: Index) {
    let key = key_of(dir, until);

    // The copy may look unused only because its replicas are restarting or reconnecting. If the copy could
    // not be saved again, a TTL leaves the replicas time to return.
    let rebuildable_since = DirectoryHistory::read(store, dir, until, store.index()).rebuildable_since();
    let is_irreplaceable = until < rebuildable_since.max(store.engine().state().edits().oldest());
    if is_irreplaceable {
        if store.get(&key).is_ok_and(|copy| copy.deadline().is_none()) {
            drop(store.put(key).refresh().ttl(REPORT_TTL).submit());
        }
        return;
    }

    drop(store.remove(key).submit());
    // Remove the parent directory too. This fails harmlessly if it still contains other copies.
    drop(store.remove(directory_of(dir)).dir().submit());
}

fn directory_of(dir: &Key) -> String {
    format!("{COPIES_DIR}/{}", names::encode(dir))
}

fn key_of(dir: &Key, until: Index) -> String {
    format!("{}/{until}", directory_of(dir))
}
