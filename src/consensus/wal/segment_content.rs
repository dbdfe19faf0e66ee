//! Loads or maps a segment into memory, and decodes its records.

use std::borrow::Cow;
use std::io::SeekFrom;
use std::ops::Range;

use super::disk::{Files, Region};
use super::error::WalError;
use super::record::{Record, RecordFormat};
use super::segment::{Position, RECORDS_START, SegmentHeader, name_of};
use super::segment_allocator::ZEROS;
use super::state::OpeningRecord;
use crate::base::model::codec;
use crate::base::model::entry::LogAppend;
use crate::base::model::ids::LogIndex;

/// Segments are read in blocks of this size, which is small enough to fit into the CPU cache.
const READ_BYTES: usize = 64 << 10;

/// A buffer for the content of a segment, which is reused when several segments are loaded in turn.
#[derive(Default)]
pub(super) struct SegmentBuffer {
    bytes: Vec<u8>,
    /// All bytes of the buffer from this offset on are zeros.
    used: usize,
}

/// A segment in memory.
pub(super) struct Segment<'a> {
    pub(super) header: SegmentHeader,
    format: RecordFormat,
    bytes: Cow<'a, [u8]>,
    /// All bytes of the segment from this offset on are zeros, so searches can stop there.
    used: usize,
}

impl<'a> Segment<'a> {
    /// Wraps `bytes`, which were read from the start of the segment's file and need not reach its end.
    fn new(header: SegmentHeader, bytes: Cow<'a, [u8]>) -> Self {
        Self { header, format: RecordFormat::new(header.salt), used: bytes.len(), bytes }
    }

    /// Reads the first `end` bytes of a segment through its memory map.
    pub(super) fn mapped(
        files: &Files,
        header: SegmentHeader,
        region: &'a dyn Region,
        end: usize,
    ) -> Result<Self, WalError> {
        let bytes = region.read(end).map_err(files.io_error("read", &name_of(header.sequence)))?;
        Ok(Self::new(header, bytes))
    }

    /// Reads the bytes in `range` of a segment into `buffer`, and leaves the rest of that buffer zeroed.
    ///
    /// A segment that is not full consists largely of zeros. Blocks of zeros are not copied where the buffer
    /// is still zeroed. This saves memory, because the operating system allocates a page only when it is
    /// written.
    pub(super) fn load(
        files: &Files,
        header: SegmentHeader,
        range: Range<u32>,
        mut buffer: SegmentBuffer,
    ) -> Result<Self, WalError> {
        if buffer.bytes.len() != header.bytes as usize {
            buffer = SegmentBuffer { bytes: vec![0; header.bytes as usize], used: 0 };
        }
        let SegmentBuffer { mut bytes, used: used_before } = buffer;
        let (first, end) = (range.start as usize, range.end as usize);

        let name = name_of(header.sequence);
        let mut source = files.open(&name)?;
        source.seek(SeekFrom::Start(range.start.into())).map_err(files.io_error("read", &name))?;
        let mut block = vec![0; READ_BYTES];
        let mut used = 0;
        for (number, destination) in bytes[first..end].chunks_mut(READ_BYTES).enumerate() {
            let start = first + number * READ_BYTES;
            let block = &mut block[..destination.len()];
            source.read_exact(block).map_err(files.io_error("read", &name))?;
            let used_here = used_bytes(block);
            if used_here > 0 {
                used = start + used_here;
            }
            if used_here > 0 || start < used_before {
                destination.copy_from_slice(block);
            }
        }

        // Erase what the previous segment has left in the rest of the buffer.
        bytes[..first.min(used_before)].fill(0);
        if end < used_before {
            bytes[end..used_before].fill(0);
        }
        Ok(Self { header, format: RecordFormat::new(header.salt), bytes: bytes.into(), used })
    }

    /// Reads just enough of a segment to decode its first (opening) record.
    pub(super) fn load_beginning(files: &Files, header: SegmentHeader) -> Result<Self, WalError> {
        let mut bytes = vec![0; 2 * RECORDS_START as usize];
        files.read(&name_of(header.sequence), 0, &mut bytes)?;
        Ok(Self::new(header, bytes.into()))
    }

    /// Gives up the segment's buffer, so that it can be reused to load another segment.
    pub(super) fn into_buffer(self) -> SegmentBuffer {
        match self.bytes {
            Cow::Borrowed(_) => SegmentBuffer::default(),
            Cow::Owned(bytes) => SegmentBuffer { bytes, used: self.used },
        }
    }

    pub(super) fn position(&self, offset: u32) -> Position {
        Position { sequence: self.header.sequence, offset }
    }

    /// Returns the opening record and its content, or `None` if there is no valid one.
    pub(super) fn opening(&self, files: &Files) -> Result<Option<(Record<'_>, OpeningRecord)>, WalError> {
        let Some(record) = self.record(RECORDS_START) else { return Ok(None) };
        let opening = codec::decode(record.payload)
            .map_err(|_| self.corrupt(files, record.offset, "the opening record cannot be decoded"))?;
        Ok(Some((record, opening)))
    }

    pub(super) fn record(&self, offset: u32) -> Option<Record<'_>> {
        self.format.read(&self.bytes, offset)
    }

    /// Finds all records that start at `from` or later: see [`RecordFormat::record_starts`].
    pub(super) fn record_starts(&self, from: u32) -> impl Iterator<Item = Option<Position>> + '_ {
        self.format.record_starts(&self.bytes, from..self.used as u32)
    }

    /// Decodes the content of a valid record.
    pub(super) fn decode_append(&self, files: &Files, record: Record<'_>) -> Result<LogAppend, WalError> {
        codec::decode(record.payload)
            .map_err(|_| self.corrupt(files, record.offset, "the record cannot be decoded"))
    }

    /// Returns the log indexes of the entries in a valid record.
    pub(super) fn entry_indexes(
        &self,
        files: &Files,
        record: Record<'_>,
    ) -> Result<Range<LogIndex>, WalError> {
        LogAppend::decode_indexes(record.payload)
            .map_err(|_| self.corrupt(files, record.offset, "the record cannot be decoded"))
    }

    /// Returns an offset, not less than `from`, after which the segment contains only zeros.
    pub(super) fn zeros_from(&self, from: u32) -> u32 {
        let rest = self.bytes[..self.used].get(from as usize..).unwrap_or_default();
        from + used_bytes(rest) as u32
    }

    pub(super) fn corrupt(&self, files: &Files, offset: u32, what: &'static str) -> WalError {
        WalError::corrupt(files.path(&name_of(self.header.sequence)), offset, what)
    }
}

/// Returns the length of `bytes` without the pages of zeros at its end.
fn used_bytes(bytes: &[u8]) -> usize {
    let pages = bytes.rchunks(ZEROS.len()).take_while(|page| **page == ZEROS[..page.len()]);
    bytes.len() - pages.map(<[u8]>::len).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::base::model::ids::{ClusterId, MemberId};
    use crate::consensus::wal::segment::Identity;
    use crate::consensus::wal::{Disk, SimulatedDisk};

    const LENGTH: usize = 4 * READ_BYTES;

    /// Writes a segment with `value` at each of the `offsets`.
    fn write(files: &Files, sequence: u64, offsets: &[usize], value: u8) -> SegmentHeader {
        let mut bytes = vec![0; LENGTH];
        for &offset in offsets {
            bytes[offset] = value;
        }
        files.create(&name_of(sequence)).unwrap().write_all(&bytes).unwrap();
        let identity = Identity { cluster: ClusterId::new(1), member: MemberId::new(1) };
        SegmentHeader::new(identity, sequence, LENGTH as u32, 1)
    }

    #[test]
    fn memory_that_is_reused_has_nothing_of_the_earlier_segment() {
        let files = Files(Arc::new(SimulatedDisk::new()) as Arc<dyn Disk>);
        let ends = [READ_BYTES - 1, LENGTH - 1];
        let full = write(&files, 1, &[5, READ_BYTES, ends[0], ends[1]], 1);
        let short = write(&files, 2, &[7, READ_BYTES + 3], 2);
        let mut buffer = SegmentBuffer::default();
        for (header, end, used) in [
            (full, LENGTH, LENGTH),
            (short, LENGTH, READ_BYTES + ZEROS.len()),
            (full, READ_BYTES, READ_BYTES),
            (short, 8, 8),
            (full, LENGTH, LENGTH),
            (short, 6, 0),
        ] {
            let mut expected = vec![0; LENGTH];
            files.read(&name_of(header.sequence), 0, &mut expected[..end]).unwrap();
            let segment = Segment::load(&files, header, 0..end as u32, buffer).unwrap();
            assert!(*segment.bytes == *expected, "segment {} up to {end}", header.sequence);
            assert_eq!(segment.zeros_from(0) as usize, used);
            assert_eq!(segment.zeros_from(LENGTH as u32) as usize, LENGTH);
            buffer = segment.into_buffer();
        }
    }
}
