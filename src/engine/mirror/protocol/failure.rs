//! Errors in frames.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::error::{Error, explain};
use crate::state::tree::NodeImage;

/// Texts of [`Error::TooLarge`] that a mirror knows.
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

/// An [`Error`] of a member, as its mirror gets it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// `may_have_applied` of an [`Error::Unavailable`], whose root cause is `reason`.
    unavailable: Option<bool>,
    reason: Reason,
}

/// Variants of [`Error`] by which callers decide, with their fields in the same order.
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
    /// The member is closed or has stopped, which says nothing about the mirror's own store.
    Gone(String),
}

/// Node that is encoded without its children: those of the root include the hashes of passwords.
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

impl From<Error> for Failure {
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
            Error::Busy => Reason::Busy,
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

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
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
                let (what, setting) = (known(&what), known(&setting));
                let (what, setting) = (what.unwrap_or("write"), setting.unwrap_or("transaction_bytes"));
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
