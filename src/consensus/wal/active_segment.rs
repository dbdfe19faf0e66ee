//! [`Active`]: the segment that records are appended to.

use std::io;

use super::disk::Region;
use super::record::{self, RecordFormat};
use super::segment::{EmptySegment, Header, Position, RECORDS_START};
use super::segment_pool::write_zeros;
use super::sync::Unsynced;

/// Size of an end marker in bytes. Every segment keeps this much space free for it.
pub(super) const END_MARKER_BYTES: usize = record::size_of(4);

/// The segment that records are appended to.
pub(super) struct Active {
    pub(super) header: Header,
    pub(super) sequence: u64,
    /// Length of the file in bytes.
    pub(super) bytes: u32,
    pub(super) format: RecordFormat,
    pub(super) region: Box<dyn Region>,
    /// Handle that syncs the segment.
    pub(super) unsynced: Unsynced,
    /// End of the log: offset of the next record.
    pub(super) end: u32,
    /// Disk space is reserved up to this offset: see [`Active::reserve_space`].
    pub(super) reserved: u32,
    /// A failed write may have left bytes between `end` and this offset; 0 if none did.
    pub(super) dirty_until: u32,
}

impl Active {
    pub(super) fn new(segment: EmptySegment) -> Self {
        let EmptySegment { header, region } = segment;
        Self {
            header,
            sequence: header.sequence,
            bytes: header.bytes,
            format: RecordFormat::new(header.salt),
            unsynced: Unsynced { sequence: header.sequence, region: region.syncer() },
            region,
            end: RECORDS_START,
            reserved: 0,
            dirty_until: 0,
        }
    }

    pub(super) fn position(&self) -> Position {
        Position { sequence: self.sequence, offset: self.end }
    }

    /// Whether the segment has space for a record with this payload and an end marker.
    pub(super) fn fits(&self, payload_bytes: usize) -> bool {
        self.free() >= record::size_of(payload_bytes) + END_MARKER_BYTES
    }

    pub(super) fn free(&self) -> usize {
        (self.bytes - self.end) as usize
    }

    /// Reserves disk space for a record with this payload by writing zeros to its place.
    ///
    /// This is needed only if the file system writes each page to a new place, or after a failed write. A
    /// full disk then refuses the zeros, not the record that follows.
    pub(super) fn reserve_space(&mut self, payload_bytes: usize) -> io::Result<()> {
        let upto = self.end + record::size_of(payload_bytes) as u32;
        if upto <= self.reserved || self.dirty_until == 0 && !self.region.moves_pages() {
            return Ok(());
        }
        write_zeros(&mut *self.region, self.end, upto.max(self.dirty_until))?;
        (self.reserved, self.dirty_until) = (upto, 0);
        Ok(())
    }

    /// Writes the record in `buffer`. If this fails, a part of the record may be behind the end; the next
    /// call zeroes it first.
    pub(super) fn write(&mut self, buffer: &mut Vec<u8>, watermark: Position) -> io::Result<()> {
        self.reserve_space(buffer.len() - record::HEADER_BYTES)?;
        self.format.finish(buffer, self.end, watermark);
        let end = self.end + buffer.len() as u32;
        // The next record needs space of its own.
        self.reserved = 0;
        self.dirty_until = end;
        self.region.write(self.end as usize, buffer)?;
        self.dirty_until = 0;
        self.end = end;
        Ok(())
    }
}
