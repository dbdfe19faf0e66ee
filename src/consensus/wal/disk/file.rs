//! The implementation of [`Disk`] with real files, in a directory that is locked against other processes.

use std::borrow::Cow;
use std::fs::{File, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{Disk, Region, Sink, Source, SyncRegion, permissions};
use crate::base::os::calls::{Access, DirHandle, MappedFile, Process, is_unlinked};
use crate::consensus::wal::error::WalError;
use crate::consensus::wal::log::REMOVED;
use crate::consensus::wal::{
    DEMOTED_FILE, FORCED_FILE, LAG_FILE, RECEIVED_SUFFIX, REFUSED_FILE, STOP_FILE, UNFINISHED_SUFFIX,
    segment, snapshot,
};

/// Name of the file whose lock marks the directory as in use.
const LOCK: &str = "lock";

/// Names of files that file systems, network drives and desktops create on their own. Like hidden files, they
/// are ignored when checking whether a directory is empty enough to become a data directory.
const TOOL_FILES: [&str; 16] = [
    "lost+found",
    "aquota.group",
    "aquota.user",
    "quota.group",
    "quota.user",
    "CACHEDIR.TAG",
    "~snapshot",
    "#snapshot",
    "#recycle",
    "@eaDir",
    "@Recycle",
    "$RECYCLE.BIN",
    "System Volume Information",
    "Thumbs.db",
    "desktop.ini",
    "Icon\r",
];

/// Directory of the file system, locked until this value is dropped.
#[derive(Debug)]
pub struct FileDisk {
    /// Path as the caller gave it, for messages.
    path: PathBuf,
    folder: DirHandle,
    writable: bool,
    /// Holds the lock. `None` if a directory without a lock file was opened read-only.
    lock: Option<File>,
    /// Process that took the lock.
    process: Process,
    warning: Option<String>,
}

impl Drop for FileDisk {
    fn drop(&mut self) {
        // Closing the file is not enough. If another thread is spawning a process right now, the child holds
        // a copy of the file descriptor, and would keep the lock a moment longer. So unlock explicitly, but
        // not in a forked child, which must not release its parent's lock.
        if let Some(lock) = &self.lock
            && self.process.is_current()
        {
            let _ = lock.unlock();
        }
    }
}

impl FileDisk {
    /// Opens `directory` for writing. With `create`, a missing directory is created.
    ///
    /// The disk keeps using the same directory even if the directory is renamed, or if the process changes
    /// its working directory or root. The permissions of the store's files are restricted to their owner.
    ///
    /// Fails with [`WalError::InUse`] if another process or store has the directory open. Fails with
    /// [`WalError::NotOurs`], without writing anything, if the directory contains unrelated files and no log.
    pub fn open(directory: impl Into<PathBuf>, create: bool) -> Result<Self, WalError> {
        let path = directory.into();
        if create {
            create_durably(&path)?;
        }
        let (folder, names) = open_directory(&path)?;

        let lock_path = path.join(LOCK);
        let lock = match folder.open_file(LOCK, Access::Create) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                folder.open_file(LOCK, Access::Write)
            }
            created => created,
        };
        let lock = lock.map_err(|source| WalError::io("open", lock_path.clone(), source))?;
        check_lock(lock.try_lock(), &path, lock_path)?;

        let files = names.iter().filter(|name| is_store_file(name)).map(String::as_str).chain([LOCK]);
        let is_shared = names.iter().any(|name| !is_store_file(name) && !is_tool_file(name));
        let warning = permissions::restrict(&path, &folder, files, is_shared);
        Ok(Self { path, folder, writable: true, lock: Some(lock), process: Process::current(), warning })
    }

    /// Opens `directory` for reading only. Nothing is written, not even a lock file. No other process may
    /// have the directory open for writing.
    pub fn open_read_only(directory: impl Into<PathBuf>) -> Result<Self, WalError> {
        let path = directory.into();
        let (folder, _) = open_directory(&path)?;
        let lock_path = path.join(LOCK);
        let lock = match folder.open_file(LOCK, Access::Read) {
            Ok(lock) => {
                check_lock(lock.try_lock_shared(), &path, lock_path)?;
                Some(lock)
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(source) => return Err(WalError::io("open", lock_path, source)),
        };
        Ok(Self { path, folder, writable: false, lock, process: Process::current(), warning: None })
    }

    /// Returns an error if this disk is read-only, or if this process is a fork of the one that opened it.
    fn check_writable(&self) -> io::Result<()> {
        if !self.process.is_current() {
            return Err(io::Error::other("this process is a fork of the one that opened the directory"));
        }
        if self.writable { Ok(()) } else { Err(io::ErrorKind::ReadOnlyFilesystem.into()) }
    }
}

impl Disk for FileDisk {
    fn path(&self, name: &str) -> PathBuf {
        if name.is_empty() { self.path.clone() } else { self.path.join(name) }
    }

    fn names(&self) -> io::Result<Vec<String>> {
        self.folder.names()
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn Source>> {
        Ok(Box::new(self.folder.open_file(name, Access::Read)?))
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn Sink>> {
        self.check_writable()?;
        // Remove an existing file instead of truncating it, because a file left by a crashed process may
        // belong to another user.
        match self.folder.remove(name) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(Box::new(NewFile(self.folder.open_file(name, Access::Create)?))),
        }
    }

    fn map(&self, name: &str) -> io::Result<Box<dyn Region>> {
        self.check_writable()?;
        Ok(Box::new(MappedFile::new(self.folder.open_file(name, Access::Write)?)?))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.check_writable()?;
        self.folder.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.check_writable()?;
        self.folder.remove(name)
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.folder.sync()
    }

    fn warning(&self) -> Option<String> {
        self.warning.clone()
    }

    fn space(&self) -> Option<(u64, u64)> {
        self.folder.space()
    }
}

/// File that is written from front to back.
struct NewFile(File);

impl Write for NewFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl Sink for NewFile {
    fn sync(&mut self) -> io::Result<()> {
        self.0.sync_all()
    }
}

impl Region for MappedFile {
    fn len(&self) -> usize {
        self.len()
    }

    fn read(&self, bytes: usize) -> io::Result<Cow<'_, [u8]>> {
        self.read(bytes)
    }

    fn write(&mut self, offset: usize, bytes: &[u8]) -> io::Result<()> {
        self.write(offset, bytes)
    }

    fn owns_blocks(&self) -> io::Result<bool> {
        self.owns_blocks()
    }

    fn is_copy_on_write(&self) -> bool {
        self.is_copy_on_write()
    }

    fn is_removed(&self) -> bool {
        is_unlinked(self.file()).unwrap_or(false)
    }

    fn syncer(&self) -> Arc<dyn SyncRegion> {
        Arc::clone(self.file()) as Arc<dyn SyncRegion>
    }
}

impl SyncRegion for File {
    fn sync(&self) -> io::Result<()> {
        self.sync_data()?;
        // An fsync of a deleted file succeeds, but its data is lost when the process exits. Report an error,
        // so that the write is not acknowledged.
        if is_unlinked(self)? {
            return Err(io::Error::new(io::ErrorKind::NotFound, REMOVED));
        }
        Ok(())
    }
}

/// Opens a directory and lists its files. Refuses a directory that contains unrelated files and no log.
fn open_directory(path: &Path) -> Result<(DirHandle, Vec<String>), WalError> {
    // An empty path is the working directory.
    let directory = if path.as_os_str().is_empty() { Path::new(".") } else { path };
    let opened = DirHandle::open(directory).and_then(|folder| {
        let names = folder.names()?;
        Ok((folder, names))
    });
    let (folder, names) = opened.map_err(|source| WalError::io("list", path.to_path_buf(), source))?;

    let is_log = |name: &String| segment::sequence_of(name).is_some() || snapshot::index_of(name).is_some();
    if !names.iter().any(is_log)
        && let Some(name) = names.iter().find(|name| !is_store_file(name) && !is_tool_file(name))
    {
        return Err(WalError::NotOurs { path: path.to_path_buf(), found: name.clone() });
    }
    Ok((folder, names))
}

/// Whether `name` is one of the file names that the store itself uses in its data directory.
fn is_store_file(name: &str) -> bool {
    [LOCK, STOP_FILE, REFUSED_FILE, FORCED_FILE, DEMOTED_FILE, LAG_FILE].contains(&name)
        || segment::sequence_of(name).is_some()
        || snapshot::index_of(name).is_some()
        || is_unfinished(name)
}

/// Whether `name` is a file that tools or the system may create in any directory, such as `.gitkeep` or
/// `lost+found`.
fn is_tool_file(name: &str) -> bool {
    name.starts_with('.') || TOOL_FILES.contains(&name)
}

/// Whether this is the temporary name of a segment or snapshot that is not complete.
pub(crate) fn is_unfinished(name: &str) -> bool {
    let Some(name) = name.strip_suffix(UNFINISHED_SUFFIX) else { return false };
    let name = name.trim_suffix(RECEIVED_SUFFIX);
    segment::sequence_of(name).is_some() || snapshot::index_of(name).is_some()
}

fn check_lock(attempt: Result<(), TryLockError>, directory: &Path, path: PathBuf) -> Result<(), WalError> {
    match attempt {
        Ok(()) => Ok(()),
        Err(TryLockError::WouldBlock) => Err(WalError::InUse { path: directory.to_path_buf() }),
        Err(TryLockError::Error(source)) => Err(WalError::io("lock", path, source)),
    }
}

/// Creates `directory` and its missing parents. The parent of each new directory is fsynced, so that they all
/// survive a power loss.
fn create_durably(directory: &Path) -> Result<(), WalError> {
    if directory.as_os_str().is_empty() || directory.is_dir() {
        return Ok(());
    }
    let parent = match directory.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    create_durably(parent)?;

    match permissions::create_directory(directory, parent) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            Err(WalError::io("create", directory.to_path_buf(), error))
        }
        Err(_) if !directory.is_dir() => Err(match directory.metadata() {
            // The name exists but leads nowhere, for example a symbolic link to a disk that is not mounted.
            Err(source) => WalError::io("create", directory.to_path_buf(), source),
            Ok(_) => WalError::io("open", directory.to_path_buf(), io::ErrorKind::NotADirectory.into()),
        }),
        _ => DirHandle::open(parent)
            .and_then(|parent| parent.sync())
            .map_err(|source| WalError::io("sync", parent.to_path_buf(), source)),
    }
}
