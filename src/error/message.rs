//! How an [`Error`] is displayed, and how it exposes its underlying causes.

use std::borrow::Cow;
use std::fmt;

use super::{Error, KeyError, LeaderError, Loss, WalError};
use crate::base::options::{EDITS, HISTORY_BYTES, PREFIXES, StoreOption, hint};

/// Error messages quote at most this many characters of a key or value.
const EXCERPT_CHARS_MAX: usize = 200;

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if f.alternate() {
            return f.write_str(&explain(self));
        }
        match self {
            Self::KeyNotFound { key, .. } => write!(f, "key not found: {key}"),
            Self::CompareFailed { key, cause, .. } if cause.is_empty() => write!(f, "compare failed: {key}"),
            Self::CompareFailed { key, cause, .. } => write!(f, "compare failed: {key} {}", excerpt(cause)),
            Self::NotAFile { key, .. } => write!(f, "not a file: {key}"),
            Self::NotADirectory { key, .. } => write!(f, "not a directory: {key}"),
            Self::KeyExists { key, .. } => write!(f, "key already exists: {key}"),
            Self::RootReadOnly { .. } => f.write_str("the root is read only"),
            Self::DirectoryNotEmpty { key, .. } => write!(f, "directory not empty: {key}"),
            Self::InvalidKey { text, reason } if text.is_empty() => write!(f, "the key {reason}"),
            Self::InvalidKey { text, reason } => write!(f, "key {:?} {reason}", excerpt(text)),
            Self::TooLarge { what, actual, limit, setting } => {
                let hint = hint(StoreOption::named(setting).as_slice());
                write!(f, "{what} of {actual} bytes exceeds the limit of {limit}{hint}")
            }
            Self::InvalidRequest { reason } => f.write_str(reason),
            Self::HistoryGone { oldest } => {
                write!(f, "the history reaches back only to index {oldest}{}", hint(&[EDITS, HISTORY_BYTES]))
            }
            Self::Refused { key, reason } => write!(f, "refused: {key}: {reason}"),
            Self::Unreadable { key, reason } => write!(f, "cannot read {key}: {reason}"),
            Self::InvalidLock { key: Some(key), reason } => write!(f, "lock {key}: {reason}"),
            Self::InvalidLock { key: None, reason } => write!(f, "lease: {reason}"),
            Self::InvalidSetting { setting, reason } => match StoreOption::named(setting) {
                Some(option) if option.method == Some(setting) => write!(f, "{option} {reason}"),
                Some(_) => write!(f, "option `{setting}` {reason}"),
                None => write!(f, "`{setting}` {reason}"),
            },
            Self::NotMirrored { key } => {
                write!(f, "{key} is not mirrored: add it to the mirror's prefixes{}", hint(&[PREFIXES]))
            }
            Self::Unauthorized { reason } => write!(f, "not authorized: {reason}"),
            Self::NotConnected { why } => write!(f, "not connected to a member: {why}"),
            Self::Remote { message, .. } => f.write_str(message),
            Self::Busy => f.write_str("too many writes are waiting: try again later"),
            Self::Contended => f.write_str(
                "other writers kept changing the same keys, so every attempt conflicted: try again later, \
                 and keep the closure of a transaction or an update under a millisecond",
            ),
            Self::NotReady { why } => write!(f, "the store is not ready: {why}"),
            Self::NoSpace { what } => write!(f, "no space: {what}"),
            Self::Unavailable { may_have_applied: true, cause } => {
                write!(f, "the outcome of the write is unknown: it may have been applied: {cause}")
            }
            Self::Unavailable { cause, .. } => write!(f, "the store is unavailable: {cause}"),
            Self::Closed => f.write_str("the store is closed"),
            Self::ReadOnly { path } => write!(f, "{} was opened read-only", path.display()),
            Self::Forked => f.write_str(
                "this process is a fork of the one that opened the store: write in that process, or open the store after the fork",
            ),
            Self::NoLeader => f.write_str("the cluster has no leader"),
            Self::TimedOut => f.write_str("the cluster did not answer in time"),
            Self::LeaseLost { key, loss } => write!(f, "the lease of {key} is lost: {loss}"),
            Self::NotUpgraded { member } => write!(
                f,
                "member {member} runs an earlier version, which cannot do this, or has not been reached yet: upgrade or start it first"
            ),
            Self::Denied { reason } => write!(f, "the leader refuses: {reason}"),
            Self::NoDataYet { peer_addresses } => write!(
                f,
                "this member has joined the cluster, but no leader has sent it data: check that the other members can reach it at {}",
                peer_addresses.join(" or ")
            ),
            Self::NotJoined { why } => write!(f, "no member of the cluster has accepted this one: {why}"),
            Self::Forgotten { member, known_at } => {
                write!(
                    f,
                    "{member} has an empty directory, but {known_at} reports that it was a member before, or that the members have changed: delete the directory, which has recorded this start and holds no keys, and join as a new member"
                )
            }
            Self::Stopped { why } => f.write_str(why),
            Self::Alone => f.write_str("this store is not a member of a cluster"),
            #[cfg(feature = "cluster")]
            Self::Net(error) => error.fmt(f),
            Self::NotSaved { why } => write!(f, "the snapshot failed: {why}"),
            Self::NoThread { .. } => f.write_str("cannot start a thread"),
            Self::Log(error) => error.fmt(f),
            Self::NothingToRecover { path, is_alone: true } => {
                write!(f, "there is nothing to recover in {}: the member is a cluster of one already", path.display())
            }
            Self::NothingToRecover { path, is_alone: false } => {
                write!(
                    f,
                    "there is nothing to recover in {}: the member has never heard from its cluster",
                    path.display()
                )
            }
            Self::Backup { what, .. } => f.write_str(what),
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::NoThread { source } => Some(source),
            Self::Log(error) => error.source(),
            #[cfg(feature = "cluster")]
            Self::Net(error) => error.source(),
            Self::Backup { source: Some(source), .. } => Some(source),
            // Skip `cause` itself, because this error's message already includes its text.
            Self::Unavailable { cause, .. } => cause.source(),
            _ => None,
        }
    }
}

/// Implements `Debug` for public error types as their message with its causes. A `main` that returns an error
/// prints its `Debug` text, and so does `unwrap`, and a derived text would lack the explanation and the
/// remedy.
macro_rules! debug_as_message {
    ($($error:ty),+) => {$(
        /// Prints the message with its causes, so that an error which `main` returns is readable.
        impl fmt::Debug for $error {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&explain(self))
            }
        }
    )+};
}

debug_as_message!(Error, LeaderError, WalError);
#[cfg(feature = "cluster")]
debug_as_message!(super::NetError);

/// Prints a whole sentence, whereas `Display` prints only the part that follows the key.
impl fmt::Debug for KeyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the key {self}")
    }
}

/// Prints a whole sentence, whereas `Display` prints only the reason.
impl fmt::Debug for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the lease is lost: {self}")
    }
}

/// Returns `text`, truncated if it is long. Error messages end up in logs, so they must not quote values that
/// are megabytes in size.
pub(crate) fn excerpt(text: &str) -> Cow<'_, str> {
    match text.char_indices().nth(EXCERPT_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]).into(),
        None => text.into(),
    }
}

/// Joins the message of `error` and the messages of all its underlying causes with colons.
pub(crate) fn explain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text.push_str(": ");
        text.push_str(&cause.to_string());
        source = cause.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;
    use crate::base::model::ids::Index;
    use crate::base::model::key::Key;

    /// Returns what a `main` prints after `Error: ` if it returns `error` in a box.
    fn printed(error: impl Into<Box<dyn std::error::Error>>) -> String {
        format!("{:?}", error.into())
    }

    #[test]
    fn main_prints_the_message_and_the_causes_of_each_public_error() {
        let source = io::Error::other("too many threads");
        assert_eq!(printed(Error::NoThread { source }), "cannot start a thread: too many threads");
        assert_eq!(printed(LeaderError::Pointless), "the change has no effect, or would leave no voter");
        assert_eq!(printed(Loss::Expired), "the lease is lost: it was not renewed in time");
        assert_eq!(printed(KeyError::Empty), Error::from(KeyError::Empty).to_string());

        let corruption = || WalError::corrupt(std::path::PathBuf::from("log"), 0_u64, "a bad checksum");
        assert_eq!(printed(corruption()), corruption().to_string());

        let problem = crate::settings::Problem {
            key: Key::parse("/a").unwrap(),
            index: Index::new(1),
            reason: "bad".to_owned(),
        };
        assert_eq!(printed(problem), "/a: bad");

        #[cfg(feature = "cluster")]
        assert_eq!(printed(crate::error::NetError::TimedOut), "the member did not respond in time");
    }
}
