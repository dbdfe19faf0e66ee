//! Frames: the format of a connection after its handshake.
//!
//! ```text
//!   │ length u32 │ kind u8 │ header checksum u24 │ payload │ MAC: crc32, or 16 bytes of a keyed hash │
//! ```
//! All integers are little-endian. The MAC (message authentication code) covers the frame's sequence number,
//! header and payload. The sequence number (u64) is not sent: both sides count the frames of each direction
//! from 0. The MAC therefore detects a frame that was lost, repeated or reordered. With a secret
//! ([`FrameMac::Keyed`]), it also detects a frame that was forged, or taken from another connection.
//!
//! The header checksum is the low 24 bits of the crc32 of sequence number, length and kind. It detects a
//! corrupt length immediately. Without it, the reader would wait for a payload of that length, and would
//! mistake the following heartbeats for that payload. The length is also checked against its limit before the
//! reader waits for the payload.

use super::secret::FrameMac;

/// Length of the header.
pub const HEADER_BYTES: usize = 8;

/// Kind of a frame. The numbers are part of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Kind {
    /// An urgent message, such as a heartbeat. It is sent ahead of queued `Data` messages.
    Urgent = 1,
    /// An ordinary message, or the last part of one that was split.
    Data = 2,
    /// A message on the separate connection for snapshots.
    Bulk = 3,
    /// Keepalive without a payload.
    Ping = 4,
    /// Request to join.
    JoinRequest = 5,
    /// Response to a request to join.
    JoinResponse = 6,
    /// A part of a large message, other than the last. The last part is sent as a [`Data`](Self::Data) frame.
    /// Urgent messages may come between the parts.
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

/// Builds a frame header, including its checksum. `number` is the frame's sequence number on the connection.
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
    /// Creates an encoder for a new connection, whose first frame gets the sequence number 0.
    #[must_use]
    pub fn new(mac: FrameMac) -> Self {
        Self { mac, number: 0 }
    }

    /// Appends the next frame to `bytes`.
    ///
    /// # Panics
    ///
    /// If the payload is 4 GiB or larger. Callers prevent this by checking the size before they queue a
    /// message.
    pub fn encode(&mut self, kind: Kind, payload: &[u8], bytes: &mut Vec<u8>) {
        let length = u32::try_from(payload.len());
        let length = length.expect("the size is checked when a message is accepted");
        let start = bytes.len();
        bytes.reserve(HEADER_BYTES + payload.len() + self.mac.bytes());
        bytes.extend_from_slice(&header_of(self.number, length, kind as u8));
        bytes.extend_from_slice(payload);
        self.mac.write(self.number, start, bytes);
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
    /// How many bytes at the start of the input were consumed. They consist of complete frames.
    pub taken: usize,
    /// The total length of the next, incomplete frame, which starts at `taken`. If its header is still
    /// incomplete, this is the length of a header.
    pub wanted: usize,
}

impl Decoder {
    /// Creates a decoder for a new connection. It only accepts frames of the `allowed` kinds, with a payload
    /// of at most `bytes_max` bytes.
    #[must_use]
    pub fn new(mac: FrameMac, allowed: &'static [Kind], bytes_max: usize) -> Self {
        Self { mac, number: 0, allowed, bytes_max }
    }

    /// Decodes all complete frames in `bytes`, and appends the positions of their payloads to `spans`. Pings
    /// are skipped.
    ///
    /// Fails if a frame is invalid or out of sequence. The decoder cannot be used afterwards.
    pub fn decode(&mut self, bytes: &[u8], spans: &mut Vec<Span>) -> Result<Decoded, FrameError> {
        let mut taken = 0;
        loop {
            let rest = &bytes[taken..];
            let Some(header) = rest.first_chunk::<HEADER_BYTES>() else {
                return Ok(Decoded { taken, wanted: HEADER_BYTES });
            };
            let (kind, payload_bytes) = self.parse_header(*header)?;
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
    fn parse_header(&self, header: [u8; HEADER_BYTES]) -> Result<(Kind, usize), FrameError> {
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
