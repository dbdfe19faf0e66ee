//! Reads entries from an open log, for members that are behind and for replay after a restart.

use super::error::WalError;
use super::log::Wal;
use super::segment::{Header, RECORDS_START, name_of};
use super::segment_content::Segment;
use crate::base::model::codec;
use crate::base::model::entry::Entry;
use crate::base::model::ids::LogIndex;

impl Wal {
    /// Returns the entries from `first` to `last`, up to about `bytes` bytes. If the log has the first entry,
    /// the result has at least this one. Segments are read one at a time, from the first that can contain an
    /// entry.
    ///
    /// Returns the errors of the disk, and [`WalError::Damaged`] if it no longer contains the data that was
    /// written.
    pub fn entries(&self, first: LogIndex, last: LogIndex, bytes: u64) -> Result<Vec<Entry>, WalError> {
        let mut reader = EntryReader {
            next: first,
            last: last.min(self.last().index),
            bytes_left: bytes,
            found: Vec::new(),
        };
        if first < self.first_index() || reader.is_done() {
            return Ok(Vec::new());
        }
        let mut damage = None;
        for (sequence, end) in self.segments_from(first) {
            let region;
            let segment = match end {
                Some(_) => self.active_segment()?,
                None => {
                    let (header, _) = Header::read(self.files(), &name_of(sequence))?;
                    region = self.files().map(&name_of(sequence))?;
                    Segment::mapped(self.files(), header, &*region, region.len())?
                }
            };
            let stopped = self.read_segment(&segment, end, &mut reader)?;
            if reader.is_done() {
                break;
            }
            let what = "the next entry is missing";
            damage.get_or_insert_with(|| segment.damaged(self.files(), stopped, what));
        }
        match damage {
            // Only later entries were found. So the first segment ended too early: it is damaged.
            Some(damage) if reader.found.is_empty() => Err(damage),
            _ => Ok(reader.found),
        }
    }

    /// Reads one segment. Returns the offset at which it stopped.
    fn read_segment(
        &self,
        segment: &Segment<'_>,
        end: Option<u32>,
        reader: &mut EntryReader,
    ) -> Result<u32, WalError> {
        let opening = segment.record(RECORDS_START);
        let mut offset = opening
            .ok_or_else(|| segment.damaged(self.files(), RECORDS_START, "the opening record changed"))?
            .end;
        // A sealed segment ends at the first offset without a record. All its records were valid when it was
        // sealed.
        while end.is_none_or(|end| offset < end) {
            let Some(record) = segment.record(offset) else {
                return match end {
                    None => Ok(offset),
                    Some(_) => {
                        Err(segment.damaged(self.files(), offset, "the record changed since it was written"))
                    }
                };
            };
            // A member that is behind gets a segment in many messages, and each of them is read from the start.
            if !segment.entry_indexes(self.files(), record)?.contains(&reader.next) {
                offset = record.end;
                continue;
            }
            for entry in segment.decode_append(self.files(), record)?.entries {
                // An entry that was overwritten later has another term than the log has at this position.
                if entry.id.index == reader.next && self.term_at(entry.id.index) == Some(entry.id.term) {
                    reader.take(entry);
                    if reader.is_done() {
                        return Ok(offset);
                    }
                }
            }
            offset = record.end;
        }
        Ok(offset)
    }
}

/// Entries read so far.
struct EntryReader {
    next: LogIndex,
    last: LogIndex,
    /// Number of bytes that may still be read.
    bytes_left: u64,
    found: Vec<Entry>,
}

impl EntryReader {
    fn is_done(&self) -> bool {
        self.next > self.last || self.bytes_left == 0 && !self.found.is_empty()
    }

    fn take(&mut self, entry: Entry) {
        self.bytes_left = self.bytes_left.saturating_sub(codec::encoded_len(&entry) as u64);
        self.next = self.next.next();
        self.found.push(entry);
    }
}
