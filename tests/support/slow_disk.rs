//! A wrapper around a real directory that lets a test delay or block syncs, and pretend that the disk is full.

use std::borrow::Cow;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use spinney::internals::wal::{Disk, FileDisk, Region, Sink, Source, SyncRegion};

/// Duration of syncs.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Syncs {
    /// Syncs take as long as the real disk needs.
    #[default]
    Normal,
    /// Each sync takes this much longer.
    Delayed(Duration),
    /// Syncs block until the test chooses another variant.
    Blocked,
    /// Both syncs and writes to the log block until the test chooses another variant.
    BlockedWithWrites,
}

/// Controls the syncs of a [`SlowDisk`].
#[derive(Debug, Default)]
pub(crate) struct DiskControl {
    disks: Mutex<SyncTimes>,
    changed: Condvar,
    is_full: AtomicBool,
    /// Whether [`Syncs::BlockedWithWrites`] has blocked at least one write.
    has_blocked_write: AtomicBool,
}

#[derive(Debug, Default)]
struct SyncTimes {
    snapshots: Syncs,
    others: Syncs,
}

impl DiskControl {
    /// Sets whether writes to new files fail because the disk is full.
    pub(crate) fn set_full(&self, is_full: bool) {
        self.is_full.store(is_full, Ordering::Relaxed);
    }

    pub(crate) fn has_blocked_write(&self) -> bool {
        self.has_blocked_write.load(Ordering::Relaxed)
    }

    /// Sets the duration of all syncs.
    pub(crate) fn set(&self, syncs: Syncs) {
        self.change(SyncTimes { snapshots: syncs, others: syncs });
    }

    /// Sets the duration of the syncs of snapshots, taken or received. Other syncs are not delayed.
    pub(crate) fn set_snapshots(&self, snapshots: Syncs) {
        self.change(SyncTimes { snapshots, others: Syncs::Normal });
    }

    fn change(&self, disks: SyncTimes) {
        *self.disks.lock().unwrap() = disks;
        self.changed.notify_all();
    }

    fn wait(&self, is_snapshot: bool) {
        let of = |disks: &SyncTimes| if is_snapshot { disks.snapshots } else { disks.others };
        let disks = self.disks.lock().unwrap();
        if let Syncs::Delayed(time) = of(&disks) {
            drop(disks);
            return std::thread::sleep(time);
        }
        let is_blocked =
            |disks: &mut SyncTimes| matches!(of(disks), Syncs::Blocked | Syncs::BlockedWithWrites);
        drop(self.changed.wait_while(disks, is_blocked).unwrap());
    }

    fn wait_for_write(&self) {
        let is_blocked = |disks: &mut SyncTimes| {
            let is_blocked = matches!(disks.others, Syncs::BlockedWithWrites);
            self.has_blocked_write.fetch_or(is_blocked, Ordering::Relaxed);
            is_blocked
        };
        drop(self.changed.wait_while(self.disks.lock().unwrap(), is_blocked).unwrap());
    }
}

/// A directory with controlled syncs.
#[derive(Debug)]
pub(crate) struct SlowDisk {
    files: FileDisk,
    control: Arc<DiskControl>,
}

/// A file with controlled syncs.
struct Slow<T> {
    inner: T,
    is_snapshot: bool,
    control: Arc<DiskControl>,
}

impl SlowDisk {
    pub(crate) fn open(directory: &Path, control: Arc<DiskControl>) -> Self {
        Self { files: FileDisk::open(directory, true).unwrap(), control }
    }

    fn slow<T>(&self, name: &str, inner: T) -> Slow<T> {
        Slow { inner, is_snapshot: name.contains(".snap"), control: Arc::clone(&self.control) }
    }
}

impl Disk for SlowDisk {
    fn path(&self, name: &str) -> PathBuf {
        self.files.path(name)
    }

    fn names(&self) -> io::Result<Vec<String>> {
        self.files.names()
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn Source>> {
        self.files.open(name)
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn Sink>> {
        Ok(Box::new(self.slow(name, self.files.create(name)?)))
    }

    fn map(&self, name: &str) -> io::Result<Box<dyn Region>> {
        Ok(Box::new(self.slow(name, self.files.map(name)?)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.files.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.files.remove(name)
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.control.wait(false);
        self.files.sync_directory()
    }
}

impl Write for Slow<Box<dyn Sink>> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.control.is_full.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.inner.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl Sink for Slow<Box<dyn Sink>> {
    fn sync(&mut self) -> io::Result<()> {
        self.control.wait(self.is_snapshot);
        self.inner.sync()
    }
}

impl Region for Slow<Box<dyn Region>> {
    fn len(&self) -> usize {
        self.inner.len()
    }

    fn read(&self, bytes: usize) -> io::Result<Cow<'_, [u8]>> {
        self.inner.read(bytes)
    }

    fn write(&mut self, offset: usize, bytes: &[u8]) -> io::Result<()> {
        self.control.wait_for_write();
        self.inner.write(offset, bytes)
    }

    fn syncer(&self) -> Arc<dyn SyncRegion> {
        let (is_snapshot, control) = (self.is_snapshot, Arc::clone(&self.control));
        Arc::new(Slow { inner: self.inner.syncer(), is_snapshot, control })
    }
}

impl SyncRegion for Slow<Arc<dyn SyncRegion>> {
    fn sync(&self) -> io::Result<()> {
        self.control.wait(self.is_snapshot);
        self.inner.sync()
    }
}
