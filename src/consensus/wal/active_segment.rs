//! [`ActiveSegment`]: the segment that records are appended to.

use std::io;

use super::disk::Region;
use super::record::{self, RecordFormat};
use super::segment::{EmptySegment, Position, RECORDS_START, SegmentHeader};
use super::segment_allocator::write_zeros;
use super::state::OPENING_BYTES_MAX;
use super::sync::UnsyncedSegment;

/// Size of an end marker, the empty record that is appended when the log is closed. Every segment keeps this
/// many bytes free, so that the marker fits.
pub(super) const END_MARKER_BYTES: usize = record::size_of(4);

/// Returns the size of the smallest segment that holds a record with `payload_bytes` of payload, between the opening
/// record and an end marker.
pub(super) const fn segment_bytes_for(payload_bytes: usize) -> u32 {
    RECORDS_START + (OPENING_BYTES_MAX + record::size_of(payload_bytes) + END_MARKER_BYTES) as u32
}

/// The segment that records are appended to.
pub(super) struct ActiveSegment {
    pub(super) header: SegmentHeader,
    pub(super) sequence: u64,
    /// Length of the file in bytes.
    pub(super) bytes: u32,
    pub(super) format: RecordFormat,
    pub(super) region: Box<dyn Region>,
    /// Handle that fsyncs the segment.
    pub(super) unsynced: UnsyncedSegment,
    /// End of the log: offset of the next record.
    pub(super) end: u32,
    /// Disk space is reserved up to this offset: see [`ActiveSegment::reserve_space`].
    pub(super) reserved: u32,
    /// If a write failed, it may have left part of a record between `end` and this offset, which must be
    /// zeroed before the next write. 0 if there is nothing to clean up.
    pub(super) dirty_until: u32,
}

impl ActiveSegment {
    pub(super) fn new(segment: EmptySegment) -> Self {
        let EmptySegment { header, region } = segment;
        Self {
            header,
            sequence: header.sequence,
            bytes: header.bytes,
            format: RecordFormat::new(header.salt),
            unsynced: UnsyncedSegment { sequence: header.sequence, region: region.syncer() },
            region,
            end: RECORDS_START,
            reserved: 0,
            dirty_until: 0,
        }
    }

    pub(super) fn position(&self) -> Position {
        Position { sequence: self.sequence, offset: self.end }
    }

    /// Whether a record with `payload_bytes` of payload fits into the segment, and still leaves space for the
    /// end marker that closing the log appends.
    pub(super) fn fits(&self, payload_bytes: usize) -> bool {
        self.free() >= record::size_of(payload_bytes) + END_MARKER_BYTES
    }

    pub(super) fn free(&self) -> usize {
        (self.bytes - self.end) as usize
    }

    /// Reserves disk space for the next record by writing zeros where the record will go. If the disk is
    /// full, this call fails instead of the later write of the record.
    ///
    /// Segments are preallocated, so this normally does nothing. It is needed on copy-on-write file systems,
    /// where overwriting takes new space, and to erase what a failed write has left.
    pub(super) fn reserve_space(&mut self, payload_bytes: usize) -> io::Result<()> {
        let upto = self.end + record::size_of(payload_bytes) as u32;
        let needs_zeros = upto > self.reserved && (self.dirty_until != 0 || self.region.is_copy_on_write());
        if !needs_zeros {
            return Ok(());
        }

        write_zeros(&mut *self.region, self.end, upto.max(self.dirty_until))?;
        self.reserved = upto;
        self.dirty_until = 0;
        Ok(())
    }

    /// Fills in the header of the record in `buffer`, and appends the record to the segment. A failure may
    /// leave part of the record after the end of the log, which the next call zeroes before it writes.
    pub(super) fn write(&mut self, buffer: &mut Vec<u8>, watermark: Position) -> io::Result<()> {
        self.reserve_space(buffer.len() - record::HEADER_BYTES)?;
        self.format.finish(buffer, self.end, watermark);
        let end = self.end + buffer.len() as u32;

        // This record uses up the reservation, so the next record has to reserve space again.
        self.reserved = 0;

        // Mark the range as dirty first, so that it stays marked if the write fails.
        self.dirty_until = end;
        self.region.write(self.end as usize, buffer)?;
        self.dirty_until = 0;
        self.end = end;
        Ok(())
    }
}
