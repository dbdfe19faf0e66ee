//! Frames: the format of a connection after its handshake.
//!
//! ```text
//!   │ length u32 │ kind u8 │ header checksum u24 │ payload │ MAC: crc32, or 16 bytes of a keyed hash │
//! ```
//! All integers are little-endian. The MAC covers the frame's number, the header and the payload. The number
//! (u64) is not sent: both sides count the frames of each direction from 0. So the MAC detects a frame that
//! was lost, repeated, moved, or taken from another connection. With a secret ([`FrameMac::Keyed`]) it also
//! detects a forged one.
//!
//! The header checksum is the low 24 bits of the crc32 of number, length and kind. It detects a damaged
//! length at once. Otherwise the reader would wait for a frame of that length, while heartbeats become part
//! of it. The length limit is checked before anything else is read.

use super::secret::FrameMac;

/// Length of the header.
pub const HEADER_BYTES: usize = 8;

/// Kind of a frame. The numbers are part of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Kind {
    /// Message that overtakes data.
    Urgent = 1,
    /// Message.
    Data = 2,
    /// Message on the bulk connection.
    Bulk = 3,
    /// Keepalive without a payload.
    Ping = 4,
    /// Request to join.
    JoinRequest = 5,
    /// Response to a request to join.
    JoinAnswer = 6,
    /// Part of a [`Data`](Self::Data) message. The last part is a frame of that kind. Urgent messages may
    /// come between the parts.
    Part = 7,
}

/// Reason why received bytes are not a valid frame. The connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FrameError {
    /// The payload exceeds the limit.
    TooLarge {
        /// Length of the payload.
        bytes: u32,
    },
    /// The kind is unknown, or not allowed on this connection.
    Kind,
    /// A ping has a payload.
    Ping,
    /// The header checksum or the MAC is wrong.
    Mac,
}

impl std::fmt::Display for FrameError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::TooLarge { bytes } => write!(f, "a frame of {bytes} bytes"),
            Self::Kind => f.write_str("a frame of an unknown kind"),
            Self::Ping => f.write_str("a ping with a payload"),
            Self::Mac => f.write_str("a frame with a wrong checksum or MAC"),
        }
    }
}

impl std::error::Error for FrameError {}

/// Header of the frame with this number.
pub(super) fn header_of(number: u64, length: u32, kind: u8) -> [u8; HEADER_BYTES] {
    let [l0, l1, l2, l3] = length.to_le_bytes();
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&number.to_le_bytes());
    hasher.update(&[l0, l1, l2, l3, kind]);
    let [c0, c1, c2, _] = hasher.finalize().to_le_bytes();
    [l0, l1, l2, l3, kind, c0, c1, c2]
}

/// Encodes the frames of one direction of a connection.
#[derive(Clone, Debug)]
pub struct Encoder {
    mac: FrameMac,
    number: u64,
}

impl Encoder {
    /// Starts with frame number 0.
    #[must_use]
    pub fn new(mac: FrameMac) -> Self {
        Self { mac, number: 0 }
    }

    /// Appends the next frame to `bytes`.
    ///
    /// # Panics
    ///
    /// When the payload has 4 GiB or more. Callers check the limit when they accept a message.
    pub fn encode(&mut self, kind: Kind, payload: &[u8], bytes: &mut Vec<u8>) {
        let length = u32::try_from(payload.len());
        let length = length.expect("the size is checked when a message is accepted");
        let begins = bytes.len();
        bytes.reserve(HEADER_BYTES + payload.len() + self.mac.bytes());
        bytes.extend_from_slice(&header_of(self.number, length, kind as u8));
        bytes.extend_from_slice(payload);
        self.mac.write(self.number, begins, bytes);
        self.number += 1;
    }
}

/// Position of a frame's payload in the decoded bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// Kind of the frame.
    pub kind: Kind,
    /// Start of the payload.
    pub start: usize,
    /// End of the payload.
    pub end: usize,
}

/// Decodes the frames of one direction of a connection.
#[derive(Clone, Debug)]
pub struct Decoder {
    mac: FrameMac,
    number: u64,
    allowed: &'static [Kind],
    bytes_max: usize,
}

/// Result of [`Decoder::decode`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decoded {
    /// Number of bytes that were decoded, which are complete frames.
    pub taken: usize,
    /// Number of bytes, counted from there, that the next frame needs to be complete. At least the length of
    /// a header.
    pub wanted: usize,
}

impl Decoder {
    /// Starts with frame number 0. Frames must have one of the `allowed` kinds, and a payload of at most
    /// `bytes_max`.
    #[must_use]
    pub fn new(mac: FrameMac, allowed: &'static [Kind], bytes_max: usize) -> Self {
        Self { mac, number: 0, allowed, bytes_max }
    }

    /// Appends to `spans` all complete frames in `bytes`, except pings.
    ///
    /// Fails when a frame is invalid, or not the next one. The decoder cannot be used afterwards.
    pub fn decode(&mut self, bytes: &[u8], spans: &mut Vec<Span>) -> Result<Decoded, FrameError> {
        let mut taken = 0;
        loop {
            let rest = &bytes[taken..];
            let Some(header) = rest.first_chunk::<HEADER_BYTES>() else {
                return Ok(Decoded { taken, wanted: HEADER_BYTES });
            };
            let (kind, payload_bytes) = self.header(*header)?;
            let checked_bytes = HEADER_BYTES + payload_bytes;
            let frame_bytes = checked_bytes + self.mac.bytes();
            let Some(frame) = rest.get(..frame_bytes) else {
                return Ok(Decoded { taken, wanted: frame_bytes });
            };
            let (checked, check) = frame.split_at(checked_bytes);
            if !self.mac.verify(self.number, checked, check) {
                return Err(FrameError::Mac);
            }
            self.number += 1;
            if kind != Kind::Ping {
                spans.push(Span { kind, start: taken + HEADER_BYTES, end: taken + checked_bytes });
            }
            taken += frame_bytes;
        }
    }

    /// Checks a header. Returns the kind and the length of the payload.
    fn header(&self, header: [u8; HEADER_BYTES]) -> Result<(Kind, usize), FrameError> {
        let [l0, l1, l2, l3, kind, ..] = header;
        let length = u32::from_le_bytes([l0, l1, l2, l3]);
        if header != header_of(self.number, length, kind) {
            return Err(FrameError::Mac);
        }
        let kind =
            self.allowed.iter().find(|&&known| known as u8 == kind).copied().ok_or(FrameError::Kind)?;
        if kind == Kind::Ping && length != 0 {
            return Err(FrameError::Ping);
        }
        match usize::try_from(length) {
            Ok(payload_bytes) if payload_bytes <= self.bytes_max => Ok((kind, payload_bytes)),
            _ => Err(FrameError::TooLarge { bytes: length }),
        }
    }
}
