//! Converts a member's errors to a form that can be sent to a mirror, and back.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::error::{Error, explain};
use crate::state::tree::NodeImage;

/// The strings that a mirror recognizes in the fields `what` and `setting` of [`Error::TooLarge`]. Those
/// fields are `&'static str`, so a received string has to be looked up here.
const SIZE_TEXTS: &[&str] = &[
    "key",
    "value",
    "value to compare with",
    "value with one to compare with",
    "transaction",
    "key_bytes",
    "value_bytes",
    "transaction_bytes",
    "segment_bytes",
];

/// An [`Error`] in the serializable form in which a member sends it to a mirror.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentError {
    /// If the error was [`Error::Unavailable`], this is its `may_have_applied` flag, and `reason` is its root
    /// cause. `None` for all other errors.
    unavailable: Option<bool>,
    reason: Reason,
}

impl SentError {
    /// The node that this error shows, if any.
    #[cfg(feature = "http")]
    pub(super) fn node_mut(&mut self) -> Option<&mut Node> {
        if let Reason::CompareFailed(_, _, Some(Childless(node)), _) = &mut self.reason {
            Some(node)
        } else {
            None
        }
    }
}

/// Serializable copies of the [`Error`] variants that callers match on. The fields are in the same order as
/// in `Error`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Reason {
    /// Any other error: its code and its message.
    Other(Option<u16>, String),
    KeyNotFound(Key, Index),
    CompareFailed(Key, String, Option<Childless>, Index),
    NotAFile(Key, Index),
    NotADirectory(Key, Index),
    KeyExists(Key, Index),
    RootReadOnly(Index),
    DirectoryNotEmpty(Key, Index),
    TooLarge(String, u64, u64, String),
    HistoryGone(Index),
    Refused(Key, String),
    Unauthorized(String),
    NotUpgraded(String),
    Busy,
    NoSpace(String),
    NoLeader,
    TimedOut,
    /// The member is closing or has stopped. The mirror reports this as [`Error::NotConnected`], because its
    /// own store is still open.
    Gone(String),
}

/// A node that is serialized without its children. Otherwise an error about the root would reveal the
/// password hashes that are stored below it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Childless(Node);

impl Serialize for Childless {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        NodeImage::of(&self.0).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Childless {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        NodeImage::deserialize(deserializer).map(|image| Self(image.into_node()))
    }
}

impl From<Error> for SentError {
    fn from(error: Error) -> Self {
        let unavailable = match error {
            Error::Unavailable { may_have_applied, .. } => Some(may_have_applied),
            _ => None,
        };
        let reason = match error.root_cause() {
            Error::KeyNotFound { key, index } => Reason::KeyNotFound(key.clone(), *index),
            Error::CompareFailed { key, cause, current, index } => {
                let current = current.as_ref().map(|node| Childless(node.without_children()));
                Reason::CompareFailed(key.clone(), cause.clone(), current, *index)
            }
            Error::NotAFile { key, index } => Reason::NotAFile(key.clone(), *index),
            Error::NotADirectory { key, index } => Reason::NotADirectory(key.clone(), *index),
            Error::KeyExists { key, index } => Reason::KeyExists(key.clone(), *index),
            Error::RootReadOnly { index } => Reason::RootReadOnly(*index),
            Error::DirectoryNotEmpty { key, index } => Reason::DirectoryNotEmpty(key.clone(), *index),
            &Error::TooLarge { what, actual, limit, setting } => {
                Reason::TooLarge(what.to_owned(), actual as u64, limit as u64, setting.to_owned())
            }
            Error::HistoryGone { oldest } => Reason::HistoryGone(*oldest),
            Error::Refused { key, reason } => Reason::Refused(key.clone(), reason.clone()),
            Error::Unauthorized { reason } => Reason::Unauthorized(reason.clone()),
            Error::NotUpgraded { member } => Reason::NotUpgraded(member.clone()),
            Error::Busy | Error::Contended => Reason::Busy,
            Error::NoSpace { what } => Reason::NoSpace(what.clone()),
            Error::NoLeader => Reason::NoLeader,
            Error::TimedOut => Reason::TimedOut,
            Error::Closed => Reason::Gone("the member is closing".to_owned()),
            Error::Stopped { why } => Reason::Gone(format!("the member has stopped: {why}")),
            other => Reason::Other(other.code(), explain(other)),
        };
        Self { unavailable, reason }
    }
}

impl From<SentError> for Error {
    fn from(failure: SentError) -> Self {
        let error = match failure.reason {
            Reason::Other(code, message) => Self::Remote { code, message },
            Reason::KeyNotFound(key, index) => Self::KeyNotFound { key, index },
            Reason::CompareFailed(key, cause, current, index) => {
                Self::CompareFailed { key, cause, current: current.map(|node| node.0), index }
            }
            Reason::NotAFile(key, index) => Self::NotAFile { key, index },
            Reason::NotADirectory(key, index) => Self::NotADirectory { key, index },
            Reason::KeyExists(key, index) => Self::KeyExists { key, index },
            Reason::RootReadOnly(index) => Self::RootReadOnly { index },
            Reason::DirectoryNotEmpty(key, index) => Self::DirectoryNotEmpty { key, index },
            Reason::TooLarge(what, actual, limit, setting) => {
                let known = |text: &str| SIZE_TEXTS.iter().copied().find(|known| *known == text);
                let size = |bytes| usize::try_from(bytes).unwrap_or(usize::MAX);
                let what = known(&what).unwrap_or("write");
                let setting = known(&setting).unwrap_or("transaction_bytes");
                Self::TooLarge { what, actual: size(actual), limit: size(limit), setting }
            }
            Reason::HistoryGone(oldest) => Self::HistoryGone { oldest },
            Reason::Refused(key, reason) => Self::Refused { key, reason },
            Reason::Unauthorized(reason) => Self::Unauthorized { reason },
            Reason::NotUpgraded(member) => Self::NotUpgraded { member },
            Reason::Busy => Self::Busy,
            Reason::NoSpace(what) => Self::NoSpace { what },
            Reason::NoLeader => Self::NoLeader,
            Reason::TimedOut => Self::TimedOut,
            Reason::Gone(why) => Self::NotConnected { why },
        };
        match failure.unavailable {
            Some(may_have_applied) => Self::Unavailable { may_have_applied, cause: Arc::new(error) },
            None => error,
        }
    }
}
