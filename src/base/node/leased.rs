//! Recognizes *leased* keys, which exist only as long as a running process keeps them alive. Also defines the
//! stored form of a *contender*: the key that a process creates to hold a lock or to wait for it.
//!
//! Reverts, imports and restores leave leased keys alone. A restored copy of such a key would represent a
//! holder that no longer exists, and deleting one would release somebody's lock. Whether a key is leased
//! depends only on the node itself, so the result is the same in the live tree, in a backup and in a server's
//! response.

use std::fmt;

use super::Node;
use crate::base::model::ids::Index;

/// Whether `node` is a file that a running process keeps alive. This is the case if it represents a holder or
/// waiter of a lock, if its TTL has been renewed, or if it is attached to a lease of etcd's v3 API.
pub(crate) fn is_leased(node: &Node) -> bool {
    let has_ttl = node.deadline().is_some();
    !node.is_dir()
        && (node.lease().is_some()
            || is_renewed(has_ttl, node.created().get(), node.modified().get())
            || is_contender(node.name(), node.value()))
}

/// Whether a file counts as renewed, because it has a TTL and was modified after it was created. Keys that
/// are written through a lease match from the start, because the transaction that writes them also renews
/// them.
pub(crate) fn is_renewed(has_ttl: bool, created: u64, modified: u64) -> bool {
    has_ttl && modified > created
}

/// Whether the name and value of a file are in the format that represents a holder or waiter of a lock. A
/// copy of such a file matches, too.
pub(crate) fn is_contender(name: &str, value: &[u8]) -> bool {
    decode_contender(name, value).is_some()
}

/// The way in which a process holds a lock, or wants to hold it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LockMode {
    /// Nobody else may hold the lock at the same time.
    Exclusive,
    /// Other shared holders may hold the lock at the same time.
    Shared,
    /// The lock is a semaphore with this many permits, and the holder takes one of them.
    Permit(u32),
}

/// Encodes the value of the key that a process creates to queue for a lock. The random `id` lets the process
/// find its key again if the response to its write is lost.
pub(crate) fn encode_contender(mode: LockMode, id: u128, value: &[u8]) -> Vec<u8> {
    let mut bytes = format!("{mode} {id:032x}\n").into_bytes();
    bytes.extend_from_slice(value);
    bytes
}

/// Decodes the file of a lock's holder or waiter. Returns the fencing token, which is the index in the file's
/// name, the lock mode, and the holder's own value. Returns `None` if the file is not in this format.
pub(crate) fn decode_contender<'a>(name: &str, bytes: &'a [u8]) -> Option<(Index, LockMode, &'a [u8])> {
    if name.len() != 20 {
        return None;
    }
    let token = name.parse().ok()?;

    // The first line contains the mode and the random id. The holder's value follows.
    let end = bytes.iter().position(|byte| *byte == b'\n')?;
    let (mode, id) = std::str::from_utf8(&bytes[..end]).ok()?.split_once(' ')?;
    u128::from_str_radix(id, 16).ok()?;
    Some((Index::new(token), LockMode::parse(mode)?, &bytes[end + 1..]))
}

impl LockMode {
    fn parse(text: &str) -> Option<Self> {
        match text {
            "exclusive" => Some(Self::Exclusive),
            "shared" => Some(Self::Shared),
            _ => text.strip_prefix("permit-of-")?.parse().ok().map(Self::Permit),
        }
    }
}

impl fmt::Display for LockMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exclusive => f.write_str("exclusive"),
            Self::Shared => f.write_str("shared"),
            Self::Permit(permits) => write!(f, "permit-of-{permits}"),
        }
    }
}
