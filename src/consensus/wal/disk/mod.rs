//! The storage interface of the log: one flat directory of files.
//!
//! Start with the [`Disk`] trait. It opens a file as a [`Source`] for reading, as a [`Sink`] for sequential
//! writing, or as a [`Region`] for overwriting in place. [`FileDisk`] implements it with real files, and
//! `SimulatedDisk` (feature `testing`) in memory, where tests can inject faults.
//!
//! [`FileDisk`]: super::FileDisk

pub(super) mod file;
mod permissions;
#[cfg(any(test, feature = "testing"))]
pub(super) mod simulated;

use std::borrow::Cow;
use std::fmt;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::PathBuf;
use std::sync::Arc;

use super::error::WalError;

/// Directory that only the log writes to.
///
/// The content of a file is durable after an fsync of the file. Its name, or the removal of its name, is
/// durable after [`Disk::sync_directory`].
pub trait Disk: fmt::Debug + Send + Sync {
    /// Returns the full path of a file, for messages. An empty `name` stands for the directory.
    fn path(&self, name: &str) -> PathBuf;

    /// Returns the names of all files, sorted.
    fn names(&self) -> io::Result<Vec<String>>;

    /// Opens a file for reading.
    fn open(&self, name: &str) -> io::Result<Box<dyn Source>>;

    /// Creates an empty file that is written from front to back. Replaces an existing file of this name.
    fn create(&self, name: &str) -> io::Result<Box<dyn Sink>>;

    /// Opens a file for writing at any offset. Its length cannot change.
    fn map(&self, name: &str) -> io::Result<Box<dyn Region>>;

    /// Renames a file. Replaces an existing file with the new name.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Fsyncs the directory, so that all creations, renames and removals of files so far are durable.
    fn sync_directory(&self) -> io::Result<()>;

    /// Returns a problem that an administrator should fix, although the disk can be used.
    fn warning(&self) -> Option<String> {
        None
    }

    /// Returns `(free bytes, total bytes)` of the disk, or `None` if the system does not report them.
    fn space(&self) -> Option<(u64, u64)> {
        None
    }
}

/// File that is open for reading.
pub trait Source: Read + Seek + Send {}

impl<T: Read + Seek + Send> Source for T {}

/// File that is written from front to back.
pub trait Sink: Write + Send {
    /// Makes everything written so far durable.
    fn sync(&mut self) -> io::Result<()>;
}

/// File of fixed length that is open for writing at any offset. Nothing else writes to it.
#[allow(clippy::len_without_is_empty, reason = "a region that is empty is no region")]
pub trait Region: Send {
    /// Length in bytes.
    fn len(&self) -> usize;

    /// Reads the first `bytes` bytes.
    ///
    /// # Panics
    ///
    /// If the region is shorter.
    fn read(&self, bytes: usize) -> io::Result<Cow<'_, [u8]>>;

    /// Writes `bytes` at `offset`. When this returns, they survive a process crash. They survive a power loss
    /// only after an fsync.
    ///
    /// If the write fails, for example on a full disk, any part of `bytes` may have been written.
    ///
    /// # Panics
    ///
    /// If the bytes do not fit the region.
    fn write(&mut self, offset: usize, bytes: &[u8]) -> io::Result<()>;

    /// Whether all of the file's disk blocks are allocated, and none is shared with another file. Otherwise
    /// overwriting the file needs new blocks, and can fail on a full disk.
    fn owns_blocks(&self) -> io::Result<bool> {
        Ok(true)
    }

    /// Whether the file system is copy-on-write. It then writes each changed page to a new place, so that
    /// even overwriting may need free space.
    fn is_copy_on_write(&self) -> bool {
        false
    }

    /// Whether the file was deleted while it was open. If so, all fsyncs fail.
    fn is_removed(&self) -> bool {
        false
    }

    /// Returns a handle that fsyncs the region from any thread.
    fn syncer(&self) -> Arc<dyn SyncRegion>;
}

/// A handle with which another thread can fsync a [`Region`].
pub trait SyncRegion: Send + Sync {
    /// Makes everything durable that was written before this call.
    fn sync(&self) -> io::Result<()>;
}

/// Wraps a [`Disk`], and converts its I/O errors into [`WalError`]s that name the action and the file.
#[derive(Clone, Debug)]
pub(super) struct Files(pub(super) Arc<dyn Disk>);

impl Files {
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.0.path(name)
    }

    pub(super) fn names(&self) -> Result<Vec<String>, WalError> {
        self.0.names().map_err(self.io_error("list", ""))
    }

    pub(super) fn open(&self, name: &str) -> Result<Box<dyn Source>, WalError> {
        self.0.open(name).map_err(self.io_error("open", name))
    }

    pub(super) fn create(&self, name: &str) -> Result<Box<dyn Sink>, WalError> {
        self.0.create(name).map_err(self.io_error("create", name))
    }

    pub(super) fn map(&self, name: &str) -> Result<Box<dyn Region>, WalError> {
        self.0.map(name).map_err(self.io_error("map", name))
    }

    /// Renames a file, durably.
    pub(super) fn rename(&self, from: &str, to: &str) -> Result<(), WalError> {
        self.0.rename(from, to).map_err(self.io_error("rename", from))?;
        self.sync_directory()
    }

    /// Removes a file, durably.
    pub(super) fn remove(&self, name: &str) -> Result<(), WalError> {
        self.0.remove(name).map_err(self.io_error("remove", name))?;
        self.sync_directory()
    }

    /// Removes a temporary file and ignores errors, because leftover temporary files are removed anyway when
    /// the log is next opened.
    pub(super) fn discard(&self, name: &str) {
        let _ = self.0.remove(name);
    }

    pub(super) fn sync_directory(&self) -> Result<(), WalError> {
        self.0.sync_directory().map_err(self.io_error("sync", ""))
    }

    /// Returns the length of a file in bytes.
    pub(super) fn length(&self, name: &str) -> Result<u64, WalError> {
        self.open(name)?.seek(SeekFrom::End(0)).map_err(self.io_error("read", name))
    }

    /// Fills `bytes` with the content of a file from `offset` on. A file that is too short is an error.
    pub(super) fn read(&self, name: &str, offset: u64, bytes: &mut [u8]) -> Result<(), WalError> {
        let mut source = self.open(name)?;
        source
            .seek(SeekFrom::Start(offset))
            .and_then(|_| source.read_exact(bytes))
            .map_err(self.io_error("read", name))
    }

    /// Returns a function for `map_err` that adds the failed action and the file's path to an I/O error.
    pub(super) fn io_error(&self, action: &'static str, name: &str) -> impl FnOnce(io::Error) -> WalError {
        move |source| WalError::io(action, self.path(name), source)
    }
}
