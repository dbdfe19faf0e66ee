//! How an [`Error`] is displayed, and how it exposes its underlying causes.

use std::borrow::Cow;
use std::fmt;

use super::Error;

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
                write!(f, "{what} of {actual} bytes exceeds the limit of {limit} (setting `{setting}`)")
            }
            Self::InvalidRequest { reason } => f.write_str(reason),
            Self::HistoryGone { oldest } => {
                write!(f, "the history reaches back only to index {oldest} (setting `edits` or setting `history_bytes`)")
            }
            Self::Refused { key, reason } => write!(f, "refused: {key}: {reason}"),
            Self::Unreadable { key, reason } => write!(f, "cannot read {key}: {reason}"),
            Self::InvalidLock { key: Some(key), reason } => write!(f, "lock {key}: {reason}"),
            Self::InvalidLock { key: None, reason } => write!(f, "lease: {reason}"),
            Self::InvalidSetting { setting, reason } => write!(f, "setting `{setting}` {reason}"),
            Self::NotMirrored { key } => {
                write!(f, "{key} is not mirrored: add it to the prefixes with `Connector::mirror`")
            }
            Self::Unauthorized { reason } => write!(f, "not authorized: {reason}"),
            Self::NotConnected { why } => write!(f, "not connected to a member: {why}"),
            Self::Remote { message, .. } => f.write_str(message),
            Self::Busy => f.write_str("too many writes are waiting: try again later"),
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
                    "{member} has an empty directory, but {known_at} reports that it was a member before, or that the members have changed: delete the directory, which has recorded this start, and join as a new member"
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
