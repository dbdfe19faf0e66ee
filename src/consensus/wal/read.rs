//! Reads entries back from an open log, to send them to members that lag behind or to replay them after a
//! restart.

use super::error::WalError;
use super::log::Wal;
use super::segment::{RECORDS_START, SegmentHeader, name_of};
use super::segment_content::Segment;
use crate::base::model::codec;
use crate::base::model::entry::Entry;
use crate::base::model::ids::LogIndex;

impl Wal {
    /// Reads the entries from `first` to `last` inclusive, and stops early once their size reaches `bytes`.
    ///
    /// If the log contains `first`, that entry is returned however large it is. Otherwise the result is
    /// empty. Segments are read one at a time, starting with the oldest that can contain `first`.
    ///
    /// Fails on disk errors, and with [`WalError::Damaged`] if the files no longer contain the data that was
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

        let mut corruption = None;
        for (sequence, end) in self.segments_from(first) {
            let region;
            let segment = match end {
                Some(_) => self.active_segment()?,
                None => {
                    let (header, _) = SegmentHeader::read(self.files(), &name_of(sequence))?;
                    region = self.files().map(&name_of(sequence))?;
                    Segment::mapped(self.files(), header, &*region, region.len())?
                }
            };

            let stopped = self.read_segment(&segment, end, &mut reader)?;
            if reader.is_done() {
                break;
            }

            // Remember where the search first stopped, in case no later segment contains `first` either.
            let what = "the next entry is missing";
            corruption.get_or_insert_with(|| segment.corrupt(self.files(), stopped, what));
        }

        match corruption {
            // The log should contain `first`, but it was not found. So the records of its segment ended too
            // early, which means that the segment is corrupt.
            Some(corruption) if reader.found.is_empty() => Err(corruption),
            _ => Ok(reader.found),
        }
    }

    /// Adds the entries that `reader` still needs from one segment, and returns the offset at which reading
    /// stopped. `end` is the end of the log if the segment is still being appended to, and `None` otherwise.
    fn read_segment(
        &self,
        segment: &Segment<'_>,
        end: Option<u32>,
        reader: &mut EntryReader,
    ) -> Result<u32, WalError> {
        let opening = segment.record(RECORDS_START);
        let mut offset = opening
            .ok_or_else(|| segment.corrupt(self.files(), RECORDS_START, "the opening record changed"))?
            .end;

        // A sealed segment ends at the first offset without a record. All its records were valid when it was
        // sealed.
        while end.is_none_or(|end| offset < end) {
            let Some(record) = segment.record(offset) else {
                return match end {
                    None => Ok(offset),
                    Some(_) => {
                        Err(segment.corrupt(self.files(), offset, "the record changed since it was written"))
                    }
                };
            };

            // Skip records without decoding their entries. This has to be cheap, because a lagging member
            // receives a segment in many messages, and the search for each starts at the first record.
            if !segment.entry_indexes(self.files(), record)?.contains(&reader.next) {
                offset = record.end;
                continue;
            }
            for entry in segment.decode_append(self.files(), record)?.entries {
                // The files still contain entries that were overwritten later. Skip them: their term differs
                // from the term that the log now records for their index.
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

/// Progress of one call of [`Wal::entries`]: the entries found so far, and the range that is still needed.
struct EntryReader {
    next: LogIndex,
    last: LogIndex,
    /// Number of bytes that may still be read.
    bytes_left: u64,
    found: Vec<Entry>,
}

impl EntryReader {
    fn is_done(&self) -> bool {
        self.next > self.last || (self.bytes_left == 0 && !self.found.is_empty())
    }

    fn take(&mut self, entry: Entry) {
        self.bytes_left = self.bytes_left.saturating_sub(codec::encoded_len(&entry) as u64);
        self.next = self.next.next();
        self.found.push(entry);
    }
}
