//! Accepts HTTP/2 requests whose `:authority` is not a valid host. Go's server accepts them, but h2 does
//! not.
//!
//! etcd's Go clients send `http://host:port` (3.4), `#initially=[…]` (3.5.0), or the path of a socket as the
//! authority. gRPC's C core, which Python and C++ use, sends its whole list of endpoints, or the
//! percent-encoded path of a socket. This filter overwrites such a value with [`FILLER`] bytes before h2
//! reads it.
//!
//! HTTP/2 compresses headers with HPACK, in which both sides keep a size-limited table of recent header
//! fields. The replacement is no longer than the original, so every entry of the client's table is still in
//! h2's table, at the same index. If the first request of a connection needs no replacement, the rest of
//! the connection is not filtered.

use std::borrow::Cow;
use std::ops::Range;

use axum::http::uri::Authority;
use bytes::Buf as _;

/// The byte with which an invalid `:authority` is overwritten. The host whitelist accepts such a request.
/// That is safe, because the whitelist protects against browsers, which never speak HTTP/2 without TLS.
pub(super) const FILLER: u8 = b'-';

/// Size of the preface with which a client opens an HTTP/2 connection.
const PREFACE_BYTES: usize = 24;

/// Size of the header at the start of each HTTP/2 frame.
const HEAD_BYTES: usize = 9;

/// Maximum size of a frame, including its header. h2 rejects a larger frame, so the filter does not wait
/// for all of it to arrive.
const FRAME_BYTES_MAX: usize = HEAD_BYTES + (16 << 10);

/// Type code of the HTTP/2 frame that carries the header fields of a request.
const HEADERS: u8 = 1;

/// The flags that say that a HEADERS frame also contains padding or a priority. gRPC's clients set
/// neither, so the filter leaves such frames unchanged.
const PADDING_OR_PRIORITY: u8 = 0x28;

/// Scans the input of one HTTP/2 connection, and overwrites invalid `:authority` values.
pub(super) struct AuthorityFilter {
    /// Offset of the first frame that has not been examined, within the input that h2 has not read yet. It
    /// is past the end of that input if the previous frame has only partly arrived.
    pub(super) next_frame: usize,
    has_overwritten: bool,
}

impl AuthorityFilter {
    pub(super) const NEW: Self = Self { next_frame: PREFACE_BYTES, has_overwritten: false };

    /// Examines the frames of `input` that are new since the last call, and overwrites invalid authorities.
    /// It stops at a HEADERS frame that has only partly arrived.
    ///
    /// Returns `false` if the connection's first request needed no change, so that the filter can be removed.
    pub(super) fn examine(&mut self, input: &mut [u8]) -> bool {
        while let Some(mut head) = input.get(self.next_frame..self.next_frame + HEAD_BYTES) {
            // A frame header starts with three bytes of length, followed by the type and the flags.
            let end = self.next_frame + HEAD_BYTES + head.get_uint(3) as usize;
            if head[0] == HEADERS && end - self.next_frame <= FRAME_BYTES_MAX {
                let has_only_fields = head[1] & PADDING_OR_PRIORITY == 0;
                let Some(fields) = input.get_mut(self.next_frame + HEAD_BYTES..end) else { break };
                self.has_overwritten |= has_only_fields && overwrite(fields).is_some();
                if !self.has_overwritten {
                    return false;
                }
            }
            self.next_frame = end;
        }
        true
    }
}

/// Finds the `:authority` among HPACK-compressed header fields (RFC 7541, section 6), and overwrites it if it
/// is invalid. Returns `None` if nothing was overwritten.
fn overwrite(fields: &mut [u8]) -> Option<()> {
    let mut at = 0;
    loop {
        let (has_value, index_bits) = match fields.get(at)? {
            0x80.. => (false, 7), // a reference to a field in the table
            0x40.. => (true, 6),  // a literal field that is added to the table
            0x20.. => (false, 5), // a change of the table's size
            _ => (true, 4),       // a literal field that is not added to the table
        };
        let name = read_integer(fields, &mut at, index_bits)?;
        if !has_value {
            continue;
        }

        // Index 0 means that the name follows as a string. Index 1 of HPACK's static table is `:authority`.
        let is_authority = if name == 0 {
            let name = HpackString::read(fields, &mut at)?;
            name.decode(fields).is_some_and(|name| *name == *b":authority")
        } else {
            name == 1
        };
        let value = HpackString::read(fields, &mut at)?;
        if !is_authority {
            continue;
        }

        if value.decode(fields).is_some_and(|text| Authority::try_from(&*text).is_ok()) {
            return None;
        }
        // The filler is plain text, so clear the Huffman flag.
        fields[value.length_at] &= !HUFFMAN;
        fields[value.bytes].fill(FILLER);
        return Some(());
    }
}

/// Reads an HPACK integer of up to three bytes, and advances `at` past it. The integer starts in the lowest
/// `bits` bits of its first byte. Returns `None` if the input ends too early.
fn read_integer(fields: &[u8], at: &mut usize, bits: u32) -> Option<usize> {
    let mut next = || {
        let byte = fields.get(*at).copied();
        *at += 1;
        byte.map(usize::from)
    };

    let mask = (1 << bits) - 1;
    let first = next()? & mask;
    let second = if first == mask { next()? } else { 0 };
    let third = if second >= 0x80 { next()? } else { 0 };
    Some(first + (second & 0x7f) + (third << 7))
}

/// The bit in the first byte of a string's length that marks the string as Huffman-encoded.
const HUFFMAN: u8 = 0x80;

/// The position of a length-prefixed string within the header fields.
struct HpackString {
    length_at: usize,
    bytes: Range<usize>,
}

impl HpackString {
    /// Locates the string at `at`, and advances `at` past it. Returns `None` if the input ends too early.
    fn read(fields: &[u8], at: &mut usize) -> Option<Self> {
        let length_at = *at;
        let length = read_integer(fields, at, 7)?;
        let bytes = *at..*at + length;
        *at = bytes.end;
        if bytes.end <= fields.len() { Some(Self { length_at, bytes }) } else { None }
    }

    /// Returns the text of the string, or `None` if [`decode_huffman`] gives up on it.
    fn decode<'a>(&self, fields: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        let bytes = &fields[self.bytes.clone()];
        if fields[self.length_at] & HUFFMAN == 0 {
            return Some(Cow::Borrowed(bytes));
        }
        decode_huffman(bytes).map(Cow::Owned)
    }
}

/// The characters whose Huffman codes are 1, 2, … 13 bits long, in the order of their codes (RFC 7541,
/// appendix B). No character with a longer code is valid in an authority.
const CHARACTERS_BY_CODE_LENGTH: [&[u8]; 13] = [
    b"",
    b"",
    b"",
    b"",
    b"012aceiost",
    b" %-./3456789=A_bdfghlmnpru",
    b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz",
    b"&*,;XZ",
    b"",
    b"!\"()?",
    b"'+|",
    b"#>",
    b"\0$@[]~",
];

/// Decodes Huffman-encoded text. Returns `None` at a character that is not in [`CHARACTERS_BY_CODE_LENGTH`].
fn decode_huffman(encoded: &[u8]) -> Option<Vec<u8>> {
    let bits = encoded.iter().flat_map(|byte| (0..8).rev().map(move |shift| usize::from(byte >> shift & 1)));
    let mut text = Vec::new();

    // The code is canonical: the codes of one length are consecutive numbers, which follow those of all
    // shorter codes. `rank` is the distance of the bits read so far from the first code of their length.
    let mut length = 0;
    let mut rank = 0;
    for bit in bits {
        let characters = CHARACTERS_BY_CODE_LENGTH.get(length)?;
        rank = 2 * rank + bit;
        if let Some(character) = characters.get(rank) {
            text.push(*character);
            length = 0;
            rank = 0;
        } else {
            length += 1;
            rank -= characters.len();
        }
    }
    Some(text)
}
