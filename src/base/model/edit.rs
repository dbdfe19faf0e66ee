//! Edits: the changes of one write, with their author.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::event::Change;
use super::ids::{Index, Timestamp};

/// Maximum length of a note. It holds a paragraph, and fits into a log record beside the largest write.
pub const NOTE_BYTES_MAX: usize = 1 << 10;

/// Write or transaction that has changed keys without a TTL, from [`Store::edits`](crate::Store::edits).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Edit {
    /// Index of the state after the edit.
    pub index: Index,
    /// Index of the state before the edit. A revert to this index undoes it.
    pub previous: Index,
    /// Log time of the edit.
    pub time: Timestamp,
    /// `None` for a store without a name, and for a directory that has expired.
    pub author: Option<Author>,
    /// Text of [`Transaction::note`](crate::Transaction::note).
    pub note: Option<String>,
    /// Changes of the keys that the caller has asked for, in order. There is at least one.
    pub changes: Vec<Arc<Change>>,
}

/// Author of an [`Edit`]. The member that accepts the write sets it. `Display` gives the kind and the name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Author {
    /// An authenticated user, over HTTP or through a mirror.
    User(String),
    /// A member: its own program, or a client without a user.
    Member(String),
    /// A mirror without a user. The mirror chooses this name itself.
    Mirror(String),
}

impl Author {
    /// Returns `user`, `member` or `mirror`.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::User(_) => "user",
            Self::Member(_) => "member",
            Self::Mirror(_) => "mirror",
        }
    }

    /// Name of the user, member or mirror.
    #[must_use]
    pub fn name(&self) -> &str {
        let (Self::User(name) | Self::Member(name) | Self::Mirror(name)) = self;
        name
    }
}

impl fmt::Display for Author {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind(), self.name())
    }
}

/// Author and note of a write.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signature {
    /// In a command, `None` stands for the member that has proposed it.
    pub author: Option<Author>,
    /// At most [`NOTE_BYTES_MAX`].
    pub note: Option<String>,
}
