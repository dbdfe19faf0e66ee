//! Holders, waiters and registrations below a node, as an operator sees them.

use serde::Serialize;

use super::queue::{self, Contender};
use crate::base::model::ids::{Index, Timestamp, millis};
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::base::node::leased::is_leased;

/// Contender for a lock, or another key that a process keeps alive.
#[derive(Debug, Serialize)]
pub(crate) struct Entry {
    /// Directory of the lock, or the registered key.
    pub(crate) key: Key,
    pub(crate) state: State,
    /// `exclusive`, `shared` or `permit-of-N`.
    pub(crate) mode: Option<String>,
    pub(crate) token: Option<Index>,
    pub(crate) value: String,
    /// Time since the contender has joined the queue. Registrations and older clients do not record it.
    pub(crate) age_ms: Option<u64>,
    pub(crate) ttl_ms: Option<u64>,
    /// The leased key itself.
    #[serde(skip)]
    #[cfg_attr(not(feature = "ui"), allow(dead_code, reason = "only the server needs it"))]
    pub(crate) file: Node,
}

/// Role of an [`Entry`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum State {
    Holds,
    Waits,
    Registered,
}

/// Returns the entries at and below `node`, except in hidden directories. The contenders of a lock are in the order of
/// its queue.
#[cfg(feature = "client")]
pub(crate) fn list(node: &Node, now: Timestamp) -> Vec<Entry> {
    std::iter::once(node).chain(node.descendants()).flat_map(|node| at(node, now)).collect()
}

/// Returns the entry of a file, or those of the contenders in a directory.
pub(crate) fn at(node: &Node, now: Timestamp) -> Vec<Entry> {
    let entry = |node: &Node| Entry {
        key: node.key().clone(),
        state: State::Registered,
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
        // No contender overtakes one that waits.
        holds = holds
            && queue::blockers(node.key(), &queue[..position], contender.mode).is_ok_and(<[_]>::is_empty);
        entries.push(Entry {
            key: node.key().clone(),
            state: if holds { State::Holds } else { State::Waits },
            mode: Some(contender.mode.to_string()),
            token: Some(contender.token),
            value: String::from_utf8_lossy(&contender.value).into_owned(),
            age_ms: joined_at(file.value()).map(|time| millis(now.since(time))),
            ..entry(file)
        });
    }
    entries
}

/// Returns the time in the id of a contender with this stored value, if it has one.
fn joined_at(value: &[u8]) -> Option<Timestamp> {
    let id = value.split(|byte| b" \n".contains(byte)).nth(1)?;
    let id = u128::from_str_radix(str::from_utf8(id).ok()?, 16).ok()?;
    (id >> 108 == queue::ID_MARK).then(|| Timestamp::new((id >> 64) as u64 & queue::ID_TIME_MASK))
}
