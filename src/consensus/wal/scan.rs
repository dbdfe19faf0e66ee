//! Reads a log from start to end, and decides whether its end is a torn write or damage.

use std::collections::VecDeque;

use super::active_segment::END_MARKER_BYTES;
use super::disk::Files;
use super::error::WalError;
use super::log::Sealed;
use super::opening::Opening;
use super::record::Record;
use super::segment::{Header, HeaderCopy, Identity, Position, RECORDS_START, name_of, sequence_of};
use super::segment_content::{Segment, SegmentMemory};
use super::state::LogState;
use crate::base::model::entry::LogAppend;
use crate::base::model::ids::LogIndex;

/// Error text for a segment without a valid opening record.
const OPENING_CHECKSUM: &str = "wrong checksum of the opening record";

/// Result of the scan of a log.
#[derive(Debug)]
pub(super) struct Found {
    pub(super) state: LogState,
    /// Sealed segments with their ends, oldest first.
    pub(super) sealed: VecDeque<(Sealed, u32)>,
    /// The segment that contains the end of the log.
    pub(super) active: Header,
    /// End of the log.
    pub(super) end: Position,
    /// Watermark of the last record.
    pub(super) watermark: Position,
    /// The last record is an end marker.
    pub(super) has_end_marker: bool,
    /// Entries that later records have overwritten.
    pub(super) overwritten: Overwritten,
    /// Segments after the active one that contain only zeros.
    pub(super) spares: Vec<Header>,
    /// Other segments after the active one.
    pub(super) unfit: Vec<Header>,
    /// State of the bytes after the end.
    pub(super) tail: Tail,
}

/// The segments in the directory.
#[derive(Debug, Default)]
pub(super) struct Segments {
    /// Headers with consecutive sequences and one identity, in order.
    pub(super) headers: Vec<Header>,
    /// Bad copies of headers whose other copy is good.
    pub(super) bad_copies: Vec<(Header, HeaderCopy)>,
    /// Segments of a log that this one replaced, in order. They are no longer needed.
    pub(super) replaced: Vec<Header>,
    /// Empty files after all other segments, in order: another tool truncated them.
    pub(super) truncated: Vec<u64>,
}

impl Segments {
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
            if files.length(&name)? == 0 && !segments.headers.is_empty() {
                segments.truncated.push(sequence);
                continue;
            }
            if let Some(truncated) = segments.truncated.first() {
                return Err(truncated_segment(files, *truncated, segments.headers[0]));
            }
            let (header, bad) = Header::read(files, &name)?;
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
            segments.bad_copies.extend(bad.map(|copy| (header, copy)));
        }
        Ok(segments)
    }

    /// Returns an error if a truncated file was part of the log. Truncated spares are accepted.
    ///
    /// The file was a spare if another spare or an end marker is before it. It was a spare, too, if the log
    /// could have continued in it only with a record that nearly fills a segment: with default settings, no
    /// write is that large.
    pub(super) fn check_truncated(&self, files: &Files, found: Option<&Found>) -> Result<(), WalError> {
        let (Some(first), Some(truncated)) = (self.headers.first(), self.truncated.first()) else {
            return Ok(());
        };
        let was_spare = found.is_some_and(|found| {
            let free = found.active.bytes - found.end.offset;
            let is_closed = found.has_end_marker && free as usize >= END_MARKER_BYTES;
            let space = found.active.bytes - RECORDS_START;
            is_closed || free > space - space / 8 || found.active.sequence + 1 < *truncated
        });
        if was_spare { Ok(()) } else { Err(truncated_segment(files, *truncated, *first)) }
    }
}

fn truncated_segment(files: &Files, sequence: u64, other: Header) -> WalError {
    WalError::WrongLength { path: files.path(&name_of(sequence)), found: 0, expected: u64::from(other.bytes) }
}

/// Whether this segment starts a log that replaced the log of `before`: see [`Opening::starts_log`].
fn replaces_log(files: &Files, header: Header, before: Identity) -> Result<bool, WalError> {
    if !header.identity.may_replace(before) {
        return Ok(false);
    }
    let segment = Segment::load_beginning(files, header)?;
    // The opening record was durable before the segment got its name.
    let Some((_, opening)) = segment.opening(files)? else {
        return Err(segment.damaged(files, RECORDS_START, OPENING_CHECKSUM));
    };
    Ok(opening.starts_log())
}

/// Reads the log with these segments. Returns `None` if it was never begun: its first opening record is
/// missing.
pub(super) fn scan(files: &Files, headers: &[Header]) -> Result<Option<Found>, WalError> {
    let Some((first, later)) = headers.split_first() else { return Ok(None) };
    let segment = Segment::load(files, *first, first.bytes, SegmentMemory::default())?;
    let Some((record, opening)) = segment.opening(files)? else {
        return check_never_begun(files, segment, later).map(|()| None);
    };
    let scan = Scan {
        files,
        state: opening.state(),
        sealed: VecDeque::new(),
        end: segment.position(record.end),
        watermark: record.watermark,
        has_end_marker: false,
        overwritten: Overwritten::default(),
    };
    let found = scan.walk(segment, later)?;
    if found.state.first_index() > found.state.covered().index.next() {
        let what = "the log does not begin where its snapshot ends";
        return Err(WalError::damaged(files.path(&name_of(first.sequence)), RECORDS_START, what));
    }
    Ok(Some(found))
}

/// Checks that a log without a valid first opening record was never begun.
fn check_never_begun(files: &Files, segment: Segment<'_>, later: &[Header]) -> Result<(), WalError> {
    let start = Position::start_of(segment.header.sequence);
    if start.sequence > 1 {
        return Err(segment.damaged(files, start.offset, OPENING_CHECKSUM));
    }
    scan_tail(files, segment, start, later).map(|_| ())
}

/// State of a scan.
struct Scan<'a> {
    files: &'a Files,
    state: LogState,
    sealed: VecDeque<(Sealed, u32)>,
    end: Position,
    watermark: Position,
    has_end_marker: bool,
    overwritten: Overwritten,
}

impl Scan<'_> {
    /// Reads the log from the end of the first opening record to the end of the log.
    fn walk(mut self, mut segment: Segment<'_>, mut later: &[Header]) -> Result<Found, WalError> {
        loop {
            while let Some(record) = segment.record(self.end.offset) {
                self.apply(&segment, record)?;
                self.end.offset = record.end;
            }
            let Some((next, rest)) = later.split_first() else { break };
            let Some(opened) = self.open_next(*next)? else { break };
            let Position { sequence, offset } = self.end;
            let last = self.state.last().index;
            self.sealed.push_back((Sealed { sequence, bytes: segment.header.bytes, last }, offset));
            self.end = opened;
            segment = Segment::load(self.files, *next, next.bytes, segment.into_memory())?;
            later = rest;
        }
        let active = segment.header;
        let tail = scan_tail(self.files, segment, self.end, later)?;
        let (spares, unfit) = later.split_at(tail.blank);
        self.overwritten.complete();
        Ok(Found {
            state: self.state,
            sealed: self.sealed,
            active,
            end: self.end,
            watermark: self.watermark,
            has_end_marker: self.has_end_marker,
            overwritten: self.overwritten,
            spares: spares.to_vec(),
            unfit: unfit.to_vec(),
            tail,
        })
    }

    fn apply(&mut self, segment: &Segment<'_>, record: Record<'_>) -> Result<(), WalError> {
        let here = segment.position(record.offset);
        let damaged = |what| segment.damaged(self.files, record.offset, what);
        if record.watermark < self.watermark || record.watermark > here {
            return Err(damaged("the record's watermark is out of order"));
        }
        self.watermark = record.watermark;
        let append = segment.decode_append(self.files, record)?;
        let replaced = self.state.apply(&append).map_err(damaged)?;
        if let Some(from) = append.truncate_from {
            self.overwritten.add(here, from);
        }
        if replaced {
            self.overwritten.add(segment.position(record.end), LogIndex::default());
        }
        self.has_end_marker = record.watermark == here && append == LogAppend::default();
        Ok(())
    }

    /// Returns the offset at which the log continues in the segment `next`, or `None` if it does not.
    fn open_next(&mut self, next: Header) -> Result<Option<Position>, WalError> {
        let segment = Segment::load_beginning(self.files, next)?;
        let Some((record, opening)) = segment.opening(self.files)? else { return Ok(None) };
        if opening.previous_end > self.end.offset {
            // Records before this segment are missing. `scan_tail` finds out whether they were durable.
            return Ok(None);
        }
        let follows =
            self.state.matches_last(opening.last) && opening == Opening::new(self.end.offset, &self.state);
        if !follows || record.watermark < self.watermark || record.watermark > self.end {
            return Err(segment.damaged(
                self.files,
                record.offset,
                "the segment does not follow the previous one",
            ));
        }
        self.watermark = record.watermark;
        self.has_end_marker = false;
        Ok(Some(segment.position(record.end)))
    }
}

/// State of the bytes after the end of the log.
///
/// Remains that are not a valid record are dangerous, too. A torn write may leave a whole record except for
/// its tag. A later record at the same offset has the same tag, and if it is torn in turn, its tag may
/// complete the old record.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tail {
    /// A write was torn: at least one record starts there.
    pub(super) torn: bool,
    /// The active segment contains only zeros from this offset on.
    pub(super) zeros_from: u32,
    /// Number of segments after the active one that contain only zeros, up to the first that does not.
    blank: usize,
}

/// Searches for records after the `end` of the log, which lies in `segment`.
///
/// Returns [`WalError::Damaged`] if a record's watermark is beyond the end: more of the log was durable.
fn scan_tail(files: &Files, segment: Segment<'_>, end: Position, later: &[Header]) -> Result<Tail, WalError> {
    let mut torn = false;
    for watermark in segment.record_starts(end.offset) {
        if watermark.is_some_and(|watermark| watermark > end) {
            return Err(segment.damaged(files, end.offset, "no valid record where one was durable"));
        }
        torn = true;
    }
    let zeros_from = segment.zeros_from(end.offset);
    let mut blank = later.len();
    let mut memory = segment.into_memory();
    for (index, header) in later.iter().enumerate() {
        let segment = Segment::load(files, *header, header.bytes, memory)?;
        for watermark in segment.record_starts(RECORDS_START) {
            let Some(watermark) = watermark.filter(|watermark| *watermark > end) else {
                torn = true;
                continue;
            };
            return Err(damaged_end(files, end, watermark, later));
        }
        if segment.zeros_from(RECORDS_START) > RECORDS_START {
            blank = blank.min(index);
        }
        memory = segment.into_memory();
    }
    Ok(Tail { torn, zeros_from, blank })
}

/// Returns the error for a log that was durable beyond its `end`. If the log continued in the next segment
/// and that segment's opening record is bad, the error names that record.
fn damaged_end(files: &Files, end: Position, watermark: Position, later: &[Header]) -> WalError {
    let what = "no valid record where one was durable";
    if watermark.sequence > end.sequence
        && let Some(next) = later.first()
        && let Ok(segment) = Segment::load_beginning(files, *next)
        && segment.record(RECORDS_START).is_none()
    {
        return segment.damaged(files, RECORDS_START, what);
    }
    WalError::damaged(files.path(&name_of(end.sequence)), end.offset, what)
}

/// Entries in the log that are no longer valid, because later records overwrote them.
#[derive(Debug, Default)]
pub(super) struct Overwritten {
    /// Each element invalidates the entries that are recorded before its position and whose index is at least
    /// its log index. Ordered by position; after [`Overwritten::complete`], the log indexes do not decrease
    /// either.
    cuts: Vec<(Position, LogIndex)>,
}

impl Overwritten {
    fn add(&mut self, place: Position, from: LogIndex) {
        self.cuts.push((place, from));
    }

    /// Lowers each cut to the minimum of the cuts that follow.
    fn complete(&mut self) {
        let mut lowest = LogIndex::new(u64::MAX);
        for (_, from) in self.cuts.iter_mut().rev() {
            lowest = lowest.min(*from);
            *from = lowest;
        }
    }

    /// Returns the limit for the record at `place`: entries below it are valid.
    pub(super) fn limit(&self, place: Position) -> LogIndex {
        let next = self.cuts.partition_point(|(cut, _)| *cut <= place);
        self.cuts.get(next).map_or(LogIndex::new(u64::MAX), |(_, from)| *from)
    }
}
