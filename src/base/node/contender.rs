//! The stored form of a *contender*: the key that a process creates to hold a lock or to wait for it.

use std::fmt;
use std::io::Write;

use crate::base::model::ids::Index;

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
    const FIRST_LINE_BYTES_MAX: usize = 54;
    let mut bytes = Vec::with_capacity(FIRST_LINE_BYTES_MAX + value.len());
    writeln!(bytes, "{mode} {id:032x}").expect("a vector takes any bytes");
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

/// Returns the random id in the value of a contender.
pub(crate) fn contender_id(bytes: &[u8]) -> Option<u128> {
    let id = bytes.split(|byte| b" \n".contains(byte)).nth(1)?;
    u128::from_str_radix(str::from_utf8(id).ok()?, 16).ok()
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
