//! Segment files: names, headers, and positions in the log.
//!
//! ```text
//!   0                512              1024       4096                                    length
//!   │ header copy    │ header copy    │ zeros    │ opening record │ record │ record │ … │
//!
//!   header copy, 64 bytes:
//!   │ magic 8 │ version u32 │ crc32 u32 │ cluster u128 │ member u64 │ salt u64 │ sequence u64 │ length u64 │
//! ```
//! The checksum covers the fields after it. The header is stored twice, in separate disk sectors, and one
//! intact copy is enough to read the segment. The header is fsynced before the file gets its final name, and
//! is rewritten only to repair a corrupt copy.

use std::fmt;
use std::io;

use super::disk::{Files, Region};
use super::error::WalError;
use crate::base::model::ids::{ClusterId, MemberId};

/// First bytes of every segment.
const MAGIC: [u8; 8] = *b"SPINNEY\0";

/// Format version of segments and their records.
pub(super) const VERSION: u32 = 4;

/// Offset of the first record.
pub(super) const RECORDS_START: u32 = 4096;

/// Size of an encoded segment header. Each segment stores two copies of its header.
const HEADER_BYTES: usize = 64;

/// Offset in the header of the first field that the header's checksum covers.
const CHECKSUMMED_START: usize = 16;

/// Minimum size of a segment: a header and a few records.
const SEGMENT_BYTES_MIN: u32 = 16 << 10;

/// Maximum size of a segment. It is limited because recovery loads a whole segment into memory.
const SEGMENT_BYTES_MAX: u32 = 1 << 30;

/// Identifies the cluster and the member that own a log and its data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Id of the cluster.
    pub cluster: ClusterId,
    /// Id of the member.
    pub member: MemberId,
}

impl Identity {
    /// Whether a log with this identity may replace a log with the identity `before`. That is allowed for the
    /// same member in a different cluster, and for a member with a higher id in the same cluster.
    pub(super) fn may_replace(self, before: Self) -> bool {
        if self.cluster == before.cluster {
            self.member > before.member
        } else {
            self.member == before.member
        }
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "member {} of cluster {}", self.member, self.cluster)
    }
}

/// A byte position in the log's files, normally the boundary between two records. Positions that are later in
/// the log compare as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    /// Sequence number of the segment.
    pub(super) sequence: u64,
    /// Offset in the segment's file.
    pub(super) offset: u32,
}

impl Position {
    /// Returns the position of a segment's first record.
    pub(super) const fn start_of(sequence: u64) -> Self {
        Self { sequence, offset: RECORDS_START }
    }
}

/// Header of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    pub(super) identity: Identity,
    /// A random number that goes into the checksum of every record in this segment. It makes the records of
    /// any other segment invalid here, including stale ones in a recycled file.
    pub(super) salt: u64,
    pub(super) sequence: u64,
    /// Length of the file in bytes.
    pub(super) bytes: u32,
}

impl SegmentHeader {
    /// Creates the header of a new segment.
    ///
    /// The salt is derived from both `seed` and `sequence`. A recycled file always gets a higher sequence
    /// number, so its salt changes even if the seed does not.
    pub(super) fn new(identity: Identity, sequence: u64, bytes: u32, seed: u64) -> Self {
        Self { identity, salt: mix(seed ^ mix(sequence)), sequence, bytes }
    }

    /// Encodes one copy of the header.
    fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[0..8].copy_from_slice(&MAGIC);
        bytes[8..12].copy_from_slice(&VERSION.to_le_bytes());
        bytes[16..32].copy_from_slice(&self.identity.cluster.get().to_le_bytes());
        bytes[32..40].copy_from_slice(&self.identity.member.get().to_le_bytes());
        bytes[40..48].copy_from_slice(&self.salt.to_le_bytes());
        bytes[48..56].copy_from_slice(&self.sequence.to_le_bytes());
        bytes[56..64].copy_from_slice(&u64::from(self.bytes).to_le_bytes());

        let crc = crc32fast::hash(&bytes[CHECKSUMMED_START..]);
        bytes[12..16].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Encodes the block at the start of a segment file: both copies of the header, padded with zeros up to
    /// the first record.
    pub(super) fn encode_block(&self) -> [u8; RECORDS_START as usize] {
        let mut block = [0; RECORDS_START as usize];
        for copy in HeaderCopy::BOTH {
            block[copy.offset()..][..HEADER_BYTES].copy_from_slice(&self.encode());
        }
        block
    }

    fn decode(copy: &[u8; HEADER_BYTES]) -> Result<Self, BadCopy> {
        if copy[0..8] != MAGIC {
            return Err(BadCopy::NoMagic);
        }
        let version = u32::from_le_bytes(field(copy, 8));
        if version != VERSION {
            return Err(BadCopy::Version(version));
        }
        if u32::from_le_bytes(field(copy, 12)) != crc32fast::hash(&copy[CHECKSUMMED_START..]) {
            return Err(BadCopy::Checksum);
        }

        let bytes = u64::from_le_bytes(field(copy, 56));
        Ok(Self {
            identity: Identity {
                cluster: ClusterId::new(u128::from_le_bytes(field(copy, 16))),
                member: MemberId::new(u64::from_le_bytes(field(copy, 32))),
            },
            salt: u64::from_le_bytes(field(copy, 40)),
            sequence: u64::from_le_bytes(field(copy, 48)),
            bytes: u32::try_from(bytes).map_err(|_| BadCopy::Checksum)?,
        })
    }

    /// Reads and validates the header of the segment file `name`.
    ///
    /// The file stores two copies of the header. If one is corrupt, the second value says which, so that the
    /// caller can repair it.
    pub(super) fn read(files: &Files, name: &str) -> Result<(Self, Option<HeaderCopy>), WalError> {
        let found = files.length(name)?;
        let wrong_length = |expected| WalError::WrongLength { path: files.path(name), found, expected };
        if found < u64::from(SEGMENT_BYTES_MIN) {
            return Err(wrong_length(u64::from(SEGMENT_BYTES_MIN)));
        }

        let mut block = [0; RECORDS_START as usize];
        files.read(name, 0, &mut block)?;
        let (header, bad) = Self::from_block(&block).map_err(|bad| match bad {
            BadCopy::NoMagic => WalError::NotAFileOfOurs { path: files.path(name) },
            BadCopy::Version(found) => {
                WalError::UnknownVersion { path: files.path(name), found, known: VERSION }
            }
            BadCopy::Checksum => WalError::corrupt(files.path(name), 0_u64, "wrong checksum of the header"),
        })?;

        if found != u64::from(header.bytes) {
            return Err(wrong_length(u64::from(header.bytes)));
        }
        if name_of(header.sequence) != name {
            return Err(WalError::corrupt(
                files.path(name),
                0_u64,
                "the header has the number of another segment",
            ));
        }
        Ok((header, bad))
    }

    fn from_block(block: &[u8; RECORDS_START as usize]) -> Result<(Self, Option<HeaderCopy>), BadCopy> {
        let [first, second] = HeaderCopy::BOTH.map(|copy| Self::decode(&field(block, copy.offset())));
        match (first, second) {
            (Ok(header), Ok(_)) => Ok((header, None)),
            (Ok(header), Err(_)) => Ok((header, Some(HeaderCopy::Second))),
            (Err(_), Ok(header)) => Ok((header, Some(HeaderCopy::First))),
            (Err(first), Err(second)) => Err(first.max(second)),
        }
    }

    /// Overwrites the corrupt `copy` of the header in the segment file `region`. Does not fsync.
    pub(super) fn repair(&self, region: &mut dyn Region, copy: HeaderCopy) -> io::Result<()> {
        region.write(copy.offset(), &self.encode())
    }
}

/// One of the two copies of a header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HeaderCopy {
    First,
    Second,
}

impl HeaderCopy {
    const BOTH: [Self; 2] = [Self::First, Self::Second];

    const fn offset(self) -> usize {
        match self {
            Self::First => 0,
            Self::Second => 512,
        }
    }
}

/// The reason why a copy of a segment header is invalid. If both copies are invalid, the variant that is
/// declared later is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum BadCopy {
    NoMagic,
    Checksum,
    Version(u32),
}

/// Returns the `N` bytes at `offset`. The caller has checked the length.
pub(super) fn field<const N: usize>(bytes: &[u8], offset: usize) -> [u8; N] {
    bytes[offset..offset + N].try_into().expect("a slice of N bytes is an array of N bytes")
}

/// Hashes `number` (finalizer of SplitMix64).
const fn mix(number: u64) -> u64 {
    let number = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

/// Returns the file name of a segment.
pub(super) fn name_of(sequence: u64) -> String {
    format!("{sequence:016x}.wal")
}

/// Returns the sequence number in a segment's file name, or `None` if `name` is not the name of a segment.
pub(super) fn sequence_of(name: &str) -> Option<u64> {
    number_of(name, ".wal").filter(|sequence| *sequence > 0)
}

/// Parses a name of 16 lower-case hexadecimal digits followed by `ending`.
pub(super) fn number_of(name: &str, ending: &str) -> Option<u64> {
    let digits = name.strip_suffix(ending)?;
    let number = u64::from_str_radix(digits, 16).ok()?;
    if format!("{number:016x}") == digits { Some(number) } else { None }
}

/// Clamps a requested segment size to the allowed range, and rounds it up to whole pages.
pub(super) const fn rounded(bytes: u32) -> u32 {
    let bytes = if bytes < SEGMENT_BYTES_MIN { SEGMENT_BYTES_MIN } else { bytes };
    let bytes = if bytes > SEGMENT_BYTES_MAX { SEGMENT_BYTES_MAX } else { bytes };
    bytes.next_multiple_of(RECORDS_START)
}

/// Whether the records of a segment of `bytes` bytes, which end at the offset `end`, fill less than an eighth of it.
pub(super) const fn is_nearly_empty(bytes: u32, end: u32) -> bool {
    end - RECORDS_START < (bytes - RECORDS_START) / 8
}

/// An open segment file whose header is durable, and which is ready to receive records.
pub(super) struct EmptySegment {
    pub(super) header: SegmentHeader,
    pub(super) region: Box<dyn Region>,
}
