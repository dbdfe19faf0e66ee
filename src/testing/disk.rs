//! A real directory with injected faults: slow or blocked fsyncs, a full disk, and the kill of its member.

use std::borrow::Cow;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, RwLock};

use crate::consensus::wal::{Disk, FileDisk, Region, Sink, Source, SyncRegion};
use crate::engine::Clock;
use crate::error::Error;

/// A data directory for one run of a store. It wraps the real files, and its clones share the faults.
#[derive(Clone, Debug)]
pub struct FaultyDisk(Arc<DiskControl>);

/// How long the fsyncs of a [`FaultyDisk`] take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Syncs {
    /// An fsync takes as long as the real disk needs.
    #[default]
    Normal,
    /// Each fsync takes this much longer.
    Delayed(Duration),
    /// Fsyncs block until the test chooses another variant.
    Blocked,
    /// Both fsyncs and writes to the log block until the test chooses another variant.
    BlockedWithWrites,
}

#[derive(Debug)]
struct DiskControl {
    path: PathBuf,
    /// The real directory, or `None` once the member was killed. The member's threads may still hold open
    /// files after that, but their writes fail.
    files: RwLock<Option<FileDisk>>,
    faults: Mutex<DiskFaults>,
    /// Notified when the faults change, and when the member is killed.
    changed: Condvar,
}

#[derive(Debug, Default)]
struct DiskFaults {
    snapshot_syncs: Syncs,
    other_syncs: Syncs,
    is_full: bool,
    has_blocked_write: bool,
}

/// An open file of a [`FaultyDisk`].
struct FaultyFile<T> {
    file: T,
    is_snapshot: bool,
    disk: Arc<DiskControl>,
}

impl FaultyDisk {
    /// Opens or creates the directory at `path`, without faults.
    pub fn open(path: &Path) -> Result<Self, Error> {
        let files = RwLock::new(Some(FileDisk::open(path, true)?));
        let path = path.to_owned();
        Ok(Self(Arc::new(DiskControl { path, files, faults: Mutex::default(), changed: Condvar::new() })))
    }

    /// Sets the duration of all fsyncs, including those that are already waiting.
    pub fn set_syncs(&self, syncs: Syncs) {
        self.change_syncs(syncs, syncs);
    }

    /// Sets the duration of the fsyncs of snapshots, taken or received. All other fsyncs become normal.
    pub fn set_snapshot_syncs(&self, syncs: Syncs) {
        self.change_syncs(syncs, Syncs::Normal);
    }

    fn change_syncs(&self, snapshot_syncs: Syncs, other_syncs: Syncs) {
        let mut faults = self.0.faults.lock();
        faults.snapshot_syncs = snapshot_syncs;
        faults.other_syncs = other_syncs;
        self.0.changed.notify_all();
    }

    pub(super) fn syncs(&self) -> Syncs {
        self.0.faults.lock().other_syncs
    }

    /// Sets whether writes to new files fail because the disk is full.
    pub fn set_full(&self, is_full: bool) {
        self.0.faults.lock().is_full = is_full;
    }

    /// Whether [`Syncs::BlockedWithWrites`] has blocked at least one write.
    pub fn has_blocked_write(&self) -> bool {
        self.0.faults.lock().has_blocked_write
    }

    /// Makes all further writes fail, and unlocks the directory. When this returns, the directory can be
    /// opened again.
    pub(super) fn detach(&self) {
        drop(self.0.files.write().take());

        // Wake the delayed fsyncs, so that they fail. Take their lock first: otherwise an fsync that has
        // just checked that the member is alive, but is not waiting yet, would miss the notification.
        let _faults = self.0.faults.lock();
        self.0.changed.notify_all();
    }

    pub(super) fn is_attached(&self) -> bool {
        self.0.files.read().is_some()
    }

    fn file<T>(&self, name: &str, file: T) -> FaultyFile<T> {
        FaultyFile { file, is_snapshot: name.contains(".snap"), disk: Arc::clone(&self.0) }
    }
}

impl DiskControl {
    /// Runs `operation`, or fails if the member was killed. A concurrent kill waits until the operation has
    /// finished.
    fn run<T>(&self, operation: impl FnOnce(&FileDisk) -> io::Result<T>) -> io::Result<T> {
        match &*self.files.read() {
            Some(files) => operation(files),
            None => Err(io::Error::other("the member was killed")),
        }
    }

    /// Waits for as long as an fsync is delayed or blocked. Fails if the member is killed meanwhile.
    fn delay_sync(&self, is_snapshot: bool) -> io::Result<()> {
        let mut faults = self.faults.lock();
        let began = Clock::instant();
        loop {
            self.run(|_| Ok(()))?;
            let syncs = if is_snapshot { faults.snapshot_syncs } else { faults.other_syncs };
            let waited = Clock::since(began);
            match syncs {
                Syncs::Blocked | Syncs::BlockedWithWrites => self.changed.wait(&mut faults),
                Syncs::Delayed(delay) if waited < delay => {
                    _ = self.changed.wait_for(&mut faults, delay - waited)
                }
                Syncs::Delayed(_) | Syncs::Normal => return Ok(()),
            }
        }
    }

    /// Waits for as long as writes to the log are blocked. Fails if the member is killed meanwhile.
    fn delay_write(&self) -> io::Result<()> {
        let mut faults = self.faults.lock();
        while faults.other_syncs == Syncs::BlockedWithWrites {
            self.run(|_| Ok(()))?;
            faults.has_blocked_write = true;
            self.changed.wait(&mut faults);
        }
        Ok(())
    }
}

impl Disk for FaultyDisk {
    fn path(&self, name: &str) -> PathBuf {
        if name.is_empty() { self.0.path.clone() } else { self.0.path.join(name) }
    }

    fn names(&self) -> io::Result<Vec<String>> {
        self.0.run(Disk::names)
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn Source>> {
        self.0.run(|files| Disk::open(files, name))
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn Sink>> {
        Ok(Box::new(self.file(name, self.0.run(|files| files.create(name))?)))
    }

    fn map(&self, name: &str) -> io::Result<Box<dyn Region>> {
        Ok(Box::new(self.file(name, self.0.run(|files| files.map(name))?)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.run(|files| files.rename(from, to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.run(|files| files.remove(name))
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.0.delay_sync(false)?;
        self.0.run(Disk::sync_directory)
    }

    fn warning(&self) -> Option<String> {
        self.0.files.read().as_ref()?.warning()
    }

    fn space(&self) -> Option<(u64, u64)> {
        self.0.files.read().as_ref()?.space()
    }
}

impl Write for FaultyFile<Box<dyn Sink>> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.disk.faults.lock().is_full {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.disk.run(|_| self.file.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.disk.run(|_| self.file.flush())
    }
}

impl Sink for FaultyFile<Box<dyn Sink>> {
    fn sync(&mut self) -> io::Result<()> {
        self.disk.delay_sync(self.is_snapshot)?;
        self.file.sync()
    }
}

impl Region for FaultyFile<Box<dyn Region>> {
    fn len(&self) -> usize {
        self.file.len()
    }

    fn read(&self, bytes: usize) -> io::Result<Cow<'_, [u8]>> {
        self.file.read(bytes)
    }

    fn write(&mut self, offset: usize, bytes: &[u8]) -> io::Result<()> {
        self.disk.delay_write()?;
        self.disk.run(|_| self.file.write(offset, bytes))
    }

    fn owns_blocks(&self) -> io::Result<bool> {
        self.file.owns_blocks()
    }

    fn is_copy_on_write(&self) -> bool {
        self.file.is_copy_on_write()
    }

    fn is_removed(&self) -> bool {
        self.file.is_removed()
    }

    fn syncer(&self) -> Arc<dyn SyncRegion> {
        Arc::new(FaultyFile {
            file: self.file.syncer(),
            is_snapshot: self.is_snapshot,
            disk: Arc::clone(&self.disk),
        })
    }
}

impl SyncRegion for FaultyFile<Arc<dyn SyncRegion>> {
    fn sync(&self) -> io::Result<()> {
        self.disk.delay_sync(self.is_snapshot)?;
        self.file.sync()
    }
}
