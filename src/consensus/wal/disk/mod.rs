//! Storage that the log needs: one flat directory of files. [`FileDisk`] and [`SimulatedDisk`] implement it.
//!
//! [`FileDisk`]: super::FileDisk
//! [`SimulatedDisk`]: super::SimulatedDisk

pub(super) mod file;
pub(super) mod simulated;
mod simulated_file;

use std::borrow::Cow;
use std::fmt;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::PathBuf;
use std::sync::Arc;

use super::error::WalError;

/// Directory that only the log writes to.
///
/// The content of a file is durable after a sync of the file. Its name, or the removal of its name, is
/// durable after [`Disk::sync_directory`].
pub trait Disk: fmt::Debug + Send + Sync {
    /// Returns the full path of a file, for messages. An empty `name` stands for the directory.
    fn path(&self, name: &str) -> PathBuf;

    /// Returns the names of all files, in order.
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

    /// Makes all files that were created, renamed and removed so far durable in the directory.
    fn sync_directory(&self) -> io::Result<()>;

    /// Returns a problem that an administrator should fix, although the disk can be used.
    fn warning(&self) -> Option<String> {
        None
    }

    /// Free space and size of the disk in bytes, if the system reports them.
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

    /// Writes `bytes` at `offset`. They survive a crash of the process at once, and a loss of power after a
    /// sync.
    ///
    /// Returns the errors of the disk, such as a full one. Any part of `bytes` may have been written then.
    ///
    /// # Panics
    ///
    /// If the bytes do not fit the region.
    fn write(&mut self, offset: usize, bytes: &[u8]) -> io::Result<()>;

    /// Whether each byte has a disk block that no other file shares. Only then can it be overwritten on a
    /// full disk.
    fn owns_blocks(&self) -> io::Result<bool> {
        Ok(true)
    }

    /// Whether overwriting may need new space. True for file systems that write each changed page to a new
    /// place.
    fn moves_pages(&self) -> bool {
        false
    }

    /// Whether the file was removed from the directory. Syncs fail then.
    fn is_removed(&self) -> bool {
        false
    }

    /// Returns a handle that syncs the region from any thread.
    fn syncer(&self) -> Arc<dyn SyncRegion>;
}

/// Part of a [`Region`] that other threads can use.
pub trait SyncRegion: Send + Sync {
    /// Makes everything durable that was written before this call.
    fn sync(&self) -> io::Result<()>;
}

/// A [`Disk`] whose errors name the file.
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

    /// Tries to remove a file that is no longer needed. If that fails, the file is removed when the disk is
    /// opened again.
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

    /// Adds the failed action and the file's path to an error of the operating system.
    pub(super) fn io_error(&self, action: &'static str, name: &str) -> impl FnOnce(io::Error) -> WalError {
        move |source| WalError::io(action, self.path(name), source)
    }
}
