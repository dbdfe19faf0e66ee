//! [`Wal`]: the log, open for writing. It appends and fsyncs records, and releases old segments.
//!
//! [`Wal::ensure_space`] decides whether another record fits. When the disk fills up, the remaining space is
//! reserved for writes that free space, so that users can still delete keys.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use super::active_segment::{ActiveSegment, END_MARKER_BYTES, segment_bytes_for};
use super::disk::{Disk, Files};
use super::error::WalError;
use super::record;
use super::recovery::{Recovery, Repair};
use super::segment::{self, EmptySegment, Identity, Position, RECORDS_START, name_of};
use super::segment_allocator::SegmentAllocator;
use super::segment_content::Segment;
use super::segment_pool::{SegmentPool, SpareJob, WaitMode};
use super::state::{LogState, OPENING_BYTES_MAX, OpeningRecord};
use super::sync::{DurablePosition, Syncer, UnsyncedSegment, sync_all};
use crate::base::model::entry::{EntryId, HardState, LogAppend};
use crate::base::model::ids::{LogIndex, Term};

/// The reason that errors give when a file of the log was deleted while the log was open.
pub(super) const REMOVED: &str = "it was removed while the store was open";

/// Size of the first segment of a new log. At least a quarter of it stays in reserve, enough for a thousand deletes.
const FIRST_SEGMENT_BYTES: u32 = 256 << 10;

/// While the log grows, it accepts an ordinary write only if it has a segment of this many times that size. Otherwise
/// one write could fill a small segment, including the half that is in reserve.
const SEGMENT_PER_RECORD_MIN: usize = 4;

/// A spare does not count as a reserve if the active segment is more than this many times as large. A ratio
/// of two must be allowed, so that a log that cannot grow can continue by recycling its own files.
const ACTIVE_PER_SPARE_MAX: u32 = 4;

/// Configuration with which a log is created or opened.
#[derive(Clone, Copy, Debug)]
pub struct WalConfig {
    /// The length in bytes to which segments grow. Rounded up to whole pages, and limited to between 16 KiB and 1 GiB.
    pub segment_bytes: u32,
    /// Seed for the random salts that go into the record checksums of new segments. It should differ each
    /// time the log is opened.
    pub salt_seed: u64,
}

impl Default for WalConfig {
    fn default() -> Self {
        Self { segment_bytes: 8 << 20, salt_seed: 0 }
    }
}

/// Says whether a write may use the space that the log holds in reserve for when the disk is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteClass {
    /// A write that adds data. It is refused when only the reserved space is left.
    Ordinary,
    /// A write that frees space, or that the cluster needs to make progress: a delete, an expiry, or a new
    /// leader's first entry. It may use the reserved space.
    Freeing,
}

/// A segment that is full and no longer appended to.
#[derive(Clone, Copy, Debug)]
pub(super) struct SealedSegment {
    pub(super) sequence: u64,
    pub(super) bytes: u32,
    /// Any entry with a higher index in this segment or an earlier one has been truncated from the log. At first, this
    /// is the index of the log's last entry at the time the segment became full.
    pub(super) last: LogIndex,
}

/// The log of one member, open for writing.
///
/// Dropping it has the same effect as a process crash: nothing that was appended is lost. Prefer
/// [`Wal::close`], which also fsyncs, and lets recovery detect later corruption of the last records.
pub struct Wal {
    files: Files,
    state: LogState,
    /// Sealed segments, oldest first.
    sealed: VecDeque<SealedSegment>,
    /// Total size of the sealed segments. It is cached because each write needs it, and the log of a large
    /// tree has hundreds of segments.
    sealed_bytes: u64,
    active: ActiveSegment,
    /// Sealed segments that may not be durable yet, oldest first.
    unsynced: Vec<UnsyncedSegment>,
    durable: Arc<DurablePosition>,
    pool: SegmentPool,
    payload_bytes_max: usize,
    /// Whether [`Wal::require_full_size`] was called.
    needs_full_size: bool,
    /// The latest request to discard old entries, made by [`Wal::release`].
    release_request: ReleaseRequest,
    /// True if the last record is an end marker: an empty record which proves that all earlier records were
    /// durable.
    has_end_marker: bool,
    /// The record that is being encoded.
    buffer: Vec<u8>,
    /// If the log ends with one or more records written by [`Wal::append_commit_hint`], the position of the
    /// first of them.
    hints_from: Option<Position>,
    /// Repairs that recovery had to postpone because the disk was full. They are carried out before the next
    /// record is written.
    pending_repairs: Vec<Repair>,
}

/// A request to discard entries that a snapshot covers.
#[derive(Clone, Copy)]
struct ReleaseRequest {
    /// The entries up to and including this index are no longer needed.
    upto: LogIndex,
    /// The record that announces the snapshot lies before this position. Nothing may be discarded until the log
    /// is durable up to here.
    marked_before: Position,
}

/// The values from which a [`Wal`] is assembled, after its files were created or recovered.
pub(super) struct WalParts {
    pub(super) allocator: SegmentAllocator,
    pub(super) state: LogState,
    pub(super) sealed: VecDeque<SealedSegment>,
    pub(super) active: EmptySegment,
    /// End of the log in the active segment. Everything before it is durable.
    pub(super) end: u32,
    pub(super) spares: VecDeque<EmptySegment>,
    pub(super) has_end_marker: bool,
    pub(super) pending_repairs: Vec<Repair>,
}

impl Wal {
    /// Creates an empty log whose first entry will get index 1. If `snapshot` gives the last entry that a
    /// snapshot covers, the log continues after that entry instead, and the member starts in its term.
    ///
    /// Fails with [`WalError::LogExists`] if the disk already contains a log, and on disk errors.
    pub fn create(
        disk: Arc<dyn Disk>,
        config: WalConfig,
        identity: Identity,
        snapshot: Option<EntryId>,
    ) -> Result<Self, WalError> {
        // A snapshot may be of any size, so its log needs the full reserve for deletes from the start.
        let first_bytes_max = if snapshot.is_some() { u32::MAX } else { FIRST_SEGMENT_BYTES };
        Self::create_with(disk, config, identity, snapshot, first_bytes_max)
    }

    /// Creates an empty log like [`Wal::create`], but does not begin with small segments.
    pub(crate) fn create_full_size(
        disk: Arc<dyn Disk>,
        config: WalConfig,
        identity: Identity,
    ) -> Result<Self, WalError> {
        Self::create_with(disk, config, identity, None, u32::MAX)
    }

    fn create_with(
        disk: Arc<dyn Disk>,
        config: WalConfig,
        identity: Identity,
        snapshot: Option<EntryId>,
        first_bytes_max: u32,
    ) -> Result<Self, WalError> {
        let files = Files(disk);
        Recovery::scan_files(files.clone())?.clear_for_new_log()?;

        let allocator = SegmentAllocator::new(files, identity, config);
        let active = allocator.create(1, allocator.segment_bytes.min(first_bytes_max))?;

        let hard_state = snapshot.map(|covered| HardState { term: covered.term, ..HardState::default() });
        let state = LogState::after(snapshot.unwrap_or_default(), hard_state, snapshot);
        let mut wal = Self::new(WalParts {
            allocator,
            state,
            sealed: VecDeque::new(),
            active,
            end: RECORDS_START,
            spares: VecDeque::new(),
            has_end_marker: false,
            pending_repairs: Vec::new(),
        });

        // Recovery recognizes the log only once its first opening record is durable.
        record::encode(&mut wal.buffer, &OpeningRecord::new(0, &wal.state));
        let written = wal.active.write(&mut wal.buffer, Position::start_of(1));
        written.map_err(wal.files.io_error("write", &name_of(1)))?;
        wal.sync()?;
        Ok(wal)
    }

    pub(super) fn new(parts: WalParts) -> Self {
        let WalParts { allocator, state, sealed, active, end, spares, has_end_marker, pending_repairs } =
            parts;
        let active = ActiveSegment { end, ..ActiveSegment::new(active) };
        let files = allocator.files.clone();

        // The largest record must fit into an empty segment, between the opening record and an end marker.
        let segment_space = allocator.segment_bytes - RECORDS_START;
        let payload_space = segment_space as usize - OPENING_BYTES_MAX - END_MARKER_BYTES;

        let wal = Self {
            files,
            state,
            sealed_bytes: sealed.iter().map(|segment| u64::from(segment.bytes)).sum(),
            sealed,
            durable: Arc::new(DurablePosition::new(active.position())),
            pool: SegmentPool::new(allocator, spares, active.header),
            release_request: ReleaseRequest { upto: LogIndex::default(), marked_before: active.position() },
            active,
            unsynced: Vec::new(),
            payload_bytes_max: payload_space - record::HEADER_BYTES,
            needs_full_size: false,
            has_end_marker,
            buffer: Vec::new(),
            hints_from: None,
            pending_repairs,
        };
        wal.check_segments();
        wal
    }

    /// Appends `data` as one record. When this returns, the record survives a process crash. It survives a
    /// power loss only after [`Wal::sync`].
    ///
    /// Fails with [`WalError::TooLarge`], [`WalError::NoSpace`] or a disk error. In these cases nothing was
    /// appended, and the log remains usable. Fails with [`WalError::Poisoned`] if an earlier fsync has
    /// failed.
    ///
    /// # Panics
    ///
    /// If `data` is not a valid continuation of the log, for example because it leaves a gap between entries.
    /// Writing it would lose data or let members diverge.
    pub fn append(&mut self, data: &LogAppend) -> Result<(), WalError> {
        let watermark = self.durable.watermark()?;
        record::encode(&mut self.buffer, data);
        let payload_bytes = self.buffer.len() - record::HEADER_BYTES;
        self.check_size(payload_bytes)?;

        self.reserve_space(payload_bytes, WriteClass::Freeing)?;
        if !self.active.fits(payload_bytes) {
            while !self.active.fits(payload_bytes) {
                self.activate_spare(watermark)?;
            }
            // Switching segments has used the buffer for the opening record.
            record::encode(&mut self.buffer, data);
        }

        // Update a copy of the state, so that nothing changes if the write fails.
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

    /// Appends a record that contains only the commit index. The record is a hint that may safely be lost, so
    /// the caller does not start an fsync for it.
    pub fn append_commit_hint(&mut self, committed: LogIndex) -> Result<(), WalError> {
        let hints_from = self.hints_from.unwrap_or(self.active.position());
        self.append(&LogAppend { committed, ..LogAppend::default() })?;
        self.hints_from = Some(hints_from);
        Ok(())
    }

    /// Writes the record in `self.buffer`.
    fn write(&mut self, watermark: Position) -> Result<(), WalError> {
        // Recovery would mistake a torn write for corruption.
        debug_assert!(watermark <= self.active.position(), "a record declares later records durable");
        let written = self.active.write(&mut self.buffer, watermark);
        written.map_err(|source| self.files.io_error("write", &name_of(self.active.sequence))(source))
    }

    /// Makes everything that was appended durable.
    ///
    /// A disk error poisons the log, so that all later appends and fsyncs fail. Reopen the log to find out
    /// which records have reached the disk.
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

    /// Returns the next maintenance job to run on another thread, if there is one. A job prepares a spare
    /// segment, or recycles or removes a segment that is no longer needed. The call is cheap if there is no
    /// work.
    ///
    /// After a job has failed, the next call returns a retry at once, so the caller has to back off between
    /// attempts.
    pub fn next_spare_job(&mut self) -> Option<SpareJob> {
        self.release_segments();
        self.pool.job()
    }

    /// Allows the log to discard the entries up to and including `upto`. A durable snapshot must cover them,
    /// and the record that announces the snapshot (its mark) must already be appended.
    ///
    /// Once that record is durable, segments that contain only such entries are recycled or removed by the
    /// jobs that [`Wal::next_spare_job`] returns.
    pub fn release(&mut self, upto: LogIndex) {
        // Commit hints at the end of the log may stay unsynced until the next write, so the release must not
        // wait for them to become durable.
        let marked_before = self.hints_from.unwrap_or(self.active.position());
        let upto = upto.min(self.state.covered().index);
        self.release_request = ReleaseRequest { upto, marked_before };

        // Entries that were truncated must not pin their segment, and with it all later segments. The
        // truncation lies before `marked_before`, so it is durable by the time that the segment is released.
        let mut last = self.state.last().index;
        for segment in self.sealed.iter_mut().rev() {
            last = last.min(segment.last);
            segment.last = last;
        }
    }

    /// Carries out the last [`Wal::release`] as far as it is safe by now, by queueing the segments that are
    /// no longer needed for recycling or removal.
    pub(crate) fn release_segments(&mut self) {
        let ReleaseRequest { upto, marked_before } = self.release_request;
        if self.sealed.front().is_none_or(|oldest| oldest.last > upto) {
            return;
        }

        // Wait until the snapshot mark is durable. Otherwise a power loss could leave a log that lacks its first
        // entries and does not know that a snapshot covers them.
        let Ok(watermark) = self.durable.watermark() else { return };
        if watermark < marked_before {
            return;
        }

        while let Some(oldest) = self.sealed.front() {
            // The opening record of the next segment summarizes the state that this segment stores, so that
            // record must be durable before this segment is released.
            let opening = Position::start_of(oldest.sequence + 1);
            if oldest.last > upto || watermark <= opening {
                return;
            }
            debug_assert!(oldest.last <= self.state.covered().index, "no snapshot covers a released segment");
            self.state.remove_until(oldest.last);
            self.pool.add_released(oldest.sequence, oldest.bytes);
            self.sealed_bytes -= u64::from(oldest.bytes);
            self.sealed.pop_front();
            self.check_segments();
        }
    }

    /// Total size in bytes of the segment files that contain the log, not counting spare segments.
    pub fn bytes(&self) -> u64 {
        self.sealed_bytes() + u64::from(self.active.bytes)
    }

    /// Size in bytes of the segment that records are appended to.
    pub(crate) fn active_bytes(&self) -> u32 {
        self.active.bytes
    }

    /// Total size in bytes of the full (sealed) segments. This is the space that taking a snapshot can free.
    pub fn sealed_bytes(&self) -> u64 {
        self.sealed_bytes
    }

    /// Total size in bytes of the full (sealed) segments that contain entries after `index`.
    pub fn sealed_bytes_after(&self, index: LogIndex) -> u64 {
        let after = self.sealed.iter().filter(|segment| segment.last > index);
        after.map(|segment| u64::from(segment.bytes)).sum()
    }

    /// Whether someone has deleted the file of the active segment. If so, the next fsync fails.
    pub fn is_removed(&self) -> bool {
        self.active.region.is_removed()
    }

    /// Checks that the active segment is still in its directory.
    ///
    /// Fails with [`WalError::Io`] if the file was deleted, because its content will be lost when the process
    /// exits.
    pub fn check_present(&self) -> Result<(), WalError> {
        if !self.is_removed() {
            return Ok(());
        }
        let why = io::Error::new(io::ErrorKind::NotFound, REMOVED);
        Err(self.files.io_error("write", &name_of(self.active.sequence))(why))
    }

    /// Whether an fsync has failed. If so, the log refuses all appends until it is reopened.
    pub fn is_poisoned(&self) -> bool {
        self.durable.watermark().is_err()
    }

    /// Index of the first entry in the log. If the log is empty, the index that the next entry will get.
    pub fn first_index(&self) -> LogIndex {
        self.state.first_index()
    }

    /// Id of the last entry. If the log is empty, the id of the entry that the next one will follow, such as
    /// the last entry that a snapshot covers.
    pub fn last(&self) -> EntryId {
        self.state.last()
    }

    /// Returns where the next record will be written, as the sequence number of its segment and an offset.
    pub(crate) fn end(&self) -> (u64, u32) {
        (self.active.sequence, self.active.end)
    }

    /// Returns the term of the entry at `index`, or `None` if the log does not contain that entry.
    pub fn term_at(&self, index: LogIndex) -> Option<Term> {
        self.state.term_at(index)
    }

    pub(super) fn files(&self) -> &Files {
        &self.files
    }

    /// Lists the segments that can contain entries at or after `index`, oldest first, as `(sequence number,
    /// end)`. The last item is the active segment, whose `end` is the offset at which the log ends. For all
    /// others, `end` is `None`.
    pub(super) fn segments_from(&self, index: LogIndex) -> impl Iterator<Item = (u64, Option<u32>)> + '_ {
        let sealed = self.sealed.iter().filter(move |segment| segment.last >= index);
        sealed.map(|segment| (segment.sequence, None)).chain([(self.active.sequence, Some(self.active.end))])
    }

    /// Returns the active segment up to its end, read through its memory map.
    pub(super) fn active_segment(&self) -> Result<Segment<'_>, WalError> {
        let ActiveSegment { header, region, end, .. } = &self.active;
        Segment::mapped(&self.files, *header, &**region, *end as usize)
    }

    /// The disk on which the log is stored.
    pub(crate) fn disk(&self) -> &Arc<dyn Disk> {
        &self.files.0
    }

    /// Fsyncs the log and appends an end marker, a record which proves that all earlier records were durable.
    /// If the last records are corrupted later, recovery then reports an error instead of discarding them as
    /// a torn write.
    ///
    /// This also removes the segments that were released, because the next start would otherwise read them all.
    pub fn close(mut self) -> Result<(), WalError> {
        self.sync()?;
        self.add_end_marker()?;

        // All records are durable now, so a failed removal is not an error. The segment just stays on disk, and
        // the next start reads it.
        self.release_segments();
        let _ = self.pool.remove_released();
        Ok(())
    }

    /// Deletes a spare that is only there because an old segment was recycled. Call this just before [`Wal::close`].
    pub(crate) fn remove_surplus_spare(&mut self) {
        // Ignore a failure, because a leftover spare only takes space.
        let _ = self.pool.remove_surplus();
    }

    /// Appends and fsyncs an end marker, an empty record which proves that all earlier records were durable.
    /// The caller must have fsynced those records. Does nothing if the log already ends with a marker, or if
    /// there is no space for one.
    pub(super) fn add_end_marker(&mut self) -> Result<(), WalError> {
        let watermark = self.durable.watermark()?;
        if self.has_end_marker || !self.pending_repairs.is_empty() || self.active.free() < END_MARKER_BYTES {
            return Ok(());
        }

        debug_assert!(
            watermark == self.active.position(),
            "an end marker follows records that are not durable"
        );
        record::encode(&mut self.buffer, &LogAppend::default());
        match self.write(watermark) {
            // The marker is optional. Without it, the log looks as it does after a crash, and can be
            // recovered.
            Err(WalError::NoSpace { .. }) => return Ok(()),
            written => written?,
        }
        self.has_end_marker = true;
        self.sync()
    }

    /// Leaves a continuation, a record which shows that the log goes on in the next segment.
    ///
    /// If a segment ends with an end marker or is nearly empty, recovery assumes that the log ends there, and would
    /// not notice that the next segment has lost its content. A continuation is an empty record whose watermark (the
    /// position that it declares durable) is before its own position, so that it does not count as a marker.
    fn add_continuation(&mut self, watermark: Position) -> Result<(), WalError> {
        let Position { sequence, offset } = self.active.position();
        let looks_final = self.has_end_marker || segment::is_nearly_empty(self.active.bytes, offset);
        if !looks_final || self.active.free() < END_MARKER_BYTES {
            return Ok(());
        }

        record::encode(&mut self.buffer, &LogAppend::default());
        let before = offset - record::size_of(self.buffer.len() - record::HEADER_BYTES) as u32;
        self.write(watermark.min(Position { sequence, offset: before }))?;
        self.has_end_marker = false;
        Ok(())
    }

    /// Seals the active segment, and continues the log in the next spare segment. If this fails, the current
    /// segment stays active.
    fn activate_spare(&mut self, watermark: Position) -> Result<(), WalError> {
        self.add_continuation(watermark)?;

        let mut next = ActiveSegment::new(self.pool.take()?);
        record::encode(&mut self.buffer, &OpeningRecord::new(self.active.end, &self.state));
        if let Err(source) = next.write(&mut self.buffer, watermark) {
            let error = self.files.io_error("write", &name_of(next.sequence))(source);
            self.pool.put_back(next.header, next.region);
            return Err(error);
        }
        debug_assert!(next.header.identity == self.active.header.identity, "a spare belongs to another log");
        debug_assert!(next.end as usize <= RECORDS_START as usize + OPENING_BYTES_MAX);

        let full = std::mem::replace(&mut self.active, next);
        self.drop_synced();
        self.unsynced.push(full.unsynced);
        let last = self.state.last().index;
        self.sealed.push_back(SealedSegment { sequence: full.sequence, bytes: full.bytes, last });
        self.sealed_bytes += u64::from(full.bytes);
        self.check_segments();
        Ok(())
    }

    /// Checks the list of segments after it has changed.
    fn check_segments(&self) {
        if !cfg!(debug_assertions) {
            return;
        }
        let sequences = self.sealed.iter().map(|segment| segment.sequence);
        let expected = self.active.sequence - self.sealed.len() as u64..self.active.sequence;
        assert!(sequences.eq(expected), "the sequence numbers of the segments have a gap");
        assert_eq!(
            self.sealed_bytes,
            self.sealed.iter().map(|segment| u64::from(segment.bytes)).sum::<u64>()
        );

        let Ok(watermark) = self.durable.watermark() else { return };
        for sequence in watermark.sequence..self.active.sequence {
            let will_be_synced = self.unsynced.iter().any(|segment| segment.sequence == sequence);
            assert!(will_be_synced, "no fsync would cover the sealed segment {sequence}");
        }
    }

    /// Drops handles of sealed segments that a [`Syncer`] has made durable.
    fn drop_synced(&mut self) {
        if let Ok(watermark) = self.durable.watermark() {
            self.unsynced.retain(|segment| segment.sequence >= watermark.sequence);
        }
    }

    /// From now on, accepts ordinary writes only while the log has a segment of the full size. Space for a
    /// small write then implies space for any write, so a leader can tell from a follower's report what that
    /// follower can store.
    pub(crate) fn require_full_size(&mut self) {
        self.needs_full_size = true;
        self.pool.skip_small_sizes();
    }

    /// Whether the last attempt to prepare a segment has failed.
    pub(crate) fn has_spare_failed(&self) -> bool {
        self.pool.failure().is_some()
    }

    /// Checks that a record with `payload_bytes` of payload can be appended. Call this before proposing a
    /// write to Raft. If a spare segment is needed, this creates one, or waits for the thread that is
    /// creating it.
    ///
    /// Fails with [`WalError::NoSpace`], [`WalError::TooLarge`] or [`WalError::Poisoned`].
    pub fn ensure_space(&mut self, payload_bytes: usize, class: WriteClass) -> Result<(), WalError> {
        self.durable.watermark()?;
        self.check_size(payload_bytes)?;

        self.pool.collect_job(WaitMode::NonBlocking);
        if !self.has_spares_for(payload_bytes, class) {
            // Ignore the error. Whatever prevents creating a spare is reported below as a lack of space.
            let _ = self.pool.ensure_spare(self.spare_bytes_for(payload_bytes, class));
            if !self.has_spares_for(payload_bytes, class) {
                // If the log's files were deleted, "no space" would be the wrong error. Accept the write, so
                // that the next fsync reports the deletion.
                return if self.is_removed() { Ok(()) } else { Err(self.pool.no_space()) };
            }
        }
        self.check_disk_space(payload_bytes, class)
    }

    /// Like [`Wal::ensure_space`], but does not wait for a new segment to be created.
    ///
    /// Returns true if the record can be appended now. Returns false if the caller should retry after the job
    /// from [`Wal::next_spare_job`] has created a segment. That job may have been handed out already.
    pub fn try_ensure_space(&mut self, payload_bytes: usize, class: WriteClass) -> Result<bool, WalError> {
        self.durable.watermark()?;
        self.check_size(payload_bytes)?;

        self.pool.collect_job(WaitMode::NonBlocking);

        // As long as a new spare can be expected, every write waits for it instead of using the reserve. That
        // keeps half a segment free for records that are appended without this check, such as votes.
        let spare_bytes = self.spare_bytes_for(payload_bytes, WriteClass::Ordinary);
        let expects_spare = self.pool.can_expect(spare_bytes);
        let treated_as = if expects_spare { WriteClass::Ordinary } else { class };
        if self.has_spares_for(payload_bytes, treated_as) {
            self.check_disk_space(payload_bytes, class)?;
            return Ok(true);
        }

        self.pool.request_spare(spare_bytes);
        if expects_spare {
            return Ok(false);
        }
        if self.is_removed() { Ok(true) } else { Err(self.pool.no_space()) }
    }

    /// Reserves disk space for a record, and fails only if the disk is full. Other errors are ignored here,
    /// because [`Wal::append`] reports them.
    fn check_disk_space(&mut self, payload_bytes: usize, class: WriteClass) -> Result<(), WalError> {
        match self.reserve_space(payload_bytes, class) {
            Err(full @ WalError::NoSpace { .. }) => Err(full),
            _ => Ok(()),
        }
    }

    /// Reserves disk space for a record with `payload_bytes` of payload, in the active segment or the next
    /// one. If the disk is full and `class` is [`WriteClass::Freeing`], spare segments are deleted to free
    /// space.
    fn reserve_space(&mut self, payload_bytes: usize, class: WriteClass) -> Result<(), WalError> {
        loop {
            match self.try_reserve(payload_bytes) {
                Ok(()) => return Ok(()),
                Err(WalError::NoSpace { why, .. })
                    if class == WriteClass::Freeing
                        && self.pool.ready_count() > self.spares_used_by(payload_bytes) =>
                {
                    self.pool.remove_last(why)?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Makes one attempt to reserve disk space for a record, without deleting anything to free space.
    fn try_reserve(&mut self, payload_bytes: usize) -> Result<(), WalError> {
        self.repair()?;
        if !self.active.fits(payload_bytes) {
            return self.pool.reserve_in_spares(segment_bytes_for(payload_bytes));
        }

        // Format the file name only if there is an error, because this code runs twice for every write.
        let reserved = self.active.reserve_space(payload_bytes);
        reserved.map_err(|source| self.files.io_error("write", &name_of(self.active.sequence))(source))
    }

    /// Carries out the repairs that recovery had to postpone because the disk was full.
    fn repair(&mut self) -> Result<(), WalError> {
        while let Some(next) = self.pending_repairs.first() {
            next.run(&self.files)?;
            self.pending_repairs.remove(0);
        }
        Ok(())
    }

    /// Whether enough spare segments are ready to accept a record with `payload_bytes` of payload.
    ///
    /// A write that frees space only has to fit. An ordinary write must also leave space for such writes, so
    /// it may use the second half of the active segment only if a large enough spare is ready. After creating
    /// a spare has failed, an ordinary write must leave a whole spare unused, and is refused if there is
    /// none.
    fn has_spares_for(&self, payload_bytes: usize, class: WriteClass) -> bool {
        let used = self.spares_used_by(payload_bytes);
        let needed = used + usize::from(class == WriteClass::Ordinary && self.pool.has_failed());
        let spare_bytes = self.spare_bytes_for(payload_bytes, class);
        self.pool.ready_count() >= needed && (spare_bytes == 0 || self.pool.has_spare_of(spare_bytes))
    }

    /// Returns how many spares the log has to take before a record with `payload_bytes` of payload fits.
    fn spares_used_by(&self, payload_bytes: usize) -> usize {
        if self.active.fits(payload_bytes) {
            0
        } else {
            self.pool.spares_until(segment_bytes_for(payload_bytes))
        }
    }

    /// Returns the minimum size of a spare that must be ready before this record is accepted, or 0 if the
    /// active segment is enough for it.
    fn spare_bytes_for(&self, payload_bytes: usize, class: WriteClass) -> u32 {
        let to_fit = if self.active.fits(payload_bytes) { 0 } else { segment_bytes_for(payload_bytes) };
        if class == WriteClass::Freeing {
            return to_fit;
        }

        // A small spare, from the time when the log was growing, does not count as a reserve.
        let full_bytes = self.pool.full_bytes();
        let passes_half = self.active.end as usize + payload_bytes > self.active.bytes as usize / 2;
        if self.needs_full_size {
            let needs_spare = passes_half || self.active.bytes < full_bytes || self.pool.ready_count() > 0;
            return if needs_spare { full_bytes } else { 0 };
        }
        let for_record = payload_bytes.saturating_mul(SEGMENT_PER_RECORD_MIN).min(full_bytes as usize) as u32;
        let to_grow = if for_record > self.active.bytes { for_record } else { 0 };
        let as_reserve =
            if passes_half { self.active.bytes.min(full_bytes) / ACTIVE_PER_SPARE_MAX } else { 0 };
        to_fit.max(to_grow).max(as_reserve)
    }

    fn check_size(&self, payload_bytes: usize) -> Result<(), WalError> {
        let limit = self.payload_bytes_max;
        if payload_bytes <= limit { Ok(()) } else { Err(WalError::TooLarge { bytes: payload_bytes, limit }) }
    }
}
