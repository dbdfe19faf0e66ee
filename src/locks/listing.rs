//! Lists lock holders, waiters and registrations, for the command line and the web page.

use serde::Serialize;

use super::queue::{self, Contender};
use crate::base::model::ids::{Index, Timestamp, millis};
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::base::node::leased::is_leased;

/// One row of the listing: a holder or waiter of a lock, or another key that a process keeps alive.
#[derive(Debug, Serialize)]
pub(crate) struct LockListEntry {
    /// Directory of the lock, or the registered key.
    pub(crate) key: Key,
    pub(crate) state: LockRole,
    /// The lock mode: `exclusive`, `shared` or `permit-of-N`. It is `None` for a registration.
    pub(crate) mode: Option<String>,
    pub(crate) token: Option<Index>,
    pub(crate) value: String,
    /// The time since the holder or waiter joined the lock's queue. It is `None` for registrations and for
    /// older clients, which do not record that time.
    pub(crate) age_ms: Option<u64>,
    pub(crate) ttl_ms: Option<u64>,
    /// The file that the process keeps alive. For a lock, this is the entry inside the lock's directory.
    #[serde(skip)]
    pub(crate) file: Node,
}

/// Whether an [`LockListEntry`] holds a lock, waits for one, or is a registered key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LockRole {
    Holds,
    Waits,
    Registered,
}

/// Returns all lock holders, waiters and registrations at and below `node`, skipping hidden directories. The
/// entries of each lock are in queue order.
#[cfg(feature = "client")]
pub(crate) fn list(node: &Node, now: Timestamp) -> Vec<LockListEntry> {
    std::iter::once(node).chain(node.descendants()).flat_map(|node| at(node, now)).collect()
}

/// Returns the entries for `node` alone, without recursing: one entry if it is a registered file, or its
/// holders and waiters if it is the directory of a lock.
pub(crate) fn at(node: &Node, now: Timestamp) -> Vec<LockListEntry> {
    let entry = |node: &Node| LockListEntry {
        key: node.key().clone(),
        state: LockRole::Registered,
        mode: None,
        token: None,
        value: String::from_utf8_lossy(node.value()).into_owned(),
        age_ms: None,
        ttl_ms: node.ttl_at(now).map(millis),
        file: node.clone(),
    };

    let mut entries = Vec::new();
    if is_leased(node) && node.deadline().is_some() && Contender::read(node).is_none() {
        entries.push(entry(node));
    }

    let (files, queue): (Vec<_>, Vec<_>) =
        node.children().filter_map(|file| Some((file, Contender::read(file)?))).unzip();
    let mut holds = true;
    for (position, (file, contender)) in files.into_iter().zip(&queue).enumerate() {
        // The queue is first come, first served, so everyone behind a waiter is waiting too.
        holds = holds
            && queue::blockers(node.key(), &queue[..position], contender.mode).is_ok_and(<[_]>::is_empty);
        entries.push(LockListEntry {
            key: node.key().clone(),
            state: if holds { LockRole::Holds } else { LockRole::Waits },
            mode: Some(contender.mode.to_string()),
            token: Some(contender.token),
            value: String::from_utf8_lossy(&contender.value).into_owned(),
            age_ms: joined_at(file.value()).map(|time| millis(now.since(time))),
            ..entry(file)
        });
    }
    entries
}

/// Extracts the time at which a contender joined a lock's queue from the `value` of its key. Returns `None`
/// if the id in that value contains no timestamp.
fn joined_at(value: &[u8]) -> Option<Timestamp> {
    let id = value.split(|byte| b" \n".contains(byte)).nth(1)?;
    let id = u128::from_str_radix(str::from_utf8(id).ok()?, 16).ok()?;
    if id >> 108 != queue::ID_MARK {
        return None;
    }
    Some(Timestamp::new((id >> 64) as u64 & queue::ID_TIME_MASK))
}
