//! [`Recovery`]: an existing log, before it is opened for writing.

use std::collections::VecDeque;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use super::disk::file::is_unfinished;
use super::disk::{Disk, Files};
use super::error::WalError;
use super::log::{Parts, Sealed, Wal, WalConfig};
use super::scan::{Found, Segments, scan};
use super::segment::{EmptySegment, Header, Identity, Position, RECORDS_START, name_of};
use super::segment_content::{Segment, SegmentMemory};
use super::segment_pool::{SegmentAllocator, write_zeros};
use crate::base::model::entry::{Entry, EntryId, HardState};
use crate::base::model::ids::{LogIndex, Term};

/// Result of reading a log from start to end. Nothing is written before [`Recovery::into_wal`].
#[derive(Debug)]
pub struct Recovery {
    pub(super) files: Files,
    pub(super) segments: Segments,
    pub(super) found: Option<Found>,
}

/// Range of a segment that is written again, followed by a range of zeros.
#[derive(Clone, Copy, Debug)]
pub(super) struct Repair {
    sequence: u64,
    from: u32,
    end: u32,
    zeros_to: u32,
}

impl Repair {
    pub(super) fn run(&self, files: &Files) -> Result<(), WalError> {
        let name = name_of(self.sequence);
        let mut bytes = vec![0; (self.end - self.from) as usize];
        files.read(&name, u64::from(self.from), &mut bytes)?;
        let mut region = files.map(&name)?;
        let written = region.write(self.from as usize, &bytes);
        let written = written.and_then(|()| write_zeros(&mut *region, self.end, self.zeros_to));
        written.map_err(files.io_error("write", &name))?;
        region.syncer().sync().map_err(files.io_error("sync", &name))
    }
}

/// Error of [`Recovery::replay`].
#[derive(Debug)]
pub enum ReplayError<E> {
    /// The log could not be read.
    Log(WalError),
    /// The receiver refused an entry.
    Receiver(E),
}

impl<E> From<WalError> for ReplayError<E> {
    fn from(error: WalError) -> Self {
        Self::Log(error)
    }
}

impl<E: fmt::Display> fmt::Display for ReplayError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Log(error) => error.fmt(f),
            Self::Receiver(error) => error.fmt(f),
        }
    }
}

impl<E: std::error::Error + 'static> std::error::Error for ReplayError<E> {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Log(error) => error.source(),
            Self::Receiver(error) => error.source(),
        }
    }
}

impl Recovery {
    /// Reads the log on `disk`.
    ///
    /// Returns the errors of the disk, and [`WalError`] if it contains anything but one complete log with, at
    /// most, a torn write at its end. The error names the file and the offset.
    pub fn scan(disk: Arc<dyn Disk>) -> Result<Self, WalError> {
        Self::scan_files(Files(disk))
    }

    pub(super) fn scan_files(files: Files) -> Result<Self, WalError> {
        let segments = Segments::read(&files)?;
        let found = scan(&files, &segments.headers)?;
        segments.check_truncated(&files, found.as_ref())?;
        Ok(Self { files, segments, found })
    }

    /// Cluster and member of the log; `None` if there is no log.
    pub fn identity(&self) -> Option<Identity> {
        self.found.as_ref().map(|found| found.active.identity)
    }

    /// The last hard state in the log, if it has one.
    pub fn hard_state(&self) -> Option<HardState> {
        self.found.as_ref().and_then(|found| found.state.hard_state)
    }

    /// Last entry that the newest snapshot covers.
    pub fn snapshot_mark(&self) -> Option<EntryId> {
        self.found.as_ref().and_then(|found| found.state.snapshot)
    }

    /// Minimum position up to which the log is committed.
    pub fn committed(&self) -> LogIndex {
        self.found.as_ref().map(|found| found.state.committed).unwrap_or_default()
    }

    /// Position of the first entry in the log, or of the next one if the log is empty.
    pub fn first_index(&self) -> LogIndex {
        self.found.as_ref().map_or(LogIndex::new(1), |found| found.state.first_index())
    }

    /// The last entry; if the log is empty, the entry before it.
    pub fn last(&self) -> EntryId {
        self.found.as_ref().map(|found| found.state.last()).unwrap_or_default()
    }

    /// File and offset of a torn write, which [`Recovery::into_wal`] will remove.
    pub fn torn(&self) -> Option<(PathBuf, u64)> {
        let found = self.found.as_ref()?;
        found.tail.torn.then(|| (self.files.path(&name_of(found.end.sequence)), u64::from(found.end.offset)))
    }

    /// Passes the entries from `from` on to `receiver`, in order and without overwritten ones. Only one
    /// segment is in memory at a time.
    ///
    /// Returns [`ReplayError::Log`] if the log has changed since the scan, and errors of `receiver`.
    pub fn replay<E>(
        &self,
        from: LogIndex,
        mut receiver: impl FnMut(Entry) -> Result<(), E>,
    ) -> Result<(), ReplayError<E>> {
        let Some(found) = &self.found else { return Ok(()) };
        let sealed = found.sealed.iter().filter(|(sealed, _)| sealed.last >= from);
        let ends = sealed.map(|(sealed, end)| Position { sequence: sealed.sequence, offset: *end });
        let mut memory = SegmentMemory::default();
        for end in ends.chain([found.end]) {
            let segment = Segment::load(&self.files, self.header(end.sequence), end.offset, memory)?;
            self.replay_segment(found, &segment, end, from, &mut receiver)?;
            memory = segment.into_memory();
        }
        Ok(())
    }

    fn replay_segment<E>(
        &self,
        found: &Found,
        segment: &Segment,
        end: Position,
        from: LogIndex,
        receiver: &mut impl FnMut(Entry) -> Result<(), E>,
    ) -> Result<(), ReplayError<E>> {
        let changed =
            |offset| segment.damaged(&self.files, offset, "the record changed since it was scanned");
        let mut offset = segment.record(RECORDS_START).ok_or_else(|| changed(RECORDS_START))?.end;
        while offset < end.offset {
            let record = segment.record(offset).ok_or_else(|| changed(offset))?;
            let limit = found.overwritten.limit(segment.position(offset));
            for entry in segment.decode_append(&self.files, record)?.entries {
                if (from..limit).contains(&entry.id.index) {
                    receiver(entry).map_err(ReplayError::Receiver)?;
                }
            }
            offset = record.end;
        }
        Ok(())
    }

    fn header(&self, sequence: u64) -> Header {
        let first = self.segments.headers[0].sequence;
        self.segments.headers[(sequence - first) as usize]
    }

    /// Removes temporary files of an interrupted run. Call this only if the log is usable.
    pub fn remove_unfinished(&self) -> Result<(), WalError> {
        let names = self.files.names()?;
        names.iter().filter(|name| is_unfinished(name)).try_for_each(|name| self.files.remove(name))
    }

    /// Removes a torn write, makes the recovered records durable, and opens the log for writing.
    ///
    /// If this is interrupted at any point, the next recovery has the same result.
    ///
    /// Returns [`WalError::NoLog`] if there is no log, and errors of the disk.
    pub fn into_wal(self, config: WalConfig) -> Result<Wal, WalError> {
        let Some(found) = &self.found else {
            return Err(WalError::NoLog { path: self.files.path("") });
        };
        let allocator = SegmentAllocator::new(self.files.clone(), found.active.identity, config);
        // An interrupted run may have renamed a file without syncing the directory.
        self.files.sync_directory()?;
        self.remove_unfinished()?;
        self.remove_replaced()?;
        self.repair_headers()?;
        let spares = self.keep_spares(found, allocator.segment_bytes)?;
        let name = name_of(found.active.sequence);
        let region = self.files.map(&name)?;
        let owns_blocks = region.owns_blocks().map_err(self.files.io_error("examine", &name))?;
        let unrepaired = self.cut_and_sync(found, owns_blocks)?;
        let mut wal = Wal::new(Parts {
            allocator,
            state: found.state.clone(),
            sealed: found.sealed.iter().map(|(sealed, _)| *sealed).collect(),
            active: EmptySegment { header: found.active, region },
            end: found.end.offset,
            spares,
            has_end_marker: found.has_end_marker,
            unrepaired,
        });
        wal.add_end_marker()?;
        Ok(wal)
    }

    /// Opens the spares that can be used. Removes those that are not blank, have another length than new
    /// segments, or do not own their disk blocks, as after a copy that leaves out zeros. It starts with the
    /// last one, so that no gap appears.
    fn keep_spares(&self, found: &Found, segment_bytes: u32) -> Result<VecDeque<EmptySegment>, WalError> {
        let mut kept = VecDeque::new();
        for header in found.spares.iter().take_while(|spare| spare.bytes == segment_bytes) {
            let name = name_of(header.sequence);
            let region = self.files.map(&name)?;
            if !region.owns_blocks().map_err(self.files.io_error("examine", &name))? {
                break;
            }
            kept.push_back(EmptySegment { header: *header, region });
        }
        let unfit = found.spares[kept.len()..].iter().chain(&found.unfit).map(|header| header.sequence);
        for sequence in unfit.chain(self.segments.truncated.iter().copied()).rev() {
            self.files.remove(&name_of(sequence))?;
        }
        Ok(kept)
    }

    /// Repairs headers of which one copy is bad. On a full disk they stay as they are: one good copy is
    /// enough.
    fn repair_headers(&self) -> Result<(), WalError> {
        for (header, copy) in &self.segments.bad_copies {
            let name = name_of(header.sequence);
            let mut region = self.files.map(&name)?;
            match header.repair(&mut *region, *copy).map_err(self.files.io_error("write", &name)) {
                Err(WalError::NoSpace { .. }) => continue,
                written => written?,
            }
            region.syncer().sync().map_err(self.files.io_error("sync", &name))?;
        }
        Ok(())
    }

    /// Makes the end of the log durable, and zeroes everything after it. Returns the repairs that a full disk
    /// has no space for.
    ///
    /// Records beyond the watermark may be in the page cache only. After a failed sync, the operating system
    /// may treat them as written. So they are written again before the sync.
    fn cut_and_sync(&self, found: &Found, owns_blocks: bool) -> Result<Vec<Repair>, WalError> {
        let from = |sequence| found.watermark.max(Position::start_of(sequence)).offset;
        let unsynced = found.sealed.iter().filter(|(sealed, _)| sealed.sequence >= found.watermark.sequence);
        let sealed = unsynced.map(|&(Sealed { sequence, .. }, end)| Repair {
            sequence,
            from: from(sequence),
            end,
            zeros_to: end,
        });
        let Position { sequence, offset: end } = found.end;
        // Missing or shared disk blocks are allocated now, not when the disk is full.
        let zeros_to = if owns_blocks { found.tail.zeros_from } else { found.active.bytes };
        let active = Repair { sequence, from: from(sequence), end, zeros_to };
        let mut repairs: Vec<_> = sealed.chain([active]).collect();
        while let Some(next) = repairs.first() {
            match next.run(&self.files) {
                Err(WalError::NoSpace { .. }) => break,
                done => done?,
            }
            repairs.remove(0);
        }
        Ok(repairs)
    }

    /// Whether the log never had an entry. During bootstrap, its member may have voted, but it has not heard
    /// of any entry or of a term after the first.
    pub fn is_empty(&self) -> bool {
        let floor = self.hard_state().unwrap_or_default().min_log_position;
        let last = self.last().max(self.snapshot_mark().unwrap_or_default()).max(floor.last);
        last == EntryId::default() && floor.term <= Term::new(1)
    }

    /// Removes an empty log, so that a new one can be created.
    ///
    /// Returns [`WalError::LogExists`] if the log is not empty, and errors of the disk.
    pub fn discard_empty(self) -> Result<(), WalError> {
        if self.is_empty() { self.remove_segments() } else { Err(self.log_exists()) }
    }

    /// Whether the log has neither an entry nor a snapshot. Its member may have heard of entries.
    pub fn has_no_entries(&self) -> bool {
        self.last().max(self.snapshot_mark().unwrap_or_default()) == EntryId::default()
    }

    /// Removes a log without entries, whose member has been replaced by a new one.
    ///
    /// Returns [`WalError::LogExists`] if the log has entries, and errors of the disk.
    pub fn discard_replaced(self) -> Result<(), WalError> {
        if self.has_no_entries() { self.remove_segments() } else { Err(self.log_exists()) }
    }

    /// Removes the segments of a log whose creation was interrupted.
    pub(super) fn clear_for_new_log(self) -> Result<(), WalError> {
        if self.found.is_none() { self.remove_segments() } else { Err(self.log_exists()) }
    }

    fn log_exists(&self) -> WalError {
        let first = self.segments.headers.first().map_or(0, |header| header.sequence);
        WalError::LogExists { path: self.files.path(&name_of(first)) }
    }

    /// Removes all segments, starting with the last one. If this is interrupted, the remaining log is still
    /// empty.
    fn remove_segments(&self) -> Result<(), WalError> {
        self.remove_unfinished()?;
        let headers = self.segments.headers.iter().map(|header| header.sequence);
        for sequence in headers.chain(self.segments.truncated.iter().copied()).rev() {
            self.files.remove(&name_of(sequence))?;
        }
        Ok(())
    }
}
