//! Errors, and how to handle them.
//!
//! The methods of a store fail with an [`Error`]. Its variants contain the details, such as the key or the
//! current node. Most applications need not match on them, and only ask three questions:
//!
//! | question | method |
//! | --- | --- |
//! | What kind of failure is it? | [`Error::kind`] |
//! | Can the same call succeed later, and is it safe to retry? | [`Error::is_retryable`] |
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
//! Messages are for people, and can change. Log them as `{error:#}`, which adds the causes. `Debug` prints
//! the same text, so `main` can simply return an error.
//!
//! The other types in this module either appear inside an [`Error`], or are returned when you receive from a
//! [`Watch`](crate::Watch).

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
use crate::base::options::StoreOption;
#[cfg(feature = "cluster")]
pub use crate::consensus::net::{NetError, Refusal};
pub use crate::consensus::raft::LeaderError;
pub use crate::consensus::wal::WalError;
use crate::state::tree::TreeError;
pub(crate) use message::{excerpt, explain};

/// Error that the methods of a store return.
///
/// [`kind`](Error::kind) groups the variants by what the caller should do. Errors about the stored keys, such
/// as a missing key, are the same on all members, and [`code`](Error::code) returns etcd's number for them.
///
/// The format `{error:#}` appends the underlying causes, such as the operating system's `Permission denied`.
/// The format `{error}` leaves them out, and you can get them from [`source`](std::error::Error::source).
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
#[non_exhaustive]
pub enum Error {
    /// The node at `key` does not exist.
    KeyNotFound {
        /// The path up to its first missing part: `/a` for a read of `/a/b/c` in an empty store.
        key: Key,
        /// The store's index (its change counter) when the request failed.
        index: Index,
    },
    /// A condition does not hold. The error contains the current node, so a retry need not read it.
    CompareFailed {
        /// Key whose condition does not hold.
        key: Key,
        /// Expected and actual state in etcd's form, such as `[one != two]`.
        cause: String,
        /// Current node; `None` if it does not exist.
        current: Option<Node>,
        /// The store's index (its change counter) when the request failed.
        index: Index,
    },
    /// The node at `key` is a directory, but the call needs a file.
    NotAFile {
        /// Key of the directory.
        key: Key,
        /// The store's index (its change counter) when the request failed.
        index: Index,
    },
    /// The node at `key` is a file, but the call needs a directory.
    NotADirectory {
        /// Key of the file.
        key: Key,
        /// The store's index (its change counter) when the request failed.
        index: Index,
    },
    /// The node at `key` exists already.
    KeyExists {
        /// Key of the existing node.
        key: Key,
        /// The store's index (its change counter) when the request failed.
        index: Index,
    },
    /// The root cannot be changed.
    RootReadOnly {
        /// The store's index (its change counter) when the request failed.
        index: Index,
    },
    /// The directory at `key` has children. Use [`Delete::recursive`](crate::Delete::recursive) to delete
    /// them, too.
    DirectoryNotEmpty {
        /// Key of the directory.
        key: Key,
        /// The store's index (its change counter) when the request failed.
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
        /// What was too large, such as `key` or `value`.
        what: &'static str,
        /// Size in bytes.
        actual: usize,
        /// Maximum size in bytes.
        limit: usize,
        /// Name of the [`Builder`](crate::Builder) method that sets the limit, which is also its name in a URL.
        setting: &'static str,
    },
    /// The request cannot be executed as given, for example because its options contradict each other.
    InvalidRequest {
        /// What is wrong with the request.
        reason: &'static str,
    },
    /// The history does not reach back to the requested index.
    HistoryGone {
        /// Oldest index that can be read.
        oldest: Index,
    },
    /// A validator, such as a [guard](crate::Store::guard), has refused the content that the write would have
    /// produced, or a [put without a value](crate::Put::value) would have erased one. Nothing was changed.
    Refused {
        /// Key whose value is invalid, or the directory that was checked.
        key: Key,
        /// Why the validator refused the write.
        reason: String,
    },
    /// The stored keys cannot be deserialized into the Rust type that the caller asked for.
    Unreadable {
        /// Key that is missing, or whose value does not match the type.
        key: Key,
        /// Description of the problem.
        reason: String,
    },
    /// A request for a lock or lease is invalid, for example because its TTL is too short. Nothing was
    /// changed.
    InvalidLock {
        /// Key of the lock; `None` for a lease.
        key: Option<Key>,
        /// Description of the problem.
        reason: String,
    },
    /// An option for opening the store, or the schedule of a job, is invalid.
    InvalidSetting {
        /// Name of the option in [`Builder`](crate::Builder), or in a [URL](crate::Store::open_url).
        /// For a job, it is `schedule`.
        setting: &'static str,
        /// Description of the problem.
        reason: String,
    },
    /// This store is a mirror, which copies only some prefixes of the tree, and `key` is outside them. The
    /// key may still exist in the cluster.
    NotMirrored {
        /// The requested key.
        key: Key,
    },
    /// The server has refused the credentials of this store (a mirror), or the user lacks a permission.
    /// Nothing was changed.
    Unauthorized {
        /// Description of the problem.
        reason: String,
    },

    /// Too many writes are waiting. Nothing was changed: try again later.
    Busy,
    /// Other writers have kept changing the keys that the call depends on. Nothing was changed: try again later.
    ///
    /// If a member runs the call for a mirror, as for a revert, the mirror gets [`Error::Busy`].
    Contended,
    /// The store should get no requests at present. [`Store::ready`](crate::Store::ready) returns this.
    NotReady {
        /// Description of the problem.
        why: String,
    },
    /// There is no space for more data. Nothing was changed. Reads and deletes still work; writes work again
    /// when there is space.
    NoSpace {
        /// Describes the file or the limit that has run out of space.
        what: String,
    },
    /// The write or linearizable read could not be completed. Unless `may_have_applied` is true, nothing was
    /// changed. [`Error::root_cause`] returns the reason.
    Unavailable {
        /// True if the outcome of the write is unknown. A write that has not been applied within
        /// `request_timeout` never will be, unless the leader and a quorum stopped while it was in progress.
        may_have_applied: bool,
        /// The underlying failure, such as [`Error::NoLeader`].
        cause: Arc<Error>,
    },
    /// The store is closed.
    Closed,
    /// The store was opened read-only.
    ReadOnly {
        /// Data directory.
        path: PathBuf,
    },
    /// This process is a fork of the process that opened the store. Only the original process can write.
    /// Nothing was changed.
    ///
    /// Reads in a fork can block forever, on a lock that another thread held at the moment of the fork. Open
    /// the store after the fork.
    Forked,
    /// The cluster has no leader, or this member does not know it: too few members can reach each other.
    ///
    /// This can be the [cause](Error::root_cause) of a write whose outcome is unknown. Before you retry, call
    /// [`Error::may_have_applied`] on the error that the write has returned.
    NoLeader,
    /// The cluster did not respond within `request_timeout`.
    TimedOut,
    /// This store is a mirror, and is not connected to any member of the cluster. An open mirror keeps trying
    /// to reconnect.
    NotConnected {
        /// Why the latest attempts to connect have failed.
        why: String,
    },
    /// This store is a mirror, and the member that it forwarded the request to has responded with an error
    /// that matches no other variant.
    Remote {
        /// etcd's error code, if the error has one.
        code: Option<u16>,
        /// Error message that the member sent.
        message: String,
    },
    /// A lease has ended, or a caller that was waiting for a lock has lost its place in the queue. Create a
    /// new lease, or acquire the lock again.
    LeaseLost {
        /// Key of the lease, or of the caller's entry in the lock's queue.
        key: Key,
        /// Why the lease or the place in the queue was lost.
        loss: Loss,
    },
    /// The request requires a feature that a server lacks, because it runs an earlier version. Nothing was changed.
    NotUpgraded {
        /// Name of the member whose version is too old.
        member: String,
    },
    /// The leader refused to change the membership or to transfer leadership. Nothing was changed.
    Denied {
        /// Why the leader refused.
        reason: LeaderError,
    },
    /// This member tried to join a cluster, but no existing member has accepted it.
    NotJoined {
        /// Response of the last member that was contacted.
        why: String,
    },
    /// This member has joined the cluster, but no leader has sent it data within `request_timeout`. Open it
    /// again to continue.
    NoDataYet {
        /// Addresses that this member advertises to its peers. Most likely, the leader cannot reach them.
        peer_addresses: Vec<String>,
    },
    /// This member was started with an empty directory to form a new cluster, but a peer reports that it was
    /// a member before, or that the membership has changed since. It no longer knows what it stored or how it
    /// voted, so it must not continue under its old identity.
    ///
    /// Empty the directory and join as a new member, with `Builder::join`. If the other members cannot be
    /// reached at once, the member waits for their responses instead: see `Builder::peers`.
    Forgotten {
        /// Name of this member.
        member: String,
        /// Address of the peer that knows the existing cluster.
        known_at: String,
    },
    /// This member has stopped permanently: its disk has failed, its data is lost, or it was removed from the
    /// cluster.
    ///
    /// This can be the [cause](Error::root_cause) of a write whose outcome is unknown. Before you retry at
    /// another member, call [`Error::may_have_applied`] on the error that the write has returned.
    ///
    /// A mirror returns this error while its servers lack data that it has already seen. It resumes if that
    /// data is restored.
    Stopped {
        /// Why the member has stopped.
        why: String,
    },
    /// The store is not a member of a cluster.
    Alone,
    /// The connections between members cannot be set up.
    #[cfg(feature = "cluster")]
    Net(NetError),
    /// A snapshot could not be written. The log is unchanged, so no data is lost.
    NotSaved {
        /// Why the snapshot failed.
        why: String,
    },

    /// The operating system cannot start another thread.
    NoThread {
        /// Error of the operating system.
        source: io::Error,
    },
    /// The data directory cannot be used.
    Log(WalError),
    /// A recovery was requested, but the data directory does not belong to a cluster that could have lost its
    /// quorum. Nothing was changed.
    NothingToRecover {
        /// Data directory.
        path: PathBuf,
        /// True if the member is already the only one in its cluster. False if it has never received data
        /// from its cluster.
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
    /// The `what` of [`Error::TooLarge`] for a value. It begins the message, by which the CLI recognizes this limit
    /// in a server's response.
    pub(crate) const WHAT_VALUE: &str = "value";

    /// Creates the error for an invalid `option`. `reason` is worded to follow the option's name.
    pub(crate) fn invalid_option(option: StoreOption, reason: impl Into<String>) -> Self {
        Self::InvalidSetting { setting: option.name_in_errors(), reason: reason.into() }
    }

    /// Returns the group that this error belongs to. An [`Error::Unavailable`] belongs to the group of its
    /// [`root_cause`](Error::root_cause).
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
            | Self::Contended
            | Self::NotReady { .. }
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

    /// Whether the outcome of the write is unknown. Read the key before you retry such a write, or give the
    /// write a condition. After any other error, a put, delete or transaction has changed nothing.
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

    /// etcd's standard message for this error, such as `Key not found`. `None` if etcd has no such error.
    #[must_use]
    pub fn message(&self) -> Option<&'static str> {
        self.etcd().map(|(_, message)| message)
    }

    /// Returns the code and the message that etcd's v2 API uses for this error, if there are any.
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
            | Self::Contended
            | Self::NoSpace { .. }
            | Self::Unavailable { .. }
            | Self::NoLeader
            | Self::NotConnected { .. }
            | Self::Stopped { .. }
            | Self::TimedOut => (300, "Raft Internal Error"),
            _ => return None,
        })
    }

    /// Returns the `cause` field that etcd's v2 API reports for this error, which is usually the key. Empty
    /// if there is none.
    #[must_use]
    pub fn cause(&self) -> &str {
        match self {
            // Only a compare-and-delete of the root produces this error for the root. etcd v2 reports an
            // empty cause for it.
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

    /// Returns the store's index at the time of the error. `None` unless the error is about the stored keys,
    /// such as a missing key or a failed condition.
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
    /// False if the write may have been applied: check the result before you retry.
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
            | Self::Contended
            | Self::NotReady { .. }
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

    /// Returns the error that caused this one, so that you can match on failures such as [`Error::Closed`],
    /// [`Error::NoSpace`] or [`Error::NoLeader`] however they are wrapped.
    ///
    /// For [`Error::Unavailable`], this is the innermost `cause`. For a lease that was lost because the store
    /// closed, it is [`Error::Closed`]. Any other error returns itself.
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
                let cause = String::from_utf8_lossy_owned(mismatch.cause());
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
            TreeError::HasValue { key, .. } => {
                let reason = "the write has no value, and would erase the stored one: \
                    use `refresh` to change only the TTL, or `value(\"\")` to empty the file";
                Self::Refused { key, reason: reason.to_owned() }
            }
        }
    }
}

/// Allows `?` on [`Key::parse`] and [`Key::join`] in a function that returns the store's [`Error`].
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

/// Receiving from a watch fails when its store has closed, so this becomes [`Error::Closed`].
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

// Checks at compile time that errors can be passed between threads.
const _: () = {
    const fn thread_safe<T: Send + Sync + 'static>() {}
    thread_safe::<Error>();
};

/// Group of errors that a caller handles in the same way, from [`Error::kind`]. Later versions may add errors
/// to these groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The key does not exist.
    NotFound,
    /// The stored keys are not what the request expects: a condition does not hold, the key already exists, a
    /// node is of the wrong type, or a directory is not empty. Read the current state before you try again.
    Conflict,
    /// A request, an option or a stored value is invalid, or a [guard](crate::Store::guard) has refused the
    /// write. Retrying the same call does not help.
    Invalid,
    /// The server has refused the user that this store (a mirror) connects as. Check the user's password and
    /// roles.
    PermissionDenied,
    /// A lease or a lock has ended. Stop the work that it protected, and acquire a new one.
    LeaseLost,
    /// The store cannot serve the call now: it is busy, or has no leader. See [`Error::is_retryable`].
    Unavailable,
    /// The tree or the disk is full. For a full tree, delete keys or raise the limit. For a full disk, add
    /// space: deleted keys free none until a snapshot fits, and the store's problems say how much that needs.
    NoSpace,
    /// This handle cannot write, and never will: the store is closed or read-only, or the member has stopped.
    /// The exception is a mirror whose servers lack its data, which resumes if that data is restored.
    Stopped,
    /// The data directory, a snapshot or a backup cannot be used. Replace the member, or restore a standalone
    /// store from a backup, only if [`WalError::is_damage`] is true.
    Storage,
    /// Any other failure, for example because the operating system could not create a thread or a socket. The
    /// message explains the cause.
    Other,
}

/// Reason why a lease, lock or registration has ended.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Loss {
    /// The lease could not be renewed before its TTL elapsed.
    Expired,
    /// Another client has deleted or replaced the key of the lease.
    Deleted {
        /// Key of the lease or of the lock's holder.
        key: Key,
        /// Index at which the key was found missing.
        index: Index,
    },
    /// The store is closed, or this member has stopped.
    Closed,
    /// This process has released the lease, lock or registration itself.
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
