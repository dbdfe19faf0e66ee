//! Copies of the states that mirrors keep while they refuse an edit.
//!
//! A typo can stay in the store for longer than the edit log reaches back. Members then start from their records, but
//! mirrors write none. So when mirrors refuse an edit, their member saves the state that they keep. It takes the content
//! from its own edit log and never from a report, because a user who may only read can send reports.
//!
//! A copy contains secrets, as the edit log does. It is deleted when no start needs it any more.

use serde::{Deserialize, Serialize};

use crate::base::model::codec;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::settings::convert::names;
use crate::settings::live::directory;
use crate::settings::reports::record::EXPIRY;
use crate::state::tree::Value;
use crate::store::{Store, View};
#[cfg(feature = "http")]
use {super::timeline::Timeline, crate::error::Error};

/// Directory of all copies.
const COPIES: &str = "/_spinney/copies";

/// Version of the encoding, and its first byte. The [`Period`] and the [`Entries`] follow.
const FORMAT: u8 = 1;

/// Maximum number of copies of one directory. During a deploy, each version of a program can keep another state.
#[cfg(feature = "http")]
const COPIES_PER_DIRECTORY_MAX: usize = 3;

/// Maximum size of the copies of all directories: as much as the edit log has by default.
#[cfg(feature = "http")]
const TOTAL_BYTES_MAX: usize = 32 << 20;

/// Files with their values, and directories. The list is empty if the directory of the settings did not exist.
type Entries = Vec<(Key, Option<Value>)>;

/// The range of indexes in which the directory had the content of a copy. Both ends are included.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Period {
    from: Index,
    pub(crate) until: Index,
}

impl Period {
    pub(crate) fn contains(self, index: Index) -> bool {
        self.from <= index && index <= self.until
    }
}

/// Lists the copies of `dir`.
pub(crate) fn list(view: &View, dir: &Key) -> Vec<Period> {
    let period = |node: &Node| Some(codec::decode_prefix(node.value().strip_prefix(&[FORMAT])?).ok()?.0);
    view.list(directory_of(dir)).unwrap_or_default().iter().filter_map(period).collect()
}

/// Returns the content of the copy whose period ends at `until`, if there is such a copy.
pub(crate) fn load(view: &View, dir: &Key, until: Index) -> Option<Node> {
    let node = view.get(key_of(dir, until)).ok()?;
    let (_, entries): (Period, Entries) = codec::decode(node.value().strip_prefix(&[FORMAT])?).ok()?;
    Some(if entries.is_empty() { directory::empty(dir) } else { directory::build(dir, entries, until) })
}

/// Saves the state that `dir` had at the index `kept`. Does nothing if that state is saved already, if the store no longer
/// knows it, or if the copy would exceed a limit.
#[cfg(feature = "http")]
pub(crate) fn save(store: &Store, dir: &Key, timeline: &Timeline, kept: Index) -> Result<(), Error> {
    let config = store.engine().config();
    let existing = list(&store.view(), dir);
    if let Some(copy) = existing.iter().find(|copy| copy.contains(kept)) {
        return cancel_expiry(store, &key_of(dir, copy.until));
    }
    // An operator who switches the edit log off may do so to keep replaced secrets off the disk.
    if existing.len() >= COPIES_PER_DIRECTORY_MAX || config.edits.edits == 0 {
        return Ok(());
    }

    let from = match timeline.state_number(kept) {
        // The state is older than all that the edits can restore.
        0 => return Ok(()),
        // It is the oldest known state, and may have begun long before the timeline.
        1 => timeline.last_earlier_write,
        _ => timeline.start_of_state(kept),
    };
    let Some(until) = timeline.next_edit(kept).map(|edit| edit.previous) else { return Ok(()) };
    let Ok(content) = store.get_at(dir, until) else { return Ok(()) };
    let entries: Entries = content.as_ref().map(directory::entries).unwrap_or_default();
    let copy = (FORMAT, Period { from, until }, entries);

    let bytes = codec::encoded_len(&copy);
    let total: usize =
        store.get(COPIES).map_or(0, |all| all.descendants().map(|node| node.value().len()).sum());
    let key = key_of(dir, until);
    if bytes > config.value_bytes || total + bytes > TOTAL_BYTES_MAX || store.get(&key).is_ok() {
        return Ok(());
    }
    match store.put(key).value(codec::encode(&copy)).if_absent().send() {
        // Another member has saved the same state for its own mirrors.
        Err(Error::KeyExists { .. }) => Ok(()),
        result => result.map(drop),
    }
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

/// Gets rid of the copy whose period ends at `until`, without waiting for the writes.
pub(crate) fn discard(store: &Store, dir: &Key, until: Index) {
    let key = key_of(dir, until);
    // The mirrors that keep this state may only be reconnecting. If the edit log has dropped the state, it could not be
    // saved again, so give them time to return.
    let is_irreplaceable = until < store.engine().state().edits().oldest();
    if is_irreplaceable {
        if store.get(&key).is_ok_and(|copy| copy.deadline().is_none()) {
            drop(store.put(key).refresh().ttl(EXPIRY).submit());
        }
        return;
    }

    drop(store.remove(key).submit());
    // This fails while the directory contains other copies.
    drop(store.remove(directory_of(dir)).dir().submit());
}

fn directory_of(dir: &Key) -> String {
    format!("{COPIES}/{}", names::encode(dir))
}

fn key_of(dir: &Key, until: Index) -> String {
    format!("{}/{until}", directory_of(dir))
}
