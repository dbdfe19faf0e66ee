//! Disk of a member in a test. Its syncs can be slow, and a killed member cannot write to it any more.

use std::borrow::Cow;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, RwLock};

use crate::consensus::wal::{Disk, FileDisk, Region, Sink, Source, SyncRegion};
use crate::engine::Clock;
use crate::error::Error;

/// The data directory of a test member, for one run of that member. It wraps the real files, so that a test
/// can slow down syncs, and can stop all writes to simulate a kill.
#[derive(Clone, Debug)]
pub(super) struct MemberDisk(Arc<DiskControl>);

#[derive(Debug)]
struct DiskControl {
    path: PathBuf,
    /// The real directory, or `None` once the member was killed. The member's threads may still hold open
    /// files after that, but their writes fail.
    files: RwLock<Option<FileDisk>>,
    /// The artificial delay that is added to each sync.
    delay: Mutex<Duration>,
    /// Notified when the delay changes, and when the member is killed.
    changed: Condvar,
}

/// A file that a test member has open. Its syncs can be delayed, and its writes fail once the member is
/// killed.
struct MemberFile<T> {
    file: T,
    disk: Arc<DiskControl>,
}

impl MemberDisk {
    pub(super) fn open(path: PathBuf, delay: Duration) -> Result<Self, Error> {
        let files = RwLock::new(Some(FileDisk::open(&path, true)?));
        Ok(Self(Arc::new(DiskControl { path, files, delay: Mutex::new(delay), changed: Condvar::new() })))
    }

    /// Sets the delay that is added to each sync. It also applies to a sync that is already waiting.
    pub(super) fn set_delay(&self, delay: Duration) {
        *self.0.delay.lock() = delay;
        self.0.changed.notify_all();
    }

    pub(super) fn delay(&self) -> Duration {
        *self.0.delay.lock()
    }

    /// Makes all further writes fail, and unlocks the directory. When this returns, the directory can be
    /// opened again.
    pub(super) fn detach(&self) {
        drop(self.0.files.write().take());

        // Wake the delayed syncs, so that they fail. Take their lock first: otherwise a sync that has just
        // checked that the member is alive, but is not waiting yet, would miss the notification.
        let _delay = self.0.delay.lock();
        self.0.changed.notify_all();
    }

    pub(super) fn is_attached(&self) -> bool {
        self.0.files.read().is_some()
    }

    fn file<T>(&self, file: T) -> MemberFile<T> {
        MemberFile { file, disk: Arc::clone(&self.0) }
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

    /// Waits for the artificial delay of a sync. Fails if the member is killed before the delay is over.
    fn delay_sync(&self) -> io::Result<()> {
        let mut delay = self.delay.lock();
        let began = Clock::instant();
        loop {
            self.run(|_| Ok(()))?;
            let left = delay.saturating_sub(Clock::since(began));
            if left.is_zero() {
                return Ok(());
            }
            self.changed.wait_for(&mut delay, left);
        }
    }
}

impl Disk for MemberDisk {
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
        Ok(Box::new(self.file(self.0.run(|files| files.create(name))?)))
    }

    fn map(&self, name: &str) -> io::Result<Box<dyn Region>> {
        Ok(Box::new(self.file(self.0.run(|files| files.map(name))?)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.run(|files| files.rename(from, to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.run(|files| files.remove(name))
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.0.delay_sync()?;
        self.0.run(Disk::sync_directory)
    }

    fn warning(&self) -> Option<String> {
        self.0.files.read().as_ref()?.warning()
    }

    fn space(&self) -> Option<(u64, u64)> {
        self.0.files.read().as_ref()?.space()
    }
}

impl Write for MemberFile<Box<dyn Sink>> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.disk.run(|_| self.file.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.disk.run(|_| self.file.flush())
    }
}

impl Sink for MemberFile<Box<dyn Sink>> {
    fn sync(&mut self) -> io::Result<()> {
        self.disk.delay_sync()?;
        self.file.sync()
    }
}

impl Region for MemberFile<Box<dyn Region>> {
    fn len(&self) -> usize {
        self.file.len()
    }

    fn read(&self, bytes: usize) -> io::Result<Cow<'_, [u8]>> {
        self.file.read(bytes)
    }

    fn write(&mut self, offset: usize, bytes: &[u8]) -> io::Result<()> {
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
        Arc::new(MemberFile { file: self.file.syncer(), disk: Arc::clone(&self.disk) })
    }
}

impl SyncRegion for MemberFile<Arc<dyn SyncRegion>> {
    fn sync(&self) -> io::Result<()> {
        self.disk.delay_sync()?;
        self.file.sync()
    }
}
