//! Lists lock holders, waiters and registrations, for the CLI and the web page.

use serde::Serialize;

use super::contenders::{self, Contender};
use crate::base::collections::sort;
use crate::base::model::ids::{Index, Timestamp, millis};
use crate::base::model::key::{self, Key};
use crate::base::node::Node;
use crate::base::node::contender::contender_id;
use crate::base::node::meaning::WORKERS_NAME;
use crate::state::tree::is_permanent;

/// One row of the listing: a holder or waiter of a lock, or another key that a process keeps alive.
#[derive(Debug, Serialize)]
pub(crate) struct LockListEntry {
    /// Directory of the lock, or the registered key.
    pub(crate) key: Key,
    pub(crate) state: LockRole,
    /// The lock mode: `exclusive`, `shared`, `permit-of-N`, `v3-lock` or `v3-election`. It is `None` for a
    /// registration.
    pub(crate) mode: Option<String>,
    /// The fencing token. In etcd's v3 API, this is the revision at which the contender's key was created.
    pub(crate) token: Option<Index>,
    pub(crate) value: String,
    /// The time since the holder or waiter joined the lock's queue. It is `None` for registrations and for
    /// older clients, which do not record that time.
    pub(crate) age_ms: Option<u64>,
    pub(crate) ttl_ms: Option<u64>,
    /// The lease of the v3 API that keeps the file alive, in hexadecimal as `etcdctl` shows it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) lease: Option<String>,
    /// The file that the process keeps alive. For a lock, this is the entry inside the lock's directory.
    #[serde(skip)]
    pub(crate) file: Node,
}

/// Whether a [`LockListEntry`] holds a lock, waits for one, or is a registered key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LockRole {
    Holds,
    Waits,
    Registered,
}

/// Returns all lock holders, waiters and registrations at and below `node`, skipping hidden directories and
/// the workers of queues in the tree `root`. The entries of each lock are in queue order.
#[cfg(feature = "client")]
pub(crate) fn list(root: &Node, node: &Node, now: Timestamp) -> Vec<LockListEntry> {
    // The escaped name of a v3 key begins with `_`, although its client has not chosen to hide it.
    let is_listed =
        |node: &&Node| !node.is_hidden() || node.name().starts_with(crate::state::tree::v3::ESCAPE);

    let mut entries = Vec::new();
    let mut pending = vec![node];
    while let Some(node) = pending.pop() {
        entries.extend(at(root, node, now));

        // Reverse the children, so that they are popped in the order of their names.
        let first_child = pending.len();
        pending.extend(node.entries().into_iter().flat_map(|children| children.iter()).filter(is_listed));
        pending[first_child..].reverse();
    }
    entries
}

/// Returns the queue in the tree `root` whose workers are stored at or directly above `path`. A worker's key has the form of
/// a lock's contender, but all workers hold their claims at once, and deleting the key makes a task run again.
pub(crate) fn queue_of_workers<'a>(root: &'a Node, path: &str) -> Option<&'a Node> {
    possible_queues(path).filter_map(|dir| root.descendant(dir)).find(|dir| dir.has_queue_part(WORKERS_NAME))
}

/// Returns the directories that [`queue_of_workers`] examines, for a caller that has to fetch them first.
pub(crate) fn possible_queues(path: &str) -> impl Iterator<Item = &str> {
    let parts = std::iter::once(path).chain(key::parent(path));
    parts.filter(|part| key::name(part) == WORKERS_NAME).filter_map(key::parent)
}

/// Returns the entries for `node` alone, without recursing: one entry if it is a registered file, or its
/// holders and waiters if it is the directory of a lock. The workers of a queue in the tree `root` are neither.
pub(crate) fn at(root: &Node, node: &Node, now: Timestamp) -> Vec<LockListEntry> {
    if queue_of_workers(root, node.key()).is_some() {
        return Vec::new();
    }

    let entry = |node: &Node| LockListEntry {
        key: node.key().clone(),
        state: LockRole::Registered,
        mode: None,
        token: None,
        value: String::from_utf8_lossy(node.value()).into_owned(),
        age_ms: None,
        ttl_ms: node.ttl_at(now).map(millis),
        lease: node.lease().map(|id| format!("{id:016x}")),
        file: node.clone(),
    };

    let mut entries = Vec::new();
    if node.is_kept_alive()
        && !is_permanent(node)
        && Contender::read(node).is_none()
        && !is_v3_contender(node)
    {
        entries.push(entry(node));
    }

    let (files, queue): (Vec<_>, Vec<_>) =
        node.children().filter_map(|file| Some((file, Contender::read(file)?))).unzip();
    let mut holds = true;
    for (position, (file, contender)) in files.into_iter().zip(&queue).enumerate() {
        // The queue is first come, first served, so everyone behind a waiter is waiting too.
        let ahead = queue[..position].iter().rev().copied();
        holds = holds
            && contenders::blockers(node.key(), ahead, contender.mode).is_ok_and(|keys| keys.is_empty());
        entries.push(LockListEntry {
            key: node.key().clone(),
            state: if holds { LockRole::Holds } else { LockRole::Waits },
            mode: Some(contender.mode.to_string()),
            token: Some(contender.token),
            value: String::from_utf8_lossy(contender.value).into_owned(),
            age_ms: joined_at(file.value()).map(|time| millis(now.since(time))),
            ..entry(file)
        });
    }

    // In v3, the oldest key holds the lock. An election is the same queue, but its candidates publish a value.
    let mut v3_queue: Vec<_> = node.children().filter(|file| is_v3_contender(file)).collect();
    sort::by_key(&mut v3_queue, |file| file.v3_metadata().create_revision);
    for (position, file) in v3_queue.into_iter().enumerate() {
        entries.push(LockListEntry {
            key: node.key().clone(),
            state: if position == 0 { LockRole::Holds } else { LockRole::Waits },
            mode: Some(if file.value().is_empty() { "v3-lock" } else { "v3-election" }.to_owned()),
            token: Some(Index::new(file.v3_metadata().create_revision.unsigned_abs())),
            ..entry(file)
        });
    }
    entries
}

/// Whether `file` queues for a lock or an election of etcd's v3 API. Such a key is named after its own lease.
fn is_v3_contender(file: &Node) -> bool {
    file.lease().is_some_and(|id| i64::from_str_radix(file.name(), 16) == Ok(id))
}

/// Extracts the time at which a contender joined a lock's queue from the `value` of its key. Returns `None`
/// if the id in that value contains no timestamp.
fn joined_at(value: &[u8]) -> Option<Timestamp> {
    let id = contender_id(value)?;
    if id >> 108 != contenders::ID_MARKER {
        return None;
    }
    Some(Timestamp::new((id >> 64) as u64 & contenders::ID_TIME_MASK))
}
