//! [`Wal`]: the log, open for writing.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use super::active_segment::{Active, END_MARKER_BYTES};
use super::disk::{Disk, Files};
use super::error::WalError;
use super::opening::{OPENING_BYTES_MAX, Opening};
use super::record;
use super::recovery::{Recovery, Repair};
use super::segment::{self, EmptySegment, Identity, Position, RECORDS_START, name_of};
use super::segment_content::Segment;
use super::segment_pool::{SegmentAllocator, SegmentPool, SpareJob};
use super::space::Reserve;
use super::state::LogState;
use super::sync::{Durable, Syncer, Unsynced, sync_all};
use crate::base::model::entry::{EntryId, HardState, LogAppend};
use crate::base::model::ids::{LogIndex, Term};

/// Reason in the error after a file of the log was removed.
pub(super) const REMOVED: &str = "it was removed while the store was open";

/// Settings of a log.
#[derive(Clone, Copy, Debug)]
pub struct WalConfig {
    /// Length of new segments in bytes. Rounded up to whole pages, and limited to between 16 KiB and 1 GiB.
    pub segment_bytes: u32,
    /// Seed for the salts of new segments. It should differ each time the log is opened.
    pub salt_seed: u64,
}

impl Default for WalConfig {
    fn default() -> Self {
        Self { segment_bytes: 8 << 20, salt_seed: 0 }
    }
}

/// A full segment before the active one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sealed {
    pub(super) sequence: u64,
    pub(super) bytes: u32,
    /// Last entry of the log when this segment was full. Entries in this segment and the ones before it have
    /// no higher positions, unless they were overwritten.
    pub(super) last: LogIndex,
}

/// The log of one member, open for writing.
///
/// Dropping it is like a crash of the process: nothing that was appended is lost. [`Wal::close`] also adds an
/// end marker, which protects the last records against unnoticed damage.
pub struct Wal {
    files: Files,
    identity: Identity,
    state: LogState,
    /// Sealed segments, oldest first.
    sealed: VecDeque<Sealed>,
    pub(super) active: Active,
    /// Sealed segments that may not be durable yet, oldest first.
    unsynced: Vec<Unsynced>,
    pub(super) durable: Arc<Durable>,
    pub(super) pool: SegmentPool,
    pub(super) payload_bytes_max: usize,
    /// Entries up to this position are no longer needed as soon as the log is durable up to this offset.
    released: (LogIndex, Position),
    /// The last record is an end marker.
    has_end_marker: bool,
    /// The record that is being encoded.
    buffer: Vec<u8>,
    /// Start of the records of [`Wal::append_commit_hint`] at the end of the log, if it ends with any.
    hints_from: Option<Position>,
    /// Repairs that recovery could not write to a full disk. They are written before the next record.
    pub(super) unrepaired: Vec<Repair>,
}

/// Parts of a log that is created or recovered.
pub(super) struct Parts {
    pub(super) allocator: SegmentAllocator,
    pub(super) state: LogState,
    pub(super) sealed: VecDeque<Sealed>,
    pub(super) active: EmptySegment,
    /// End of the log in the active segment. Everything before it is durable.
    pub(super) end: u32,
    pub(super) spares: VecDeque<EmptySegment>,
    pub(super) has_end_marker: bool,
    pub(super) unrepaired: Vec<Repair>,
}

impl Wal {
    /// Creates a log. Its first entry has position 1, or follows `snapshot`; the member then starts in the
    /// snapshot's term.
    ///
    /// Returns [`WalError::LogExists`] if the disk contains a log, and errors of the disk.
    pub fn create(
        disk: Arc<dyn Disk>,
        config: WalConfig,
        identity: Identity,
        snapshot: Option<EntryId>,
    ) -> Result<Self, WalError> {
        let files = Files(disk);
        Recovery::scan_files(files.clone())?.clear_for_new_log()?;
        let allocator = SegmentAllocator::new(files, identity, config);
        let active = allocator.create(1)?;
        let hard_state = snapshot.map(|covered| HardState { term: covered.term, ..HardState::default() });
        let state = LogState::after(snapshot.unwrap_or_default(), hard_state, snapshot);
        let mut wal = Self::new(Parts {
            allocator,
            state,
            sealed: VecDeque::new(),
            active,
            end: RECORDS_START,
            spares: VecDeque::new(),
            has_end_marker: false,
            unrepaired: Vec::new(),
        });
        record::encode(&mut wal.buffer, &Opening::new(0, &wal.state));
        let written = wal.active.write(&mut wal.buffer, Position::start_of(1));
        written.map_err(wal.files.io_error("write", &name_of(1)))?;
        wal.sync()?;
        Ok(wal)
    }

    pub(super) fn new(parts: Parts) -> Self {
        let Parts { allocator, state, sealed, active, end, spares, has_end_marker, unrepaired } = parts;
        let active = Active { end, ..Active::new(active) };
        let (files, identity) = (allocator.files.clone(), allocator.identity);
        let segment_space = allocator.segment_bytes - RECORDS_START;
        let payload_space = segment_space as usize - OPENING_BYTES_MAX - END_MARKER_BYTES;
        Self {
            files,
            identity,
            state,
            sealed,
            durable: Arc::new(Durable::new(active.position())),
            pool: SegmentPool::new(allocator, spares, active.sequence + 1),
            released: (LogIndex::default(), active.position()),
            active,
            unsynced: Vec::new(),
            payload_bytes_max: payload_space - record::HEADER_BYTES,
            has_end_marker,
            buffer: Vec::new(),
            hints_from: None,
            unrepaired,
        }
    }

    /// Appends `data`. It survives a crash of the process at once, and a loss of power after [`Wal::sync`].
    ///
    /// Returns [`WalError::TooLarge`], [`WalError::NoSpace`] and errors of the disk: nothing was appended,
    /// and the same call may succeed later; [`WalError::Poisoned`] after a failed sync.
    ///
    /// # Panics
    ///
    /// If `data` does not follow the log. Continuing would lose or fork data.
    pub fn append(&mut self, data: &LogAppend) -> Result<(), WalError> {
        let watermark = self.durable.watermark()?;
        record::encode(&mut self.buffer, data);
        let payload_bytes = self.buffer.len() - record::HEADER_BYTES;
        self.check_size(payload_bytes)?;
        self.reserve_space(payload_bytes, Reserve::Freeing)?;
        if !self.active.fits(payload_bytes) {
            self.activate_spare(watermark)?;
            record::encode(&mut self.buffer, data);
        }
        let mut state = self.state.clone();
        if let Err(reason) = state.apply(data) {
            panic!("{reason}: {:?} after {:?}", data, self.state.last());
        }
        self.write(watermark)?;
        self.state = state;
        self.has_end_marker = false;
        self.hints_from = None;
        Ok(())
    }

    /// Appends a record that contains only the commit index, and for which the caller starts no sync.
    pub fn append_commit_hint(&mut self, committed: LogIndex) -> Result<(), WalError> {
        let hints_from = self.hints_from.unwrap_or(self.active.position());
        self.append(&LogAppend { committed, ..LogAppend::default() })?;
        self.hints_from = Some(hints_from);
        Ok(())
    }

    /// Writes the record in `self.buffer`.
    fn write(&mut self, watermark: Position) -> Result<(), WalError> {
        let written = self.active.write(&mut self.buffer, watermark);
        written.map_err(|source| self.files.io_error("write", &name_of(self.active.sequence))(source))
    }

    /// Makes everything that was appended durable.
    ///
    /// Returns the errors of the disk. The log is poisoned then: reopen it to find out which records it
    /// contains.
    pub fn sync(&mut self) -> Result<(), WalError> {
        let end = self.active.position();
        if self.durable.watermark()? == end {
            return Ok(());
        }
        let segments = self.unsynced.iter().chain([&self.active.unsynced]);
        sync_all(&self.files, segments, end, &self.durable)?;
        self.unsynced.clear();
        Ok(())
    }

    /// Returns a [`Syncer`] that makes everything appended so far durable, on any thread.
    pub fn syncer(&mut self) -> Syncer {
        self.drop_synced();
        let mut segments = self.unsynced.clone();
        segments.push(self.active.unsynced.clone());
        Syncer {
            files: self.files.clone(),
            segments,
            upto: self.active.position(),
            durable: Arc::clone(&self.durable),
        }
    }

    /// Maximum size of a record's payload in bytes.
    pub fn payload_bytes_max(&self) -> usize {
        self.payload_bytes_max
    }

    /// Returns a job for another thread, if there is one: create a spare segment, or recycle or remove a
    /// released one. Cheap if there is none.
    ///
    /// After a failure, each call returns another attempt. So the caller sets the pace of the attempts.
    pub fn spare_wanted(&mut self) -> Option<SpareJob> {
        self.release_segments();
        self.pool.job()
    }

    /// Releases the entries up to `upto`. A durable snapshot must cover them, and the log must have its mark.
    /// Segments without other entries are recycled or removed once the mark is durable; [`Wal::spare_wanted`]
    /// returns the jobs.
    pub fn release(&mut self, upto: LogIndex) {
        // Hints may stay unsynced until the next write, so the release must not wait for them.
        let marked_before = self.hints_from.unwrap_or(self.active.position());
        self.released = (upto.min(self.state.covered().index), marked_before);
    }

    pub(crate) fn release_segments(&mut self) {
        let (upto, marked_before) = self.released;
        if self.sealed.front().is_none_or(|oldest| oldest.last > upto) {
            return;
        }
        let Some(watermark) = self.durable.watermark().ok().filter(|watermark| *watermark >= marked_before)
        else {
            return;
        };
        while let Some(oldest) = self.sealed.front() {
            // The next opening record repeats the state in this segment, so it must be durable first.
            let opening = Position::start_of(oldest.sequence + 1);
            if oldest.last > upto || watermark <= opening {
                return;
            }
            self.state.remove_until(oldest.last);
            self.pool.add_released(oldest.sequence, oldest.bytes);
            self.sealed.pop_front();
        }
    }

    /// Size of all segments that contain the log, in bytes.
    pub fn bytes(&self) -> u64 {
        self.sealed_bytes() + u64::from(self.active.bytes)
    }

    /// Size of the sealed segments in bytes: the space that a snapshot can free.
    pub fn sealed_bytes(&self) -> u64 {
        self.sealed.iter().map(|segment| u64::from(segment.bytes)).sum()
    }

    /// Size of the sealed segments that have entries after `index`, in bytes.
    pub fn sealed_bytes_after(&self, index: LogIndex) -> u64 {
        let after = self.sealed.iter().filter(|segment| segment.last > index);
        after.map(|segment| u64::from(segment.bytes)).sum()
    }

    /// Whether the active segment was removed from its directory. Then the next sync fails.
    pub fn is_removed(&self) -> bool {
        self.active.region.is_removed()
    }

    /// Checks that the active segment is still in its directory.
    ///
    /// Returns [`WalError::Io`] if it was removed: its content is lost with the process.
    pub fn check_present(&self) -> Result<(), WalError> {
        if !self.is_removed() {
            return Ok(());
        }
        let why = io::Error::new(io::ErrorKind::NotFound, REMOVED);
        Err(self.files.io_error("write", &name_of(self.active.sequence))(why))
    }

    /// Whether a sync has failed. No record can be appended then.
    pub fn is_poisoned(&self) -> bool {
        self.durable.watermark().is_err()
    }

    /// Position of the first entry in the log, or of the next one if the log is empty.
    pub fn first_index(&self) -> LogIndex {
        self.state.first_index()
    }

    /// The last entry; if the log is empty, the entry before it.
    pub fn last(&self) -> EntryId {
        self.state.last()
    }

    /// Returns the term of the entry at `index`, if the log has this entry.
    pub fn term_at(&self, index: LogIndex) -> Option<Term> {
        self.state.term_at(index)
    }

    pub(super) fn files(&self) -> &Files {
        &self.files
    }

    /// Sequences of the segments that can contain entries from `index` on, in order. The active one comes
    /// last, with its end.
    pub(super) fn segments_from(&self, index: LogIndex) -> impl Iterator<Item = (u64, Option<u32>)> + '_ {
        let sealed = self.sealed.iter().filter(move |segment| segment.last >= index);
        sealed.map(|segment| (segment.sequence, None)).chain([(self.active.sequence, Some(self.active.end))])
    }

    /// Returns the active segment up to its end, read through its memory map.
    pub(super) fn active_segment(&self) -> Result<Segment<'_>, WalError> {
        let Active { header, region, end, .. } = &self.active;
        Segment::mapped(&self.files, *header, &**region, *end as usize)
    }

    /// Disk that has the log.
    pub(crate) fn disk(&self) -> &Arc<dyn Disk> {
        &self.files.0
    }

    /// Cluster and member that the log belongs to.
    pub fn identity(&self) -> Identity {
        self.identity
    }

    /// Syncs the log and adds an end marker. If the last records are damaged later, they are not mistaken for
    /// a torn write.
    pub fn close(mut self) -> Result<(), WalError> {
        self.sync()?;
        self.add_end_marker()
    }

    /// Adds an end marker, unless the log has one. Everything before it must be durable.
    pub(super) fn add_end_marker(&mut self) -> Result<(), WalError> {
        let watermark = self.durable.watermark()?;
        if self.has_end_marker || !self.unrepaired.is_empty() || self.active.free() < END_MARKER_BYTES {
            return Ok(());
        }
        record::encode(&mut self.buffer, &LogAppend::default());
        match self.write(watermark) {
            // Without the marker, the log is like one after a crash.
            Err(WalError::NoSpace { .. }) => return Ok(()),
            written => written?,
        }
        self.has_end_marker = true;
        self.sync()
    }

    /// Appends a second empty record if the log ends with an end marker and continues in the next segment.
    ///
    /// An end marker as a segment's last record says that the log ends there. The second record has a lower
    /// watermark, so it is no end marker.
    fn continue_after_end_marker(&mut self) -> Result<(), WalError> {
        if !self.has_end_marker || self.active.free() < END_MARKER_BYTES {
            return Ok(());
        }
        let Position { sequence, offset } = self.active.position();
        record::encode(&mut self.buffer, &LogAppend::default());
        let before = offset - record::size_of(self.buffer.len() - record::HEADER_BYTES) as u32;
        self.write(Position { sequence, offset: before })?;
        self.has_end_marker = false;
        Ok(())
    }

    /// Makes the next spare the active segment. If this fails, nothing has changed.
    fn activate_spare(&mut self, watermark: Position) -> Result<(), WalError> {
        self.continue_after_end_marker()?;
        let mut next = Active::new(self.pool.take()?);
        record::encode(&mut self.buffer, &Opening::new(self.active.end, &self.state));
        if let Err(source) = next.write(&mut self.buffer, watermark) {
            let error = self.files.io_error("write", &name_of(next.sequence))(source);
            self.pool.put_back(next.header, next.region);
            return Err(error);
        }
        debug_assert!(next.end as usize <= RECORDS_START as usize + OPENING_BYTES_MAX);
        let full = std::mem::replace(&mut self.active, next);
        self.drop_synced();
        self.unsynced.push(full.unsynced);
        let last = self.state.last().index;
        self.sealed.push_back(Sealed { sequence: full.sequence, bytes: full.bytes, last });
        Ok(())
    }

    /// Drops handles of sealed segments that a [`Syncer`] has made durable.
    fn drop_synced(&mut self) {
        if let Ok(watermark) = self.durable.watermark() {
            self.unsynced.retain(|segment| segment.sequence >= watermark.sequence);
        }
    }
}

impl SegmentAllocator {
    pub(super) fn new(files: Files, identity: Identity, config: WalConfig) -> Self {
        let segment_bytes = segment::rounded(config.segment_bytes);
        Self { files, identity, segment_bytes, salt_seed: config.salt_seed }
    }
}
