//! Errors, and how to handle them.
//!
//! Calls of a store return an [`Error`]. Its variants have the details, such as the key or the current node. Most
//! programs need only three questions:
//!
//! | question | method |
//! | --- | --- |
//! | What kind of failure is it? | [`Error::kind`] |
//! | Can the same call succeed later, and is it safe to repeat? | [`Error::is_retryable`] |
//! | Might the write have happened nevertheless? | [`Error::may_have_applied`] |
//!
//! ```
//! use spinney::error::{Error, ErrorKind};
//!
//! fn claim(store: &spinney::Store, job: &str, me: &str) -> Result<bool, Error> {
//!     match store.put(job).value(me).if_absent().send() {
//!         Ok(_) => Ok(true),
//!         Err(error) if error.kind() == ErrorKind::Conflict => Ok(false),
//!         // The leader has failed during the write. Only a read tells the outcome.
//!         Err(error) if error.may_have_applied() => Ok(store.get_latest(job)?.text() == Some(me)),
//!         Err(error) => Err(error),
//!     }
//! }
//!
//! let store = spinney::Store::in_memory();
//! assert!(claim(&store, "/jobs/7", "web-1")?);
//! assert!(!claim(&store, "/jobs/7", "web-2")?);
//! # Ok::<(), Error>(())
//! ```
//!
//! Messages are for people, and can change. Log them as `{error:#}`, which adds the causes.
//!
//! The other types here are details inside an [`Error`], and the errors of the channel in a [`Watch`](crate::Watch).

use std::borrow::Cow;
use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

pub use crossbeam_channel::{RecvError, RecvTimeoutError, TryRecvError};

use crate::model::ids::Index;
use crate::model::key::Key;
pub use crate::model::key::KeyError;
#[cfg(feature = "cluster")]
pub use crate::net::{NetError, Refusal};
use crate::node::Node;
pub use crate::raft::LeaderError;
use crate::tree::TreeError;
pub use crate::wal::WalError;

/// Maximum number of characters of a value in a message.
const EXCERPT_CHARS_MAX: usize = 200;

/// Error of a call.
///
/// [`kind`](Error::kind) sorts the variants by their remedy. The tree gives the same errors on all members, and
/// [`code`](Error::code) returns etcd's number for them.
///
/// The format `{error:#}` adds the causes, such as `Permission denied` of the operating system. For `{error}`,
/// they are in [`source`](std::error::Error::source).
///
/// ```
/// use spinney::Error;
///
/// let store = spinney::Store::in_memory();
/// match store.get("/missing") {
///     Err(Error::KeyNotFound { key, .. }) => assert_eq!(key, "/missing"),
///     other => panic!("{other:?}"),
/// }
/// assert_eq!(store.get("/missing").unwrap_err().code(), Some(100));
/// ```
#[derive(Debug)]
#[non_exhaustive]
pub enum Error {
    /// The node at `key` does not exist.
    KeyNotFound {
        /// First missing part of the path.
        key: Key,
        /// Index of the tree.
        index: Index,
    },
    /// A condition does not hold. The error contains the current node, so a retry need not read it.
    CompareFailed {
        /// Key with the condition.
        key: Key,
        /// Expected and actual state in etcd's form, such as `[one != two]`.
        cause: String,
        /// Current node; `None` if it does not exist.
        current: Option<Node>,
        /// Index of the tree.
        index: Index,
    },
    /// The node at `key` is a directory, but the call needs a file.
    NotAFile {
        /// Key of the directory.
        key: Key,
        /// Index of the tree.
        index: Index,
    },
    /// The node at `key` is a file, but the call needs a directory.
    NotADirectory {
        /// Key of the file.
        key: Key,
        /// Index of the tree.
        index: Index,
    },
    /// The node at `key` exists already.
    KeyExists {
        /// Key of the existing node.
        key: Key,
        /// Index of the tree.
        index: Index,
    },
    /// The root cannot be changed.
    RootReadOnly {
        /// Index of the tree.
        index: Index,
    },
    /// The directory at `key` has children. Use [`Delete::recursive`](crate::Delete::recursive) to delete
    /// them, too.
    DirectoryNotEmpty {
        /// Key of the directory.
        key: Key,
        /// Index of the tree.
        index: Index,
    },

    /// The text is not a valid key.
    InvalidKey {
        /// Text that was given as a key. Empty if the error comes from a [`KeyError`].
        text: String,
        /// Reason why it is invalid.
        reason: KeyError,
    },
    /// A key, value or transaction exceeds a limit.
    TooLarge {
        /// Kind of data, such as `value`.
        what: &'static str,
        /// Size in bytes.
        actual: usize,
        /// Maximum size in bytes.
        limit: usize,
        /// Setting of [`Builder`](crate::Builder) that contains the limit.
        setting: &'static str,
    },
    /// Options of a request contradict each other.
    InvalidRequest {
        /// Description of the contradiction.
        reason: &'static str,
    },
    /// The history does not reach back to the requested index.
    HistoryGone {
        /// Oldest index that can be read.
        oldest: Index,
    },
    /// A check refused the content that the write would have led to. Nothing was changed.
    Refused {
        /// Key that does not fit, or the directory that was checked.
        key: Key,
        /// Reason of the check.
        reason: String,
    },
    /// The content of the store does not fit the type that the caller reads.
    Unreadable {
        /// Key that does not fit, or is missing.
        key: Key,
        /// Description of the problem.
        reason: String,
    },
    /// A lock or lease cannot be used in this way. Nothing was changed.
    InvalidLock {
        /// Key of the lock; `None` for a lease.
        key: Option<Key>,
        /// Description of the problem.
        reason: String,
    },
    /// A setting is invalid.
    InvalidSetting {
        /// Name of the setting in [`Builder`](crate::Builder).
        setting: &'static str,
        /// Description of the problem.
        reason: String,
    },
    /// This store is a mirror, and `key` is outside its prefixes. The key may well exist.
    NotMirrored {
        /// Key that was asked for.
        key: Key,
    },
    /// A member has refused the credentials of this mirror, or its user lacks a right. Nothing was changed.
    Unauthorized {
        /// Description of the problem.
        reason: String,
    },

    /// Too many writes are waiting. Nothing was changed: try again later.
    Busy,
    /// There is no space for more data. Nothing was changed. Reads and deletes still work; writes work again
    /// when there is space.
    NoSpace {
        /// File or limit that is full.
        what: String,
    },
    /// The write or linearizable read could not be completed. Unless `may_have_applied` is true, nothing was
    /// changed. [`Error::root_cause`] returns the reason.
    Unavailable {
        /// Whether the write may have been applied. If it has not been applied within `request_timeout`, it
        /// never will be, with one exception: the write was in progress when the leader and a majority
        /// stopped.
        may_have_applied: bool,
        /// Reason of the failure.
        cause: Arc<Error>,
    },
    /// The store is closed.
    Closed,
    /// The store was opened read-only.
    ReadOnly {
        /// Data directory.
        path: PathBuf,
    },
    /// This process is a fork of the one that opened the store. Only the original process can write. Nothing
    /// was changed.
    ///
    /// Reads in a fork can block forever, on a lock that another thread held at the moment of the fork. Open the
    /// store after the fork.
    Forked,
    /// The cluster has no leader, or this member does not know it: too few members can reach each other.
    /// Nothing was changed.
    NoLeader,
    /// The cluster did not answer within `request_timeout`.
    TimedOut,
    /// This mirror has no connection to a member. It keeps trying.
    NotConnected {
        /// Result of the last attempts.
        why: String,
    },
    /// The member of this mirror has answered with an error that has no variant here.
    Remote {
        /// etcd's error code, if the error has one.
        code: Option<u16>,
        /// Message of the member.
        message: String,
    },
    /// The lease has ended, or a contender has lost its place in the queue of a lock. Start again with a new
    /// one.
    LeaseLost {
        /// Key of the lease or contender.
        key: Key,
        /// Reason.
        loss: Loss,
    },
    /// A member may not support the command: it runs an earlier version, or this member has not reached it
    /// since it was started. Nothing was changed.
    NotUpgraded {
        /// Name of that member.
        member: String,
    },
    /// The leader refused to change the members or to transfer leadership. Nothing was changed.
    Denied {
        /// Reason of the leader.
        reason: LeaderError,
    },
    /// No member of the cluster has accepted this one.
    NotJoined {
        /// Answer of the last member that was asked.
        why: String,
    },
    /// This member has joined the cluster, but no leader has sent it data within `request_timeout`. Open it
    /// again to continue.
    NoDataYet {
        /// Addresses at which other members try to reach this one. The likely reason is that they cannot.
        peer_addresses: Vec<String>,
    },
    /// This initial member has an empty directory, but another member reports that it was a member before, or
    /// that the members have changed since. It has lost its data and its votes, so it must not continue under
    /// its old identity.
    ///
    /// Empty the directory and join as a new member, with `Builder::join`. If the other members cannot be
    /// reached at once, the member waits for their answers instead: see `Builder::peers`.
    Forgotten {
        /// Name of this member.
        member: String,
        /// Address of the member that reported this.
        known_at: String,
    },
    /// This member has stopped permanently: its disk has failed, its data is lost, or it was removed from the
    /// cluster. Nothing was changed.
    Stopped {
        /// Reason.
        why: String,
    },
    /// The store is not a member of a cluster.
    Alone,
    /// The connections between members cannot be set up.
    #[cfg(feature = "cluster")]
    Net(NetError),
    /// A snapshot could not be written. The log is unchanged, so no data is lost.
    NotSaved {
        /// Reason of the failure.
        why: String,
    },

    /// The operating system cannot start another thread.
    NoThread {
        /// Error of the operating system.
        source: io::Error,
    },
    /// The data directory cannot be used.
    Log(WalError),
    /// The data directory contains no lost cluster to recover. Nothing was changed.
    NothingToRecover {
        /// Data directory.
        path: PathBuf,
        /// Whether it is a cluster of one member already. Otherwise, it has never got data from its cluster.
        is_alone: bool,
    },
    /// A backup cannot be written, read or restored.
    Backup {
        /// Description of the problem.
        what: String,
        /// Error of the reader or writer, if there was one.
        source: Option<io::Error>,
    },
}

/// Group of errors with the same remedy, from [`Error::kind`]. Later versions add errors to these groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The key does not exist.
    NotFound,
    /// The tree differs from what the request needs: a condition does not hold, the key exists, a node has the wrong
    /// type, or a directory is not empty. Read it, and decide again.
    Conflict,
    /// A request, a setting or a stored value is invalid, or a guard has refused it. The same call fails again.
    Invalid,
    /// A member has refused the user of this mirror. Check its password and its roles.
    PermissionDenied,
    /// A lease or a lock has ended. Stop the work that it protected, and acquire a new one.
    LeaseLost,
    /// The store cannot serve the call now: it is busy, or has no leader. See [`Error::is_retryable`].
    Unavailable,
    /// The tree or the disk is full. Delete keys, or add space.
    NoSpace,
    /// This handle cannot write, and never will: the store is closed or read-only, or the member has stopped.
    Stopped,
    /// The data directory, a snapshot or a backup cannot be used.
    Storage,
    /// Another failure, such as a thread or socket that the operating system has refused. The message has the cause.
    Other,
}

impl Error {
    /// Group of this error. For [`Error::Unavailable`], it is that of the [`root_cause`](Error::root_cause).
    ///
    /// ```
    /// use spinney::error::ErrorKind;
    ///
    /// let store = spinney::Store::in_memory();
    /// assert_eq!(store.get("/missing").unwrap_err().kind(), ErrorKind::NotFound);
    /// store.close();
    /// assert_eq!(store.set("/a", 1).unwrap_err().kind(), ErrorKind::Stopped);
    /// ```
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Unavailable { cause, .. } => cause.kind(),
            Self::KeyNotFound { .. } => ErrorKind::NotFound,
            Self::CompareFailed { .. }
            | Self::NotAFile { .. }
            | Self::NotADirectory { .. }
            | Self::KeyExists { .. }
            | Self::DirectoryNotEmpty { .. } => ErrorKind::Conflict,
            Self::Denied { .. } if self.is_retryable() => ErrorKind::Unavailable,
            Self::RootReadOnly { .. }
            | Self::InvalidKey { .. }
            | Self::TooLarge { .. }
            | Self::InvalidRequest { .. }
            | Self::HistoryGone { .. }
            | Self::Refused { .. }
            | Self::Unreadable { .. }
            | Self::InvalidLock { .. }
            | Self::InvalidSetting { .. }
            | Self::Denied { .. }
            | Self::Alone
            | Self::NotMirrored { .. }
            | Self::NothingToRecover { .. } => ErrorKind::Invalid,
            Self::Busy
            | Self::NoLeader
            | Self::TimedOut
            | Self::NotConnected { .. }
            | Self::NotUpgraded { .. }
            | Self::NotJoined { .. }
            | Self::NoDataYet { .. } => ErrorKind::Unavailable,
            Self::Unauthorized { .. } => ErrorKind::PermissionDenied,
            Self::NoSpace { .. } => ErrorKind::NoSpace,
            Self::Closed
            | Self::LeaseLost { loss: Loss::Closed, .. }
            | Self::ReadOnly { .. }
            | Self::Forked
            | Self::Forgotten { .. }
            | Self::Stopped { .. } => ErrorKind::Stopped,
            Self::LeaseLost { .. } => ErrorKind::LeaseLost,
            Self::NotSaved { .. } | Self::Log(_) | Self::Backup { .. } => ErrorKind::Storage,
            Self::NoThread { .. } | Self::Remote { .. } => ErrorKind::Other,
            #[cfg(feature = "cluster")]
            Self::Net(error) => match error {
                NetError::Io { .. } => ErrorKind::Other,
                NetError::TimedOut | NetError::Unanswered | NetError::Broken { .. } => ErrorKind::Unavailable,
                _ => ErrorKind::Invalid,
            },
        }
    }

    /// Whether the outcome of the write is unknown. Read the key before you repeat such a write, or give the write a
    /// condition. After any other error, a put, delete or transaction has changed nothing.
    #[must_use]
    pub fn may_have_applied(&self) -> bool {
        matches!(self, Self::Unavailable { may_have_applied: true, .. })
    }

    /// etcd's error code, such as 100 for a missing key. `None` if etcd has no code for this error.
    #[must_use]
    pub fn code(&self) -> Option<u16> {
        match self {
            Self::Remote { code, .. } => *code,
            _ => self.etcd().map(|(code, _)| code),
        }
    }

    /// etcd's message for the code, such as `Key not found`.
    #[must_use]
    pub fn message(&self) -> Option<&'static str> {
        self.etcd().map(|(_, message)| message)
    }

    fn etcd(&self) -> Option<(u16, &'static str)> {
        Some(match self {
            Self::KeyNotFound { .. } => (100, "Key not found"),
            Self::CompareFailed { .. } => (101, "Compare failed"),
            Self::NotAFile { .. } => (102, "Not a file"),
            Self::NotADirectory { .. } => (104, "Not a directory"),
            Self::KeyExists { .. } => (105, "Key already exists"),
            Self::RootReadOnly { .. } => (107, "Root is read only"),
            Self::DirectoryNotEmpty { .. } => (108, "Directory not empty"),
            Self::Busy
            | Self::NoSpace { .. }
            | Self::Unavailable { .. }
            | Self::NoLeader
            | Self::NotConnected { .. }
            | Self::Stopped { .. }
            | Self::TimedOut => (300, "Raft Internal Error"),
            _ => return None,
        })
    }

    /// etcd's cause of the error, usually the key. Empty if there is none.
    #[must_use]
    pub fn cause(&self) -> &str {
        match self {
            // As in v2, the cause is empty for a compare-and-delete of the root. No other request leads here
            // with the root.
            Self::NotAFile { key, .. } if key.is_root() => "",
            Self::KeyNotFound { key, .. }
            | Self::NotAFile { key, .. }
            | Self::NotADirectory { key, .. }
            | Self::KeyExists { key, .. }
            | Self::DirectoryNotEmpty { key, .. } => key,
            Self::RootReadOnly { .. } => "/",
            Self::CompareFailed { cause, .. } => cause,
            _ => "",
        }
    }

    /// Index of the tree at the time of the error. `None` if the error is not from the tree.
    #[must_use]
    pub fn index(&self) -> Option<Index> {
        match self {
            Self::KeyNotFound { index, .. }
            | Self::CompareFailed { index, .. }
            | Self::NotAFile { index, .. }
            | Self::NotADirectory { index, .. }
            | Self::KeyExists { index, .. }
            | Self::RootReadOnly { index }
            | Self::DirectoryNotEmpty { index, .. } => Some(*index),
            _ => None,
        }
    }

    /// Whether the same call may succeed later.
    ///
    /// False if the write may have been applied: check the result before you repeat it.
    ///
    /// ```
    /// use spinney::{Error, Store};
    ///
    /// let store = Store::builder().tree_bytes(1).open()?;
    /// store.set("/a", "1")?;
    /// let full = store.set("/b", "2").unwrap_err();
    /// assert!(matches!(full, Error::NoSpace { .. }) && full.is_retryable());
    /// store.delete("/a")?;
    /// store.set("/b", "2")?;
    /// assert!(!store.get("/a").unwrap_err().is_retryable());
    /// # Ok::<(), Error>(())
    /// ```
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Busy
            | Self::NoSpace { .. }
            | Self::NoLeader
            | Self::NotConnected { .. }
            | Self::NoDataYet { .. }
            | Self::Log(WalError::InUse { .. }) => true,
            Self::Denied { reason } => {
                matches!(reason, LeaderError::NotNow | LeaderError::NotCaughtUp | LeaderError::NoLeader)
            }
            Self::Unavailable { may_have_applied, cause } => !may_have_applied && cause.is_retryable(),
            _ => false,
        }
    }

    /// Reason for an [`Error::Unavailable`], and [`Error::Closed`] for a lease that was lost because the store is
    /// closed; any other error itself. Match on it to handle a failure by its kind, such as [`Error::Closed`],
    /// [`Error::NoSpace`] or [`Error::NoLeader`].
    ///
    /// ```
    /// # use spinney::{Error, Store};
    /// # let directory = tempfile::tempdir().unwrap();
    /// # let path = directory.path().join("data");
    /// # drop(Store::open(&path)?);
    /// let store = Store::open_read_only(&path)?;
    /// let error = store.set("/a", "1").unwrap_err();
    /// assert!(matches!(error.root_cause(), Error::ReadOnly { .. }));
    /// # Ok::<(), Error>(())
    /// ```
    #[must_use]
    pub fn root_cause(&self) -> &Self {
        match self {
            Self::Unavailable { cause, .. } => cause.root_cause(),
            Self::LeaseLost { loss: Loss::Closed, .. } => &Self::Closed,
            error => error,
        }
    }
}

impl From<TreeError> for Error {
    fn from(refused: TreeError) -> Self {
        match refused {
            TreeError::KeyNotFound { key, index } => Self::KeyNotFound { key, index },
            TreeError::CompareFailed { key, mismatch, current, index } => {
                let cause = String::from_utf8_lossy(&mismatch.cause()).into_owned();
                Self::CompareFailed { key, cause, current, index }
            }
            TreeError::NotAFile { key, index } => Self::NotAFile { key, index },
            TreeError::NotADirectory { key, index } => Self::NotADirectory { key, index },
            TreeError::KeyExists { key, index } => Self::KeyExists { key, index },
            TreeError::RootReadOnly { index } => Self::RootReadOnly { index },
            TreeError::DirectoryNotEmpty { key, index } => Self::DirectoryNotEmpty { key, index },
            TreeError::TooDeep { key, index } => {
                let text = format!("{key}/{:020}", index.next().get());
                Self::InvalidKey { text, reason: KeyError::TooDeep }
            }
        }
    }
}

/// For calls of [`Key::parse`] and [`Key::join`] beside those of a store.
impl From<KeyError> for Error {
    fn from(reason: KeyError) -> Self {
        Self::InvalidKey { text: String::new(), reason }
    }
}

/// A full log becomes [`Error::NoSpace`], like other errors for lack of space.
impl From<WalError> for Error {
    fn from(error: WalError) -> Self {
        match error {
            WalError::NoSpace { .. } => Self::NoSpace { what: error.to_string() },
            error => Self::Log(error),
        }
    }
}

/// The channel of a watch ends with its store.
impl From<RecvError> for Error {
    fn from(_: RecvError) -> Self {
        Self::Closed
    }
}

#[cfg(feature = "cluster")]
impl From<NetError> for Error {
    fn from(error: NetError) -> Self {
        Self::Net(error)
    }
}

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
                write!(f, "the history reaches back only to index {oldest} (setting `history` or setting `history_bytes`)")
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
                    "{member} has an empty directory, but {known_at} reports that it was a member before, or that the members have changed: empty the directory and join as a new member"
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
            // The message contains that of the cause.
            Self::Unavailable { cause, .. } => cause.source(),
            _ => None,
        }
    }
}

/// Returns `text`, or its beginning if it is long. A value can have megabytes, and messages go to logs.
pub(crate) fn excerpt(text: &str) -> Cow<'_, str> {
    match text.char_indices().nth(EXCERPT_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]).into(),
        None => text.into(),
    }
}

/// Returns the message of an error, followed by those of its causes.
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

const _: () = {
    const fn thread_safe<T: Send + Sync + 'static>() {}
    thread_safe::<Error>();
};

/// Reason why a lease, lock or registration has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Loss {
    /// It could not be renewed in time.
    Expired,
    /// Its key was deleted or replaced by another client.
    Deleted {
        /// Key of the lease or of the lock's holder.
        key: Key,
        /// Index at which the key was found missing.
        index: Index,
    },
    /// The store is closed, or this member has stopped.
    Closed,
    /// This process has released it.
    Released,
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Expired => f.write_str("it was not renewed in time"),
            Self::Deleted { key, index } => write!(f, "{key} was deleted or replaced by index {index}"),
            Self::Closed => f.write_str("the store is closed"),
            Self::Released => f.write_str("it was released"),
        }
    }
}

impl std::error::Error for Loss {}
