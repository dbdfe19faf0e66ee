//! The format of records. A record wraps one [`LogAppend`](crate::base::model::entry::LogAppend) in a header
//! with a tag and a checksum.
//!
//! ```text
//!   │ tag u32 │ length u32 │ crc32 u32 │ synced offset u32 │ synced sequence u64 │ payload │ zeros │
//!   0         4            8           12                  16                    24        to a multiple of 8
//! ```
//! The tag is a hash of the record's offset and the segment's salt, a random number in the segment header. It
//! lets recovery test cheaply whether a record starts at a given offset. The checksum covers the salt,
//! offset, length, watermark and payload, so that neither stale bytes in a recycled file nor a record at the
//! wrong offset are valid. A length of 0 ends the log.
//!
//! The two *synced* fields are the watermark: the position up to which the log was durable when the record
//! was written. A valid record therefore proves that everything before its watermark had reached the disk.

use std::ops::Range;

use serde::Serialize;

use super::segment::{Position, field};
use crate::base::model::codec;

/// Size of the header before the payload.
pub(super) const HEADER_BYTES: usize = 24;

/// Records start at multiples of this.
const ALIGNMENT: usize = 8;

/// Returns the size on disk of a record with `payload_bytes` of payload, including its header and padding.
pub(super) const fn size_of(payload_bytes: usize) -> usize {
    (HEADER_BYTES + payload_bytes).next_multiple_of(ALIGNMENT)
}

/// Replaces `buffer` by an unfinished record with `value` as its payload. [`RecordFormat::finish`] fills in
/// the header.
pub(super) fn encode(buffer: &mut Vec<u8>, value: &impl Serialize) {
    buffer.clear();
    buffer.resize(HEADER_BYTES, 0);
    codec::encode_into(value, buffer);
}

/// A valid record in a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Record<'a> {
    /// Offset of the record.
    pub(super) offset: u32,
    /// Offset of the next record.
    pub(super) end: u32,
    /// Position up to which the log was durable when the record was written.
    pub(super) watermark: Position,
    /// Encoded content.
    pub(super) payload: &'a [u8],
}

/// Writes and validates the records of one segment. Their checksums include the segment's random salt, so
/// that a record is valid only in the segment for which it was written.
#[derive(Clone, Copy, Debug)]
pub(super) struct RecordFormat {
    salt: u64,
    /// Checksum of the salt: initial value for the checksum of each record.
    salt_crc: u32,
}

impl RecordFormat {
    pub(super) fn new(salt: u64) -> Self {
        Self { salt, salt_crc: crc32fast::hash(&salt.to_le_bytes()) }
    }

    /// Returns the tag, the first four bytes by which a record at `offset` is recognized. It is a hash of the
    /// salt and the offset. One multiplication mixes them well enough, because the salt is already random.
    const fn tag(self, offset: u32) -> u32 {
        ((self.salt ^ offset as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as u32
    }

    /// Returns the checksum of a record. `checked` is the part of the record after the checksum.
    fn crc(self, offset: u32, length: u32, checked: &[u8]) -> u32 {
        let mut offset_and_length = [0; 8];
        offset_and_length[0..4].copy_from_slice(&offset.to_le_bytes());
        offset_and_length[4..8].copy_from_slice(&length.to_le_bytes());
        let mut hasher = crc32fast::Hasher::new_with_initial(self.salt_crc);
        hasher.update(&offset_and_length);
        hasher.update(checked);
        hasher.finalize()
    }

    /// Fills in the header of a record that [`encode`] started. The record must be written to `offset`.
    pub(super) fn finish(self, record: &mut Vec<u8>, offset: u32, watermark: Position) {
        let length = u32::try_from(record.len() - HEADER_BYTES).expect("a record fits a segment");
        assert!(length > 0, "a length of 0 would end the log");
        record[0..4].copy_from_slice(&self.tag(offset).to_le_bytes());
        record[4..8].copy_from_slice(&length.to_le_bytes());
        record[12..16].copy_from_slice(&watermark.offset.to_le_bytes());
        record[16..24].copy_from_slice(&watermark.sequence.to_le_bytes());

        let crc = self.crc(offset, length, &record[12..]);
        record[8..12].copy_from_slice(&crc.to_le_bytes());
        record.resize(record.len().next_multiple_of(ALIGNMENT), 0);
    }

    /// Returns the record at `offset`, or `None` if the bytes there are not a valid record of this segment.
    pub(super) fn read(self, segment: &[u8], offset: u32) -> Option<Record<'_>> {
        let record = segment.get(offset as usize..)?;
        if record.len() < HEADER_BYTES || u32::from_le_bytes(field(record, 0)) != self.tag(offset) {
            return None;
        }

        let length = u32::from_le_bytes(field(record, 4));
        let end = HEADER_BYTES.checked_add(length as usize).filter(|end| *end <= record.len())?;
        if length == 0 || u32::from_le_bytes(field(record, 8)) != self.crc(offset, length, &record[12..end]) {
            return None;
        }

        Some(Record {
            offset,
            end: offset + u32::try_from(size_of(length as usize)).ok()?,
            watermark: Position {
                sequence: u64::from_le_bytes(field(record, 16)),
                offset: u32::from_le_bytes(field(record, 12)),
            },
            payload: &record[HEADER_BYTES..end],
        })
    }

    /// Searches `range` for offsets at which a record of this segment starts, and yields one item for each.
    /// For a valid record, the item is its watermark: the position up to which the log was durable when it
    /// was written. For an incomplete or corrupt record, it is `None`.
    pub(super) fn record_starts(
        self,
        segment: &[u8],
        range: Range<u32>,
    ) -> impl Iterator<Item = Option<Position>> + '_ {
        let searched = segment.get(range.start as usize..range.end as usize).unwrap_or_default();
        let offsets = (range.start..).step_by(ALIGNMENT);
        let candidates = searched.as_chunks::<ALIGNMENT>().0.iter().zip(offsets);

        // A record starts with the tag for its offset, followed by a length other than 0.
        let starts = candidates.filter(move |(prefix, offset)| {
            u32::from_le_bytes(field(*prefix, 0)) == self.tag(*offset) && prefix[4..8] != [0; 4]
        });
        starts.map(move |(_, offset)| self.read(segment, offset).map(|record| record.watermark))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WATERMARK: Position = Position { sequence: 3, offset: 4096 };

    fn segment_with(format: RecordFormat, offset: u32, payload: &str) -> Vec<u8> {
        let mut record = Vec::new();
        encode(&mut record, &payload);
        format.finish(&mut record, offset, WATERMARK);
        let mut segment = vec![0; offset as usize + 512];
        segment[offset as usize..][..record.len()].copy_from_slice(&record);
        segment
    }

    #[test]
    fn golden_bytes() {
        let segment = segment_with(RecordFormat::new(0x1122_3344_5566_7788), 64, "abc");
        let golden: [u8; 32] = [
            0x8b, 0xea, 0x63, 0x02, // tag
            4, 0, 0, 0, // length
            0xb4, 0xad, 0x7c, 0xb4, // crc32
            0, 16, 0, 0, // synced offset
            3, 0, 0, 0, 0, 0, 0, 0, // synced sequence
            3, b'a', b'b', b'c', // payload
            0, 0, 0, 0, // to a multiple of 8
        ];
        assert_eq!(segment[64..96], golden);
        assert!(segment[96..].iter().all(|byte| *byte == 0));
    }

    #[test]
    fn a_record_is_valid_only_at_its_offset_and_with_its_salt() {
        let format = RecordFormat::new(7);
        let segment = segment_with(format, 64, "payload");
        let record = format.read(&segment, 64).unwrap();
        assert_eq!((record.offset, record.end, record.watermark), (64, 96, WATERMARK));
        assert_eq!(codec::decode::<String>(record.payload).unwrap(), "payload");
        assert_eq!(RecordFormat::new(8).read(&segment, 64), None);
        let mut moved = vec![0; 8];
        moved.extend_from_slice(&segment);
        assert_eq!(format.read(&moved, 72), None);
    }

    #[test]
    fn every_flipped_bit_is_detected() {
        let format = RecordFormat::new(7);
        let segment = segment_with(format, 64, "abc");
        for bit in 64 * 8..(64 + HEADER_BYTES + 4) * 8 {
            let mut flipped = segment.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(format.read(&flipped, 64), None, "bit {bit}");
        }
    }

    #[test]
    fn valid_and_corrupt_records_are_found() {
        let format = RecordFormat::new(7);
        let mut segment = segment_with(format, 64, "abc");
        let found = |segment: &[u8]| format.record_starts(segment, 8..160).collect::<Vec<_>>();
        assert_eq!(found(&segment), [Some(WATERMARK)]);
        segment[90] ^= 1;
        assert_eq!(found(&segment), [None]);
        assert_eq!(format.record_starts(&segment, 72..160).count(), 0);
    }
}
