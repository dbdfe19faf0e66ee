//! Creates segment files, either new ones or from a segment that the log no longer needs.
//!
//! ```text
//!   nothing ── zeros, header ──► .wal.tmp ── rename ──► spare      each arrow is durable before the next one
//!   released segment ── rename ──► .wal.tmp ── header ── rename ──► spare
//! ```
//! Because the rename comes last, a file with a segment's name always has its full length and a durable
//! header.

use std::io;

use super::UNFINISHED_SUFFIX;
use super::disk::{Files, Region};
use super::error::WalError;
use super::log::WalConfig;
use super::record::{self, RecordFormat};
use super::segment::{EmptySegment, Identity, Position, SegmentHeader, name_of, rounded};
use super::state::OpeningRecord;

/// Zeros are written one page at a time. Larger writes make Linux cache the file in groups of pages (large
/// folios), and each fsync of a small record would then write a whole group.
pub(super) const ZEROS: [u8; 4096] = [0; 4096];

/// Writes zeros from `start` to `end`.
pub(super) fn write_zeros(region: &mut dyn Region, start: u32, end: u32) -> io::Result<()> {
    for offset in (start..end).step_by(ZEROS.len()) {
        let length = ZEROS.len().min((end - offset) as usize);
        region.write(offset as usize, &ZEROS[..length])?;
    }
    Ok(())
}

/// Creates segment files.
#[derive(Clone, Debug)]
pub(super) struct SegmentAllocator {
    pub(super) files: Files,
    identity: Identity,
    /// Size of the segments of a log that has stopped growing.
    pub(super) segment_bytes: u32,
    salt_seed: u64,
}

impl SegmentAllocator {
    pub(super) fn new(files: Files, identity: Identity, config: WalConfig) -> Self {
        let segment_bytes = rounded(config.segment_bytes);
        Self { files, identity, segment_bytes, salt_seed: config.salt_seed }
    }

    /// Creates a segment of `bytes` bytes in a new file.
    pub(super) fn create(&self, sequence: u64, bytes: u32) -> Result<EmptySegment, WalError> {
        let unfinished = name_of(sequence) + UNFINISHED_SUFFIX;
        let made = self.fill(&unfinished, bytes).and_then(|()| self.finish(&unfinished, sequence));
        if made.is_err() {
            self.files.discard(&unfinished);
        }
        made
    }

    /// Creates the first segment of a log that replaces another log. The record `opening` is made durable
    /// before the file gets its final name, so that the new log appears atomically. Returns the segment and
    /// the offset at which that record ends.
    pub(super) fn create_first(
        &self,
        sequence: u64,
        bytes: u32,
        opening: &OpeningRecord,
    ) -> Result<(EmptySegment, u32), WalError> {
        let unfinished = name_of(sequence) + UNFINISHED_SUFFIX;
        let start = Position::start_of(sequence);
        let mut end = start.offset;
        let made = self.fill(&unfinished, bytes).and_then(|()| {
            self.finish_with(&unfinished, sequence, |header, region| {
                let mut record = Vec::new();
                record::encode(&mut record, opening);
                RecordFormat::new(header.salt).finish(&mut record, start.offset, start);
                end += record.len() as u32;
                region.write(start.offset as usize, &record)
            })
        });
        if made.is_err() {
            self.files.discard(&unfinished);
        }
        made.map(|segment| (segment, end))
    }

    /// Creates a file of `bytes` bytes and fills it with zeros.
    ///
    /// Every byte is really written. In a sparse file, writing a record could fail on a full disk. With
    /// blocks that are allocated but unwritten, each fsync would also have to commit the file system's
    /// journal.
    fn fill(&self, name: &str, bytes: u32) -> Result<(), WalError> {
        let mut file = self.files.create(name)?;
        for _ in 0..bytes as usize / ZEROS.len() {
            file.write_all(&ZEROS).map_err(self.files.io_error("write", name))?;
        }
        file.sync().map_err(self.files.io_error("sync", name))
    }

    /// Turns the file of the segment `from`, which is no longer needed, into the empty segment `sequence`.
    /// The old records are not erased, because the new salt in the header makes their checksums invalid.
    pub(super) fn recycle(&self, from: u64, sequence: u64) -> Result<EmptySegment, WalError> {
        let unfinished = name_of(sequence) + UNFINISHED_SUFFIX;
        let moved = self.files.rename(&name_of(from), &unfinished);
        let made = moved.and_then(|()| self.finish(&unfinished, sequence));
        if made.is_err() {
            self.files.discard(&unfinished);
        }
        made
    }

    /// Writes the header to a file of the right length, then renames it to the segment's name.
    fn finish(&self, unfinished: &str, sequence: u64) -> Result<EmptySegment, WalError> {
        self.finish_with(unfinished, sequence, |_, _| Ok(()))
    }

    /// Like [`Self::finish`], but calls `write` to add more data before the file is fsynced and renamed.
    fn finish_with(
        &self,
        unfinished: &str,
        sequence: u64,
        write: impl FnOnce(&SegmentHeader, &mut dyn Region) -> io::Result<()>,
    ) -> Result<EmptySegment, WalError> {
        let mut region = self.files.map(unfinished)?;
        let header = SegmentHeader::new(self.identity, sequence, region.len() as u32, self.salt_seed);
        let written = region.write(0, &header.encode_block()).and_then(|()| write(&header, &mut *region));
        written.map_err(self.files.io_error("write", unfinished))?;
        region.syncer().sync().map_err(self.files.io_error("sync", unfinished))?;
        self.files.rename(unfinished, &name_of(sequence))?;
        Ok(EmptySegment { header, region })
    }
}
