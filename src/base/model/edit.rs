//! Edits: the changes of one write, with their author.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::event::Change;
use super::ids::{Index, Timestamp};

/// The maximum length of the note that can be attached to a write. This is enough for a paragraph, and still
/// fits into one log record together with the largest write.
pub const NOTE_BYTES_MAX: usize = 1 << 10;

/// A past write or transaction, as listed by [`Store::edits`](crate::Store::edits). It has all keys that the write has
/// touched, with or without a TTL, except those that a process keeps alive.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Edit {
    /// The store's index after the edit.
    pub index: Index,
    /// The store's index before the edit.
    pub previous: Index,
    /// When the edit was made, according to the store's clock.
    pub time: Timestamp,
    /// Who made the edit. `None` if it was made by a store that was given no name, or if the edit is the
    /// expiry of a directory.
    pub author: Option<Author>,
    /// The note that was attached with [`Transaction::note`](crate::Transaction::note), if any.
    pub note: Option<String>,
    /// The edit's changes in order, limited to the keys whose edits were requested. Never empty.
    pub changes: Vec<Arc<Change>>,
}

/// Who made an [`Edit`], as determined by the member that accepted the write. `Display` prints the kind and
/// the name, such as `user alice`.
///
/// A member records a user or a mirror only if it expects the write to be an edit. So if a refresh gives a TTL to
/// a permanent key that has not been replicated to this member yet, the member itself appears as the author.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Author {
    /// An authenticated user, over HTTP or through a mirror.
    User(String),
    /// The name of the member that accepted the write. Used if the write came from the application that
    /// embeds the member, or from an unauthenticated client.
    Member(String),
    /// The name of a mirror that did not log in as a user. The mirror chooses this name itself.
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
pub struct Attribution {
    /// Who made the write. In a command of the log, `None` means that the author is the member that proposed
    /// the command.
    pub author: Option<Author>,
    /// The author's comment on the write, at most [`NOTE_BYTES_MAX`] bytes long.
    pub note: Option<String>,
}
