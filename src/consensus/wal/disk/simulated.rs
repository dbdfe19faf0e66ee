//! An in-memory disk for tests and cluster simulations. It can fail, lose unsynced data, and complete writes
//! only in part.
//!
//! ```text
//!   file        durable content ── every unsynced version of each sector ───────────────► current content
//!   directory   durable names   ── unsynced links, renames and removals, in order ──────► current names
//! ```
//! An fsync of a file makes its current content durable; an fsync of the directory does the same for names. A
//! process sees the current state. [`SimulatedDisk::power_loss`] returns a random state that a power loss
//! could leave.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::{self, Cursor, Write};
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;

use super::{Disk, Region, Sink, Source, SyncRegion};
use crate::base::collections::SmallMap;
use crate::base::model::random::Random;
use crate::consensus::wal::UNFINISHED_SUFFIX;

/// Size of a sector: a disk writes it atomically, unless the power fails.
const SECTOR_BYTES: usize = 512;

/// Size of the page that a copy-on-write disk moves when it is changed.
const PAGE_BYTES: usize = 4096;

/// Disk in memory. Clones share their content.
#[derive(Clone, Default)]
pub struct SimulatedDisk(Arc<Mutex<SimulatedDiskState>>);

#[derive(Default)]
struct SimulatedDiskState {
    files: SmallMap<FileId, FileState>,
    names: SmallMap<String, FileId>,
    durable_names: SmallMap<String, FileId>,
    unsynced_names: Vec<NameChange>,
    next_id: u64,
    faults: DiskFaults,
    /// Number of successful fsyncs of files and the directory.
    syncs: u64,
    /// Number of writes so far.
    writes: u64,
    /// Value of `writes` when the current fsync started. Set only while [`SimulatedDisk::end_sync`] runs.
    sync_began: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct FileId(u64);

#[derive(Clone, Debug)]
enum NameChange {
    Link(String, FileId),
    Rename(String, String, FileId),
    Remove(String),
}

/// The faults that a test has asked the disk to simulate.
#[derive(Clone, Copy, Debug, Default)]
struct DiskFaults {
    /// Number of fsyncs that succeed before one fails.
    failing_sync: Option<u64>,
    /// Number of operations that succeed before all fail.
    stop_after: Option<u64>,
    stopped: bool,
    /// Maximum size of all files together in bytes.
    capacity: Option<u64>,
    /// If true, the disk is copy-on-write: each overwritten page takes extra space until it is fsynced.
    copies_on_write: bool,
    /// Number of overwrites that succeed before one fails halfway through, as if the disk were full.
    failing_write: Option<u64>,
}

impl fmt::Debug for SimulatedDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.0.lock();
        let lengths = state.names.iter().map(|(name, id)| (name, state.files[id].current.len()));
        f.debug_map().entries(lengths).finish()
    }
}

impl SimulatedDisk {
    /// Creates an empty disk.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns a copy of the disk as a power loss could leave it now. `seed` selects the result.
    ///
    /// Each sector that was written since the last fsync of its file ends up with its durable content or any
    /// later version. In one sector of each file, old and new bytes may be mixed. Of the unsynced creations,
    /// renames and removals of files, either a random prefix or a random subset survives.
    pub fn power_loss(&self, seed: u64) -> Self {
        // Scripts and fuzz corpora record seeds whose outcome depends on skipping the first number.
        let mut random = Random::new(seed);
        random.next_u64();

        let state = self.0.lock();
        let names = state.names_after_power_loss(&mut random);
        state.new_disk(names, |file| file.after_power_loss(&mut random))
    }

    /// Returns a copy of the disk after a power loss in which all unsynced data is lost.
    pub fn durable(&self) -> Self {
        let state = self.0.lock();
        state.new_disk(state.durable_names.clone(), |file| file.durable.clone())
    }

    /// Number of writes so far. To simulate a slow fsync, read this when the fsync starts, and pass it to
    /// [`SimulatedDisk::end_sync`] when the fsync completes.
    pub fn writes(&self) -> u64 {
        self.0.lock().writes
    }

    /// Completes a slow fsync that started when [`SimulatedDisk::writes`] returned `began`. File fsyncs that
    /// the closure `sync` performs make only the writes up to that point durable.
    pub fn end_sync<T>(&self, began: u64, sync: impl FnOnce() -> T) -> T {
        self.0.lock().sync_began = Some(began);
        let ended = sync();
        self.0.lock().sync_began = None;
        ended
    }

    /// Lets `after` more fsyncs succeed, and makes the next one fail. The data of the failed fsync can still
    /// be read, but later fsyncs do not make it durable unless it is written again.
    pub fn fail_sync(&self, after: u64) {
        self.0.lock().faults.failing_sync = Some(after);
    }

    /// Lets `operations` more changes or fsyncs succeed and makes all later ones fail, as if the process were
    /// killed at that point.
    pub fn stop_after(&self, operations: u64) {
        self.0.lock().faults.stop_after = Some(operations);
    }

    /// Whether the limit of [`SimulatedDisk::stop_after`] was reached.
    pub fn has_stopped(&self) -> bool {
        self.0.lock().faults.stopped
    }

    /// Size of all files in bytes.
    pub fn bytes(&self) -> u64 {
        let state = self.0.lock();
        state.names.values().map(|id| state.files[id].current.len() as u64).sum()
    }

    /// Simulates the start of a new process that opens the log: ends all faults and removes unfinished files.
    pub fn restart(&self) {
        let mut state = self.0.lock();
        state.faults = DiskFaults::default();
        let unfinished = state.names.keys().filter(|name| name.ends_with(UNFINISHED_SUFFIX));
        for name in unfinished.cloned().collect::<Vec<_>>() {
            state.change_names(NameChange::Remove(name));
        }
    }

    /// Limits the size of all files together. Beyond the limit, the disk is full.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.0.lock().faults.capacity = bytes;
    }

    /// Sets whether an overwritten page needs new space until it is fsynced, as on btrfs and after a reflink.
    pub fn set_copies_on_write(&self, copies: bool) {
        self.0.lock().faults.copies_on_write = copies;
    }

    /// Lets `after` more overwrites succeed, and makes the next one fail halfway through, as if the disk were
    /// full.
    pub fn fail_write(&self, after: u64) {
        self.0.lock().faults.failing_write = Some(after);
    }

    /// Number of successful fsyncs so far.
    pub fn syncs(&self) -> u64 {
        self.0.lock().syncs
    }

    /// Flips one bit of a file, to simulate corruption.
    ///
    /// # Panics
    ///
    /// If the file or the bit does not exist.
    pub fn flip_bit(&self, name: &str, bit: usize) {
        self.corrupt(name, |content| content[bit / 8] ^= 1 << (bit % 8));
    }

    /// Replaces bytes of a file, to simulate corruption.
    ///
    /// # Panics
    ///
    /// If the file or the range does not exist.
    pub fn overwrite(&self, name: &str, offset: usize, bytes: &[u8]) {
        self.corrupt(name, |content| content[offset..offset + bytes.len()].copy_from_slice(bytes));
    }

    /// Truncates a file.
    ///
    /// # Panics
    ///
    /// If the file does not exist.
    pub fn truncate(&self, name: &str, bytes: usize) {
        self.corrupt(name, |content| content.truncate(bytes));
    }

    /// Returns the current content of a file.
    ///
    /// # Panics
    ///
    /// If the file does not exist.
    pub fn content(&self, name: &str) -> Vec<u8> {
        let state = self.0.lock();
        state.files[&state.names[name]].current.clone()
    }

    /// Returns an independent disk with the same current content, all of it durable.
    pub fn copy(&self) -> Self {
        let state = self.0.lock();
        state.new_disk(state.names.clone(), |file| file.current.clone())
    }

    fn corrupt(&self, name: &str, change: impl Fn(&mut Vec<u8>)) {
        let mut state = self.0.lock();
        let id = state.names[name];
        if let Some(file) = state.files.get_mut(&id) {
            file.sync(u64::MAX);
            change(&mut file.current);
            change(&mut file.durable);
        }
    }
}

impl SimulatedDiskState {
    /// Builds an independent disk without faults that contains the files in `names`. `content_of` chooses the
    /// content of each file. Everything on the new disk is durable.
    fn new_disk(
        &self,
        names: SmallMap<String, FileId>,
        mut content_of: impl FnMut(&FileState) -> Vec<u8>,
    ) -> SimulatedDisk {
        let mut files = SmallMap::new();
        for id in names.values() {
            files.insert(*id, FileState::with_content(content_of(&self.files[id])));
        }
        let durable_names = names.clone();
        let state = Self { files, names, durable_names, next_id: self.next_id, ..Self::default() };
        SimulatedDisk(Arc::new(Mutex::new(state)))
    }

    fn names_after_power_loss(&self, random: &mut Random) -> SmallMap<String, FileId> {
        let mut names = self.durable_names.clone();
        let journaled = random.index(self.unsynced_names.len() + 1);
        let in_order = random.one_in(2);
        for (number, change) in self.unsynced_names.iter().enumerate() {
            let survives = if in_order { number < journaled } else { random.one_in(2) };
            if survives {
                change.apply(&mut names);
            }
        }
        names
    }

    fn find(&self, name: &str) -> io::Result<FileId> {
        self.names.get(name).copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn change_names(&mut self, change: NameChange) {
        change.apply(&mut self.names);
        self.unsynced_names.push(change);
    }

    /// Counts an operation that changes the disk, and fails once the limit set by
    /// [`SimulatedDisk::stop_after`] is used up.
    fn count_operation(&mut self) -> io::Result<()> {
        match &mut self.faults.stop_after {
            Some(0) => self.faults.stopped = true,
            Some(left) => *left -= 1,
            None => {}
        }
        if self.faults.stopped { Err(io::Error::other("the simulated machine stopped")) } else { Ok(()) }
    }

    fn begin_sync(&mut self) -> io::Result<()> {
        self.count_operation()?;
        match &mut self.faults.failing_sync {
            Some(0) => {
                self.faults.failing_sync = None;
                return Err(io::Error::other("a simulated sync failed"));
            }
            Some(left) => *left -= 1,
            None => {}
        }
        self.syncs += 1;
        Ok(())
    }

    fn sync_file(&mut self, id: FileId) -> io::Result<()> {
        let begun = self.begin_sync();
        let upto = self.sync_began.unwrap_or(self.writes);
        if let Some(file) = self.files.get_mut(&id) {
            match begun {
                Ok(()) => file.sync(upto),
                // After a failed fsync, a real operating system may treat the data as written, so that the
                // next fsync skips it. Do the same here.
                Err(_) => file.unsynced.clear(),
            }
        }
        begun
    }

    /// Appends `bytes` to a file.
    fn extend(&mut self, id: FileId, bytes: &[u8]) -> io::Result<()> {
        self.count_operation()?;
        if self.faults.capacity.is_some_and(|capacity| self.used() + bytes.len() as u64 > capacity) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.writes += 1;
        if let Some(file) = self.files.get_mut(&id) {
            file.write(self.writes, file.current.len(), bytes);
        }
        Ok(())
    }

    /// Writes `bytes` at `offset`. If the disk fills up, writes the part that fits and returns an error.
    fn overwrite(&mut self, id: FileId, offset: usize, bytes: &[u8]) -> io::Result<()> {
        self.count_operation()?;
        let written = match &mut self.faults.failing_write {
            Some(0) => {
                self.faults.failing_write = None;
                bytes.len() / 2
            }
            Some(left) => {
                *left -= 1;
                self.copy_pages(id, offset, bytes.len())
            }
            None => self.copy_pages(id, offset, bytes.len()),
        };
        self.writes += 1;
        if let Some(file) = self.files.get_mut(&id) {
            file.write(self.writes, offset, &bytes[..written]);
        }
        if written < bytes.len() { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    /// On a copy-on-write disk, allocates new space for the pages that a write of `bytes` bytes at `offset`
    /// touches. Returns how many of the bytes can be written before the disk is full.
    fn copy_pages(&mut self, id: FileId, offset: usize, bytes: usize) -> usize {
        if !self.faults.copies_on_write {
            return bytes;
        }
        let Some(capacity) = self.faults.capacity else { return bytes };

        let mut free = capacity.saturating_sub(self.used());
        let Some(file) = self.files.get_mut(&id) else { return bytes };
        for page in offset / PAGE_BYTES..(offset + bytes).div_ceil(PAGE_BYTES) {
            if !file.copied.contains(&page) {
                if free < PAGE_BYTES as u64 {
                    return (page * PAGE_BYTES).saturating_sub(offset);
                }
                free -= PAGE_BYTES as u64;
                file.copied.insert(page);
            }
        }
        bytes
    }

    /// Used space in bytes. On a copy-on-write disk, this includes the old versions of pages that were
    /// overwritten since the last fsync.
    fn used(&self) -> u64 {
        let files = self.names.values().map(|id| &self.files[id]);
        files.map(|file| (file.current.len() + file.copied.len() * PAGE_BYTES) as u64).sum()
    }
}

impl NameChange {
    /// Applies this change to the directory listing `names`. After a rename, the new name refers to the
    /// renamed file even if a power loss has dropped the change that created the old name.
    fn apply(&self, names: &mut SmallMap<String, FileId>) {
        match self {
            Self::Link(name, id) => {
                names.insert(name.clone(), *id);
            }
            Self::Rename(from, to, id) => {
                if names.get(from) == Some(id) {
                    names.remove(from);
                }
                names.insert(to.clone(), *id);
            }
            Self::Remove(name) => {
                names.remove(name);
            }
        }
    }
}

impl Disk for SimulatedDisk {
    fn path(&self, name: &str) -> PathBuf {
        // Tests compare messages with this path, so it is the same on all systems.
        PathBuf::from(format!("simulated/{name}"))
    }

    fn names(&self) -> io::Result<Vec<String>> {
        Ok(self.0.lock().names.keys().cloned().collect())
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn Source>> {
        let state = self.0.lock();
        let id = state.find(name)?;
        Ok(Box::new(Cursor::new(state.files[&id].current.clone())))
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn Sink>> {
        let mut state = self.0.lock();
        state.count_operation()?;
        let id = FileId(state.next_id);
        state.next_id += 1;
        state.files.insert(id, FileState::default());
        state.change_names(NameChange::Link(name.to_owned(), id));
        Ok(Box::new(OpenFile { disk: self.clone(), id, len: 0 }))
    }

    fn map(&self, name: &str) -> io::Result<Box<dyn Region>> {
        let state = self.0.lock();
        let id = state.find(name)?;
        Ok(Box::new(OpenFile { disk: self.clone(), id, len: state.files[&id].current.len() }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.0.lock();
        state.count_operation()?;
        let id = state.find(from)?;
        state.change_names(NameChange::Rename(from.to_owned(), to.to_owned(), id));
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut state = self.0.lock();
        state.count_operation()?;
        state.find(name)?;
        state.change_names(NameChange::Remove(name.to_owned()));
        Ok(())
    }

    fn sync_directory(&self) -> io::Result<()> {
        let mut state = self.0.lock();
        state.begin_sync()?;
        state.durable_names = state.names.clone();
        state.unsynced_names.clear();
        Ok(())
    }

    fn space(&self) -> Option<(u64, u64)> {
        let disk = self.0.lock();
        let capacity = disk.faults.capacity?;
        Some((capacity.saturating_sub(disk.used()), capacity))
    }
}

/// Open or mapped file of the simulated disk.
#[derive(Clone)]
struct OpenFile {
    disk: SimulatedDisk,
    id: FileId,
    /// Length of the mapped region.
    len: usize,
}

impl Write for OpenFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.disk.0.lock().extend(self.id, bytes)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Sink for OpenFile {
    fn sync(&mut self) -> io::Result<()> {
        self.disk.0.lock().sync_file(self.id)
    }
}

impl Region for OpenFile {
    fn len(&self) -> usize {
        self.len
    }

    fn read(&self, bytes: usize) -> io::Result<Cow<'_, [u8]>> {
        assert!(bytes <= self.len, "a read within the region");
        Ok(Cow::Owned(self.disk.0.lock().files[&self.id].current[..bytes].to_vec()))
    }

    fn write(&mut self, offset: usize, bytes: &[u8]) -> io::Result<()> {
        assert!(offset + bytes.len() <= self.len, "a write within the region");
        self.disk.0.lock().overwrite(self.id, offset, bytes)
    }

    fn is_copy_on_write(&self) -> bool {
        self.disk.0.lock().faults.copies_on_write
    }

    fn syncer(&self) -> Arc<dyn SyncRegion> {
        Arc::new(self.clone())
    }
}

impl SyncRegion for OpenFile {
    fn sync(&self) -> io::Result<()> {
        self.disk.0.lock().sync_file(self.id)
    }
}

/// One file of the disk. It tracks unsynced writes by sector, so that it can compute what the file might
/// contain after a power loss.
#[derive(Clone, Default)]
struct FileState {
    /// The content that was fsynced.
    durable: Vec<u8>,
    /// The content that a reader sees, including unsynced writes.
    current: Vec<u8>,
    /// For each sector that was written since the last fsync, its content after each write, oldest first.
    unsynced: BTreeMap<usize, Vec<SectorVersion>>,
    /// On a copy-on-write disk, the pages that were overwritten since the last fsync. Each takes extra space.
    copied: BTreeSet<usize>,
}

/// Content of a sector after a write.
#[derive(Clone)]
struct SectorVersion {
    /// Value of the disk's write counter for the write that produced this content.
    write: u64,
    content: Vec<u8>,
}

impl FileState {
    /// Creates a file with `content`, all of which is durable.
    fn with_content(content: Vec<u8>) -> Self {
        Self { durable: content.clone(), current: content, ..Self::default() }
    }

    fn write(&mut self, write: u64, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        write_at(&mut self.current, offset, bytes);
        for sector in offset / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES) {
            let content = sector_of(&self.current, sector).to_vec();
            self.unsynced.entry(sector).or_default().push(SectorVersion { write, content });
        }
    }

    /// Makes everything up to write number `upto` durable. Later writes stay unsynced.
    fn sync(&mut self, upto: u64) {
        self.copied.clear();
        let durable = &mut self.durable;
        self.unsynced.retain(|sector, versions| {
            let covered = versions.iter().take_while(|version| version.write <= upto).count();
            if let Some(version) = versions.drain(..covered).next_back() {
                write_at(durable, sector * SECTOR_BYTES, &version.content);
            }
            !versions.is_empty()
        });
    }

    /// Returns a random choice among the contents that the file could have after a power loss.
    fn after_power_loss(&self, random: &mut Random) -> Vec<u8> {
        let mut content = self.durable.clone();

        // If the file has grown since the last fsync, any part of the new length may survive.
        if self.current.len() > content.len() {
            let grown = random.index(self.current.len() - content.len() + 1);
            content.resize(content.len() + grown, 0);
        }

        // Choose the sector that is written only in part. Half of the time the number is out of range, and no
        // sector is torn.
        let torn = random.index(self.unsynced.len().max(1) * 2);
        for (number, (sector, versions)) in self.unsynced.iter().enumerate() {
            // Keep one of the unsynced versions, or the durable one.
            let kept = random.index(versions.len() + 1);
            if kept == 0 {
                continue;
            }
            let new = &versions[kept - 1].content;
            let start = sector * SECTOR_BYTES;
            let end = content.len().min(start + new.len());
            if start < end {
                tear(&mut content[start..end], new, number == torn, random);
            }
        }
        content
    }
}

/// Copies `new` over `old`. If `torn` is set, simulates an interrupted write: it copies only a random prefix,
/// and sometimes random bytes after it.
fn tear(old: &mut [u8], new: &[u8], torn: bool, random: &mut Random) {
    let prefix = if torn { random.index(old.len() + 1) } else { old.len() };
    let mixed = torn && random.one_in(2);
    for (at, (old, new)) in old.iter_mut().zip(new).enumerate() {
        if at < prefix || (mixed && random.one_in(2)) {
            *old = *new;
        }
    }
}

fn sector_of(content: &[u8], sector: usize) -> &[u8] {
    let start = sector * SECTOR_BYTES;
    &content[start..content.len().min(start + SECTOR_BYTES)]
}

/// Writes `bytes` at `offset`, and extends `content` as needed. Any gap before `offset` is filled with zeros.
fn write_at(content: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    content.resize(content.len().max(offset), 0);
    let (within, beyond) = bytes.split_at(bytes.len().min(content.len() - offset));
    content[offset..][..within.len()].copy_from_slice(within);
    content.extend_from_slice(beyond);
}
