//! What a node is: plain data, kept alive by a process, or part of a queue, and whether its value is secret.
//!
//! A write states these [`Facts`], and the node records them. The history, undo, revert, the CLI, mirrors and the web
//! page all ask this module, and never look at the shape of a key. Only the nodes that 0.11 has written have no facts,
//! and [`unrecorded`](super::unrecorded) answers for them.
//!
//! | the node | history and undo | revert, export and import |
//! | --- | --- | --- |
//! | is data, with or without a TTL | include it | include it |
//! | is kept alive | leave it alone | leave it alone |
//! | belongs to a queue | include it | write the queue as a whole, or leave it alone |
//!
//! A copy of a key that is kept alive would stand for a holder that does not exist, and deleting one would release
//! somebody's lock.

use serde::{Deserialize, Serialize};

use super::{Node, unrecorded};
use crate::base::model::key;

/// The directories of a queue. `queue/layout.rs` describes their content.
pub(crate) const TASKS_NAME: &str = "tasks";
pub(crate) const TICKETS_NAME: &str = "order";
pub(crate) const CLAIMS_NAME: &str = "claims";
pub(crate) const WORKERS_NAME: &str = "workers";

/// The file in the part `claims` that is rewritten whenever a task returns to its group.
pub(crate) const RETRIED_NAME: &str = "_retried";

/// What a node is used for. The numbers are part of the stored formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// An ordinary file or directory, with or without a TTL.
    Data = 1,
    /// A file that exists only as long as a process renews its TTL.
    KeptAlive = 2,
    /// One of the directories of which a queue consists. Its parent is the queue.
    QueuePart = 3,
    /// A node that a queue has written below one of its parts. Inserting it makes the directory above a part.
    InQueue = 4,
}

/// A node's [`Role`], and whether its value is secret. Both fit into a byte that a node has to spare.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "u8", into = "u8")]
pub struct Facts(u8);

impl Facts {
    /// Version 0.11 or an earlier one has written the node, or has sent the write.
    pub const UNRECORDED: Self = Self(0);

    /// The facts of an ordinary write.
    pub const DATA: Self = Self::of(Role::Data);

    const SECRET_BIT: u8 = 1 << 3;

    /// Returns the facts of a node with this `role` whose value is not secret.
    #[must_use]
    pub const fn of(role: Role) -> Self {
        Self(role as u8)
    }

    /// Returns `None` for [`Facts::UNRECORDED`].
    #[must_use]
    #[inline]
    pub const fn role(self) -> Option<Role> {
        match self.0 & !Self::SECRET_BIT {
            1 => Some(Role::Data),
            2 => Some(Role::KeptAlive),
            3 => Some(Role::QueuePart),
            4 => Some(Role::InQueue),
            _ => None,
        }
    }

    /// Whether the value was written as a secret.
    #[must_use]
    #[inline]
    pub const fn is_secret(self) -> bool {
        self.0 & Self::SECRET_BIT != 0
    }

    /// Returns these facts with the value marked as secret, if `is_secret` is set. A mark is never removed.
    #[must_use]
    #[inline]
    pub const fn secret_if(self, is_secret: bool) -> Self {
        match (is_secret, self.role()) {
            (false, _) => self,
            (true, Some(_)) => Self(self.0 | Self::SECRET_BIT),
            (true, None) => Self(Self::DATA.0 | Self::SECRET_BIT),
        }
    }

    #[inline]
    pub(crate) const fn is_recorded(self) -> bool {
        self.0 != Self::UNRECORDED.0
    }
}

impl From<Facts> for u8 {
    fn from(facts: Facts) -> Self {
        facts.0
    }
}

impl TryFrom<u8> for Facts {
    type Error = &'static str;

    fn try_from(byte: u8) -> Result<Self, Self::Error> {
        let facts = Self(byte);
        if facts.is_recorded() && facts.role().is_none() {
            Err("a node has an unknown role")
        } else {
            Ok(facts)
        }
    }
}

impl std::fmt::Debug for Facts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.role() {
            Some(role) if self.is_secret() => write!(f, "secret {role:?}"),
            Some(role) => role.fmt(f),
            None => f.write_str("Unrecorded"),
        }
    }
}

impl Node {
    /// Whether this is a file that a process keeps alive: for a lock, a lease, a registration or a job, with a lease of
    /// etcd's v3 API, or by renewing its TTL.
    #[inline]
    pub(crate) fn is_kept_alive(&self) -> bool {
        self.lease().is_some()
            || self
                .facts()
                .role()
                .map_or_else(|| unrecorded::is_kept_alive(self), |role| role == Role::KeptAlive)
    }

    /// Whether the value was written as a secret, or has replaced one. Settings and tables also declare keys as secret
    /// whoever writes them, so ask `Outline::masks` before you show a value.
    pub(crate) fn is_secret(&self) -> bool {
        self.facts().is_secret()
    }

    /// Whether this is the directory of a queue, even of a drained one. It may have other children besides its parts.
    pub(crate) fn is_queue(&self) -> bool {
        let is_recorded_part =
            |name| self.child(name).is_some_and(|part| part.facts().role() == Some(Role::QueuePart));
        is_recorded_part(TICKETS_NAME) || is_recorded_part(TASKS_NAME) || unrecorded::is_queue(self)
    }

    /// Whether the child `name` of this directory is a part of a queue, or would be if it existed.
    pub(crate) fn has_queue_part(&self, name: &str) -> bool {
        is_name_of_queue_part(name) && self.is_queue()
    }

    /// Returns the queue to which the key at `path` below this root belongs. The key need not exist. A queue's own
    /// directory does not belong to the queue, because it can hold other keys, too.
    pub(crate) fn queue_above(&self, path: &str) -> Option<&Self> {
        let mut dir = self;
        for name in key::parts(path) {
            if dir.has_queue_part(name) {
                return Some(dir);
            }
            dir = dir.child(name)?;
        }
        None
    }

    /// Returns the queue below this root in whose `part` the key at `path` lies directly. The key need not exist.
    pub(crate) fn queue_of_entry(&self, path: &str, part: &str) -> Option<&Self> {
        let dir = key::parent(path).filter(|dir| key::name(dir) == part)?;
        self.descendant(key::parent(dir)?).filter(|queue| queue.is_queue())
    }
}

/// Whether a queue has a part with this `name`.
pub(crate) fn is_name_of_queue_part(name: &str) -> bool {
    [TASKS_NAME, TICKETS_NAME, CLAIMS_NAME, WORKERS_NAME].contains(&name)
}
