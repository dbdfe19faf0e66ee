//! Errors of the write-ahead log.

use std::fmt;
use std::io;
use std::path::PathBuf;

use super::segment::Identity;

/// An error in the write-ahead log or the snapshots on this member's disk. It is local to this member, and is
/// never replicated to others.
///
/// After [`WalError::NoSpace`] and [`WalError::TooLarge`] the log is still usable. After any other error the
/// store must be reopened, and an operator may have to fix the cause first.
///
/// ```
/// use spinney::error::WalError;
/// use spinney::{Error, Store};
///
/// # let directory = tempfile::tempdir().unwrap();
/// # let path = directory.path();
/// std::fs::write(path.join("notes.txt"), "milk")?;
/// match Store::open(path) {
///     Err(Error::Log(WalError::NotOurs { found, .. })) => assert_eq!(found, "notes.txt"),
///     other => panic!("{other:?}"),
/// }
/// # Ok::<(), std::io::Error>(())
/// ```
#[non_exhaustive]
pub enum WalError {
    /// The operating system refused `action` on `path`.
    Io {
        /// Action that failed: a verb, such as `sync`.
        action: &'static str,
        /// File or directory.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// Another process or store has the directory open. Within one process, open it once, and clone the
    /// [`Store`](crate::Store).
    InUse {
        /// The directory.
        path: PathBuf,
    },
    /// The directory contains unrelated files and no log, so it does not look like a data directory. Nothing
    /// was written to it.
    NotOurs {
        /// The directory.
        path: PathBuf,
        /// Name of the first unrelated file in the directory.
        found: String,
    },
    /// The directory contains no log.
    NoLog {
        /// The directory.
        path: PathBuf,
    },
    /// A new log was to be created, but the directory already contains one.
    LogExists {
        /// First file of the existing log.
        path: PathBuf,
    },
    /// One of the log's numbered files (segments) is missing between two others.
    SegmentMissing {
        /// Path that the segment should have.
        path: PathBuf,
    },
    /// The file has the name of a segment or snapshot, but does not start with its magic number.
    NotAFileOfOurs {
        /// The file.
        path: PathBuf,
    },
    /// The file's format has a version that this version of Spinney cannot read.
    UnknownVersion {
        /// The file.
        path: PathBuf,
        /// Version of the file.
        found: u32,
        /// Version that this version of Spinney reads.
        known: u32,
    },
    /// A file of the log belongs to a different cluster or member than the log's earlier files.
    OtherLog {
        /// The file.
        path: PathBuf,
        /// The cluster and member that the file belongs to.
        found: Identity,
        /// The cluster and member that the log's earlier files belong to.
        expected: Identity,
    },
    /// The file is shorter or longer than when it was created.
    WrongLength {
        /// The file.
        path: PathBuf,
        /// Current length in bytes.
        found: u64,
        /// Original length in bytes.
        expected: u64,
    },
    /// Data that was already fsynced is corrupt. The file was left as it is.
    Damaged {
        /// The file.
        path: PathBuf,
        /// Offset of the first bad record, header or chunk.
        offset: u64,
        /// Kind of corruption.
        what: &'static str,
    },
    /// There is no space for this write, usually because the disk is full. Nothing was written. Deleting keys
    /// still works.
    NoSpace {
        /// File that could not be created or written.
        path: PathBuf,
        /// Reason, as the operating system gives it.
        why: String,
    },
    /// A record is too large to fit into one file (segment) of the log.
    TooLarge {
        /// Size of the record's payload in bytes.
        bytes: usize,
        /// Maximum size in bytes.
        limit: usize,
    },
    /// An earlier fsync failed, so it is unknown which data is on the disk. Reopen the store to recover.
    Poisoned,
}

impl WalError {
    /// Wraps an error of the operating system. A full disk becomes [`WalError::NoSpace`].
    pub(crate) fn io(action: &'static str, path: PathBuf, source: io::Error) -> Self {
        match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                Self::NoSpace { path, why: source.to_string() }
            }
            _ => Self::Io { action, path, source },
        }
    }

    /// Whether the error means that stored data is missing or corrupt. The data can then be recovered only
    /// from another copy, such as a backup or another member.
    ///
    /// False for a directory that does not exist, and for one that a newer version of Spinney has written.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        match self {
            Self::SegmentMissing { .. }
            | Self::NotAFileOfOurs { .. }
            | Self::OtherLog { .. }
            | Self::WrongLength { .. }
            | Self::Damaged { .. } => true,
            Self::Io { action: "list" | "create", .. } => false,
            Self::Io { source, .. } => source.kind() == io::ErrorKind::NotFound,
            _ => false,
        }
    }

    /// Duplicates the error that made the log fail, so that every waiting caller can receive it. Variants
    /// other than `Io`, `Damaged`, `NoSpace` and `TooLarge` become [`WalError::Poisoned`].
    pub(crate) fn copy(&self) -> Self {
        match self {
            Self::Io { action, path, source } => {
                // `io::Error` does not implement `Clone`.
                let source = match source.raw_os_error() {
                    Some(code) => io::Error::from_raw_os_error(code),
                    None => io::Error::new(source.kind(), source.to_string()),
                };
                Self::Io { action, path: path.clone(), source }
            }
            Self::Damaged { path, offset, what } => {
                Self::Damaged { path: path.clone(), offset: *offset, what }
            }
            Self::NoSpace { path, why } => Self::NoSpace { path: path.clone(), why: why.clone() },
            Self::TooLarge { bytes, limit } => Self::TooLarge { bytes: *bytes, limit: *limit },
            _ => Self::Poisoned,
        }
    }

    /// Returns the cause as text. For errors of the operating system, this leaves out the file's path.
    pub(super) fn reason(&self) -> String {
        match self {
            Self::NoSpace { why, .. } => why.clone(),
            Self::Io { source, .. } => source.to_string(),
            other => other.to_string(),
        }
    }

    pub(crate) fn corrupt(path: PathBuf, offset: impl Into<u64>, what: &'static str) -> Self {
        Self::Damaged { path, offset: offset.into(), what }
    }
}

impl fmt::Display for WalError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io { action, path, .. } => write!(f, "cannot {action} {}", path.display()),
            Self::InUse { path } => write!(f, "{} is in use by another process or store", path.display()),
            Self::NotOurs { path, found } => {
                write!(
                    f,
                    "{} contains other files, such as {found:?}, and no log: use an empty directory",
                    path.display()
                )
            }
            Self::NoLog { path } => write!(f, "{} contains no log", path.display()),
            Self::LogExists { path } => write!(f, "a log already exists: {}", path.display()),
            Self::SegmentMissing { path } => write!(f, "segment {} is missing", path.display()),
            Self::NotAFileOfOurs { path } => {
                write!(f, "{} is not a log segment or snapshot of Spinney", path.display())
            }
            Self::UnknownVersion { path, found, known } => {
                write!(
                    f,
                    "{} has format version {found}, but this program reads version {known}: use the version of the program that wrote it",
                    path.display()
                )
            }
            Self::OtherLog { path, found, expected } => {
                write!(f, "{} belongs to {found}, but the log belongs to {expected}", path.display())
            }
            Self::WrongLength { path, found, expected } => {
                write!(f, "{} has {found} bytes instead of {expected}", path.display())
            }
            Self::Damaged { path, offset, what } => {
                write!(f, "{} is damaged at offset {offset}: {what}", path.display())
            }
            Self::NoSpace { path, why } => write!(f, "cannot allocate {}: {why}", path.display()),
            Self::TooLarge { bytes, limit } => {
                write!(f, "a log record of {bytes} bytes exceeds the limit of {limit} bytes")
            }
            Self::Poisoned => f.write_str("an earlier sync of the log failed: reopen the store to recover"),
        }
    }
}

impl std::error::Error for WalError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Io { source, .. } => Some(source),
            _ => None,
        }
    }
}
