//! Leased keys, which a running process keeps alive: how to recognize them, and the stored form of a contender.
//!
//! A revert, an import and a restore leave them alone: a copy of such a key would stand for a holder that is gone, and
//! its deletion would end a lock. The node alone decides, so the result is the same in a view, a backup and a response.

use std::fmt;

use super::Node;
use crate::base::model::ids::Index;

/// Whether `node` is a leased key: a contender for a lock, a file whose TTL was renewed, or one with a lease of etcd's
/// v3 API.
pub(crate) fn is_leased(node: &Node) -> bool {
    let has_ttl = node.deadline().is_some();
    !node.is_dir()
        && (node.lease().is_some()
            || is_renewed(has_ttl, node.created().get(), node.modified().get())
            || is_contender(node.name(), node.value()))
}

/// Whether a file with these indexes was renewed. A lease renews each key in the transaction that writes it.
pub(crate) fn is_renewed(has_ttl: bool, created: u64, modified: u64) -> bool {
    has_ttl && modified > created
}

/// Whether a file with this name and value is a contender for a lock, or a copy of one.
pub(crate) fn is_contender(name: &str, value: &[u8]) -> bool {
    decode(name, value).is_some()
}

/// Way in which a contender holds a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Alone.
    Exclusive,
    /// Together with other shared holders.
    Shared,
    /// As one of so many holders of a semaphore.
    Permit(u32),
}

/// Returns the value of a contender's key. By the random `id`, a contender finds its key if the response is lost.
pub(crate) fn encode(mode: Mode, id: u128, value: &[u8]) -> Vec<u8> {
    let mut bytes = format!("{mode} {id:032x}\n").into_bytes();
    bytes.extend_from_slice(value);
    bytes
}

/// Returns token, mode and value of a contender's key. Returns `None` if the key is something else.
pub(crate) fn decode<'a>(name: &str, bytes: &'a [u8]) -> Option<(Index, Mode, &'a [u8])> {
    let token = Some(name).filter(|name| name.len() == 20)?.parse().ok()?;
    let end = bytes.iter().position(|byte| *byte == b'\n')?;
    let (mode, id) = std::str::from_utf8(&bytes[..end]).ok()?.split_once(' ')?;
    u128::from_str_radix(id, 16).ok()?;
    Some((Index::new(token), Mode::parse(mode)?, &bytes[end + 1..]))
}

impl Mode {
    fn parse(text: &str) -> Option<Self> {
        match text {
            "exclusive" => Some(Self::Exclusive),
            "shared" => Some(Self::Shared),
            _ => text.strip_prefix("permit-of-")?.parse().ok().map(Self::Permit),
        }
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exclusive => f.write_str("exclusive"),
            Self::Shared => f.write_str("shared"),
            Self::Permit(permits) => write!(f, "permit-of-{permits}"),
        }
    }
}
