//! [`ErrorKind`]: groups the errors by what a caller should do about them.

#[cfg(feature = "cluster")]
use super::NetError;
use super::{Error, Loss};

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
    /// The tree or the disk is full. Delete keys, or add space.
    NoSpace,
    /// This handle cannot write, and never will: the store is closed or read-only, or the member has stopped.
    /// The exception is a mirror whose servers lack its data, which resumes if that data is restored.
    Stopped,
    /// The data directory, a snapshot or a backup cannot be used. Replace the member, or restore a single store
    /// from a backup, only if [`WalError::is_damage`](crate::error::WalError::is_damage) is true.
    Storage,
    /// Any other failure, for example because the operating system could not create a thread or a socket. The
    /// message explains the cause.
    Other,
}

impl Error {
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
}
