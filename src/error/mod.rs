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

mod kind;
mod message;

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

pub use crossbeam_channel::{RecvError, RecvTimeoutError, TryRecvError};

use crate::base::model::ids::Index;
use crate::base::model::key::Key;
pub use crate::base::model::key::KeyError;
use crate::base::node::Node;
#[cfg(feature = "cluster")]
pub use crate::consensus::net::{NetError, Refusal};
pub use crate::consensus::raft::LeaderError;
pub use crate::consensus::wal::WalError;
use crate::state::tree::TreeError;
pub use kind::ErrorKind;
pub(crate) use message::{excerpt, explain};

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
    ///
    /// A mirror returns this while its cluster has lost data, and continues if that data is restored.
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

impl Error {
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
