//! Reads and validates a log from start to end.
//!
//! The log ends at the first position without a valid record. That is harmless if a crash interrupted a write
//! that was never fsynced (a torn write), but it is an error if durable data was corrupted. To tell the two
//! apart, [`scan_tail`] looks for a later record which proves that the position had been durable.

use std::collections::VecDeque;

use super::active_segment::END_MARKER_BYTES;
use super::disk::Files;
use super::error::WalError;
use super::log::SealedSegment;
use super::record::Record;
use super::segment::{
    HeaderCopy, Identity, Position, RECORDS_START, SegmentHeader, is_nearly_empty, name_of, sequence_of,
};
use super::segment_content::{Segment, SegmentBuffer};
use super::state::{LogState, OpeningRecord};
use crate::base::model::entry::LogAppend;
use crate::base::model::ids::LogIndex;

/// Error text for a segment without a valid opening record.
const OPENING_CHECKSUM: &str = "wrong checksum of the opening record";

/// Result of the scan of a log.
#[derive(Debug)]
pub(super) struct ScannedLog {
    pub(super) state: LogState,
    /// The full segments, oldest first, each with the offset at which its records end.
    pub(super) sealed: VecDeque<(SealedSegment, u32)>,
    /// The segment that contains the end of the log.
    pub(super) active: SegmentHeader,
    /// End of the log.
    pub(super) end: Position,
    /// The position up to which the log was durable when its last record was written.
    pub(super) watermark: Position,
    /// True if the last record is an end marker: an empty record which proves that all earlier records were
    /// durable.
    pub(super) has_end_marker: bool,
    /// True if the last record says that the log goes on in the next segment.
    has_continuation: bool,
    /// Entries that later records have overwritten.
    pub(super) overwritten: Overwritten,
    pub(super) seek_points: SeekPoints,
    /// The blank segments that directly follow the active one. The log can continue in them.
    pub(super) spares: Vec<SegmentHeader>,
    /// The segments after the active one that cannot serve as spares: the first that is not blank, and all
    /// later ones. They are removed when the log is opened for writing.
    pub(super) unusable: Vec<SegmentHeader>,
    /// What the files contain after the last valid record of the log.
    pub(super) tail: LogTail,
}

/// The segments in the directory.
#[derive(Debug, Default)]
pub(super) struct SegmentListing {
    /// The headers of the current log's segments, oldest first. Their sequence numbers are consecutive, and
    /// they all belong to the same cluster and member.
    pub(super) headers: Vec<SegmentHeader>,
    /// The segments in which one of the two header copies is corrupt: the intact header, and the copy to
    /// repair.
    pub(super) bad_copies: Vec<(SegmentHeader, HeaderCopy)>,
    /// Segments of a log that this one replaced, in order. They are no longer needed.
    pub(super) replaced: Vec<SegmentHeader>,
    /// Sequence numbers of the zero-length files after all other segments, in order. The log never creates
    /// such files, so another program must have truncated them.
    pub(super) truncated: Vec<u64>,
}

impl SegmentListing {
    /// Reads the headers of all segment files, and checks that they form one log without gaps.
    pub(super) fn read(files: &Files) -> Result<Self, WalError> {
        let mut segments = Self::default();
        for name in files.names()? {
            let Some(sequence) = sequence_of(&name) else { continue };
            let before = segments.headers.last().map(|header| header.sequence);
            let before = segments.truncated.last().copied().or(before);
            if let Some(before) = before
                && before + 1 != sequence
            {
                return Err(WalError::SegmentMissing { path: files.path(&name_of(before + 1)) });
            }

            // Zero-length files are tolerated only at the end, where they may have been unused spares.
            if files.length(&name)? == 0 && !segments.headers.is_empty() {
                segments.truncated.push(sequence);
                continue;
            }
            if let Some(truncated) = segments.truncated.first() {
                return Err(truncated_segment(files, *truncated, segments.headers[0]));
            }

            // The cluster or member may change only where a new log has replaced an old one.
            let (header, bad) = SegmentHeader::read(files, &name)?;
            let expected = segments.headers.first().map_or(header.identity, |first| first.identity);
            if header.identity != expected {
                if !replaces_log(files, header, expected)? {
                    let path = files.path(&name);
                    return Err(WalError::OtherLog { path, found: header.identity, expected });
                }
                segments.replaced.append(&mut segments.headers);
                segments.bad_copies.clear();
            }
            segments.headers.push(header);
            if let Some(copy) = bad {
                segments.bad_copies.push((header, copy));
            }
        }
        Ok(segments)
    }

    /// Fails if a segment file that was truncated to zero length may have contained records. If the file was
    /// only an unused spare, nothing is lost and the log is accepted.
    pub(super) fn check_truncated(&self, files: &Files, found: Option<&ScannedLog>) -> Result<(), WalError> {
        let (Some(first), Some(truncated)) = (self.headers.first(), self.truncated.first()) else {
            return Ok(());
        };
        let was_spare = found.is_some_and(|found| {
            let free = found.active.bytes - found.end.offset;

            // Before the log leaves a segment that has an end marker or is nearly empty, it adds a
            // continuation, provided that there is space to do so.
            let is_closed = found.has_end_marker && free as usize >= END_MARKER_BYTES;
            let is_nearly_empty =
                is_nearly_empty(found.active.bytes, found.end.offset) && !found.has_continuation;
            let follows_another_spare = found.active.sequence + 1 < *truncated;
            is_closed || is_nearly_empty || follows_another_spare
        });
        if was_spare { Ok(()) } else { Err(truncated_segment(files, *truncated, *first)) }
    }
}

fn truncated_segment(files: &Files, sequence: u64, other: SegmentHeader) -> WalError {
    WalError::WrongLength { path: files.path(&name_of(sequence)), found: 0, expected: u64::from(other.bytes) }
}

/// Whether the segment with this `header` is the start of a new log that has replaced the log with the
/// identity `before`. If not, the segment does not belong in this directory.
fn replaces_log(files: &Files, header: SegmentHeader, before: Identity) -> Result<bool, WalError> {
    if !header.identity.may_replace(before) {
        return Ok(false);
    }
    let segment = Segment::load_beginning(files, header)?;
    // A replacement log fsyncs its opening record before the segment gets its name. So an invalid record here
    // is corruption, and cannot be a torn write.
    let Some((_, opening)) = segment.opening(files)? else {
        return Err(segment.corrupt(files, RECORDS_START, OPENING_CHECKSUM));
    };
    Ok(opening.starts_log())
}

/// Reads and validates the log that consists of the segments in `headers`. Returns `None` if there are no
/// segments, or if creating the log was interrupted before its first record was written.
pub(super) fn scan(files: &Files, headers: &[SegmentHeader]) -> Result<Option<ScannedLog>, WalError> {
    let Some((first, later)) = headers.split_first() else { return Ok(None) };
    let segment = Segment::load(files, *first, 0..first.bytes, SegmentBuffer::default())?;
    let Some((record, opening)) = segment.opening(files)? else {
        return check_interrupted_creation(files, segment, later).map(|()| None);
    };

    let scan = LogScanner {
        files,
        state: opening.state(),
        sealed: VecDeque::new(),
        end: segment.position(record.end),
        watermark: record.watermark,
        has_end_marker: false,
        has_continuation: false,
        overwritten: Overwritten::default(),
        seek_points: SeekPoints::default(),
    };
    let found = scan.walk(segment, later)?;

    // Entries may be missing from the front of the log only if the snapshot covers them.
    if found.state.first_index() > found.state.covered().index.next() {
        let what = "the log does not begin where its snapshot ends";
        return Err(WalError::corrupt(files.path(&name_of(first.sequence)), RECORDS_START, what));
    }
    Ok(Some(found))
}

/// Handles an oldest `segment` whose first record is invalid. Succeeds if creating the log was merely
/// interrupted. Reports corruption if the log was in use: the segment is not number 1, or a later record
/// proves that data was durable.
fn check_interrupted_creation(
    files: &Files,
    segment: Segment<'_>,
    later: &[SegmentHeader],
) -> Result<(), WalError> {
    let start = Position::start_of(segment.header.sequence);
    if start.sequence > 1 {
        return Err(segment.corrupt(files, start.offset, OPENING_CHECKSUM));
    }
    scan_tail(files, segment, start, later).map(|_| ())
}

/// A scan in progress. The fields describe the log up to the last record that was read, and have the same
/// meaning as in [`ScannedLog`].
struct LogScanner<'a> {
    files: &'a Files,
    state: LogState,
    sealed: VecDeque<(SealedSegment, u32)>,
    end: Position,
    watermark: Position,
    has_end_marker: bool,
    has_continuation: bool,
    overwritten: Overwritten,
    seek_points: SeekPoints,
}

impl LogScanner<'_> {
    /// Reads all records after the opening record of `segment`, and continues through the `later` segments
    /// until the log ends.
    fn walk(mut self, mut segment: Segment<'_>, mut later: &[SegmentHeader]) -> Result<ScannedLog, WalError> {
        loop {
            while let Some(record) = segment.record(self.end.offset) {
                self.apply(&segment, record)?;
                self.end.offset = record.end;
            }

            // This segment contains no further valid record. If the log continues in the next, this one is
            // sealed.
            let Some((next, rest)) = later.split_first() else { break };
            let Some(opened) = self.open_next(*next)? else { break };
            let Position { sequence, offset } = self.end;
            let last = self.state.last().index;
            self.sealed.push_back((SealedSegment { sequence, bytes: segment.header.bytes, last }, offset));
            self.end = opened;
            segment = Segment::load(self.files, *next, 0..next.bytes, segment.into_buffer())?;
            later = rest;
        }

        let active = segment.header;
        let tail = scan_tail(self.files, segment, self.end, later)?;
        let (spares, unusable) = later.split_at(tail.blank);
        self.overwritten.complete();
        Ok(ScannedLog {
            state: self.state,
            sealed: self.sealed,
            active,
            end: self.end,
            watermark: self.watermark,
            has_end_marker: self.has_end_marker,
            has_continuation: self.has_continuation,
            overwritten: self.overwritten,
            seek_points: self.seek_points,
            spares: spares.to_vec(),
            unusable: unusable.to_vec(),
            tail,
        })
    }

    fn apply(&mut self, segment: &Segment<'_>, record: Record<'_>) -> Result<(), WalError> {
        let here = segment.position(record.offset);
        let corrupt = |what| segment.corrupt(self.files, record.offset, what);
        if record.watermark < self.watermark || record.watermark > here {
            return Err(corrupt("the record's watermark is out of order"));
        }
        self.watermark = record.watermark;

        self.seek_points.add(here, self.state.last().index);
        let append = segment.decode_append(self.files, record)?;
        let replaced = self.state.apply(&append).map_err(corrupt)?;

        // Note which of the entries read so far are now obsolete, so that a replay skips them.
        if let Some(from) = append.truncate_from {
            self.overwritten.add(here, from);
        }
        if replaced {
            self.overwritten.add(segment.position(record.end), LogIndex::default());
        }
        let is_empty = append == LogAppend::default();
        self.has_end_marker = is_empty && record.watermark == here;
        self.has_continuation = is_empty && record.watermark < here;
        Ok(())
    }

    /// Checks whether the log continues in the segment `next`. If so, returns the position after that
    /// segment's opening record. Returns `None` if the log ends in the current segment.
    fn open_next(&mut self, next: SegmentHeader) -> Result<Option<Position>, WalError> {
        let segment = Segment::load_beginning(self.files, next)?;
        let Some((record, opening)) = segment.opening(self.files)? else { return Ok(None) };
        if opening.previous_end > self.end.offset {
            // The current segment once contained more records than were found, so the log ends here.
            // `scan_tail` finds out whether the missing records were durable.
            return Ok(None);
        }

        let follows = self.state.matches_last(opening.last)
            && opening == OpeningRecord::new(self.end.offset, &self.state);
        if !follows || record.watermark < self.watermark || record.watermark > self.end {
            return Err(segment.corrupt(
                self.files,
                record.offset,
                "the segment does not follow the previous one",
            ));
        }

        self.watermark = record.watermark;
        self.has_end_marker = false;
        self.has_continuation = false;
        Ok(Some(segment.position(record.end)))
    }
}

/// Describes what the files contain after the last valid record of the log.
///
/// Recovery must erase these bytes even if they are not a valid record. An interrupted write may leave a
/// whole record except for its tag, the first four bytes. A later record at the same offset gets the same
/// tag. If that write is interrupted too, its tag could complete the old record and make it valid.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogTail {
    /// True if at least one record starts after the end of the log, which means that a write was interrupted.
    pub(super) torn: bool,
    /// The active segment contains only zeros from this offset on.
    pub(super) zeros_from: u32,
    /// Number of consecutive segments directly after the active one that contain only zeros after their
    /// header.
    blank: usize,
}

/// Searches for records after the `end` of the log, which lies in `segment`.
///
/// Each record stores how far the log was durable when it was written. If a record shows that the log was
/// durable beyond `end`, fsynced data is lost, and this fails with [`WalError::Damaged`].
fn scan_tail(
    files: &Files,
    segment: Segment<'_>,
    end: Position,
    later: &[SegmentHeader],
) -> Result<LogTail, WalError> {
    let mut torn = false;
    for watermark in segment.record_starts(end.offset) {
        if watermark.is_some_and(|watermark| watermark > end) {
            return Err(segment.corrupt(files, end.offset, "no valid record where one was durable"));
        }
        torn = true;
    }
    let zeros_from = segment.zeros_from(end.offset);

    // Search the later segments in the same way, and count how many of them are blank.
    let mut blank = later.len();
    let mut buffer = segment.into_buffer();
    for (index, header) in later.iter().enumerate() {
        let segment = Segment::load(files, *header, 0..header.bytes, buffer)?;
        for watermark in segment.record_starts(RECORDS_START) {
            match watermark {
                Some(watermark) if watermark > end => return Err(corrupt_end(files, end, watermark, later)),
                _ => torn = true,
            }
        }
        if segment.zeros_from(RECORDS_START) > RECORDS_START {
            blank = blank.min(index);
        }
        buffer = segment.into_buffer();
    }
    Ok(LogTail { torn, zeros_from, blank })
}

/// Builds the error for a log whose valid records stop at `end`, although it was durable up to `watermark`.
/// The error points to `end`, unless the log continued in the next segment and that segment's opening record
/// is invalid. Then it points to that record.
fn corrupt_end(files: &Files, end: Position, watermark: Position, later: &[SegmentHeader]) -> WalError {
    let what = "no valid record where one was durable";
    if watermark.sequence > end.sequence
        && let Some(next) = later.first()
        && let Ok(segment) = Segment::load_beginning(files, *next)
        && segment.record(RECORDS_START).is_none()
    {
        return segment.corrupt(files, RECORDS_START, what);
    }
    WalError::corrupt(files.path(&name_of(end.sequence)), end.offset, what)
}

/// Positions at which a replay can begin, so that it skips most of the records that a snapshot covers.
#[derive(Debug, Default)]
pub(super) struct SeekPoints {
    /// The start of a record, and the log's last index before that record. Ordered by position.
    points: Vec<(Position, LogIndex)>,
}

impl SeekPoints {
    /// Minimum distance of two points in one segment.
    const DISTANCE_BYTES: u32 = 4 << 10;

    fn add(&mut self, position: Position, last: LogIndex) {
        let is_near = |(previous, _): &(Position, _)| {
            previous.sequence == position.sequence && position.offset - previous.offset < Self::DISTANCE_BYTES
        };
        if !self.points.last().is_some_and(is_near) {
            self.points.push((position, last));
        }
    }

    /// Returns the start of a record before which there is no valid entry with the index `from` or higher.
    pub(super) fn before(&self, from: LogIndex) -> Option<Position> {
        self.points.iter().rfind(|(_, last)| *last < from).map(|(position, _)| *position)
    }
}

/// Entries in the log that are no longer valid, because later records overwrote them.
#[derive(Debug, Default)]
pub(super) struct Overwritten {
    /// The truncations of the log, ordered by position. `(position, index)` means that entries stored before
    /// `position` are obsolete if their index is `index` or higher. After [`Overwritten::complete`], the
    /// indexes are sorted too.
    truncations: Vec<(Position, LogIndex)>,
}

impl Overwritten {
    fn add(&mut self, position: Position, from: LogIndex) {
        self.truncations.push((position, from));
    }

    /// Call this after the last truncation was added. It lowers the index of each truncation to the lowest
    /// index of any later one, so that [`Overwritten::limit`] only has to look at the first truncation after
    /// a record.
    fn complete(&mut self) {
        let mut lowest = LogIndex::new(u64::MAX);
        for (_, from) in self.truncations.iter_mut().rev() {
            lowest = lowest.min(*from);
            *from = lowest;
        }
    }

    /// Returns the lowest index that was overwritten after the record at `position` was written. Only the
    /// record's entries below that index are still valid.
    pub(super) fn limit(&self, position: Position) -> LogIndex {
        let next = self.truncations.partition_point(|(cut, _)| *cut <= position);
        self.truncations.get(next).map_or(LogIndex::new(u64::MAX), |(_, from)| *from)
    }
}
