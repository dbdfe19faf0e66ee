//! Accepts HTTP/2 requests whose `:authority` is not a valid host. Go's server accepts them, but hyper does
//! not.
//!
//! etcd's Go clients send `http://host:port` (3.4), `#initially=[…]` (3.5.0), or the path of a socket as the
//! authority. This filter overwrites such a value with [`FILLER`] bytes before hyper reads it.
//!
//! HTTP/2 compresses headers with HPACK, in which both sides keep a size-limited table of recent header
//! fields. The replacement is no longer than the original, so every entry of the client's table is still in
//! hyper's table, at the same index. If the first request of a connection needs no replacement, the rest of
//! the connection is not filtered.

use std::ops::Range;

use axum::http::uri::Authority;
use bytes::Buf as _;

/// The byte with which an invalid `:authority` is overwritten. No browser can send a host that consists only
/// of this character.
pub(super) const FILLER: u8 = b'-';

/// Size of the preface with which a client opens an HTTP/2 connection.
const PREFACE_BYTES: usize = 24;

/// Size of the header at the start of each HTTP/2 frame.
const HEAD_BYTES: usize = 9;

/// Maximum size of a frame, including its header. hyper rejects a larger frame, so the filter does not wait
/// for all of it to arrive.
const FRAME_BYTES_MAX: usize = HEAD_BYTES + (16 << 10);

/// Type code of the HTTP/2 frame that carries the header fields of a request.
const HEADERS: u8 = 1;

/// The flags that say that a HEADERS frame also contains padding or a priority. etcd's Go clients set
/// neither, so the filter leaves such frames unchanged.
const PADDING_OR_PRIORITY: u8 = 0x28;

/// Scans the input of one HTTP/2 connection, and overwrites invalid `:authority` values.
pub(super) struct AuthorityFilter {
    /// Offset of the first frame that has not been examined, within the input that hyper has not read yet. It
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

        // Index 0 means that the name follows as a string.
        if name == 0 {
            skip_string(fields, &mut at)?;
        }
        let length_at = at;
        let value = skip_string(fields, &mut at)?;

        // Index 1 of HPACK's static table is `:authority`.
        if name == 1 {
            let is_huffman = fields[length_at] >= 0x80;
            let value = fields.get_mut(value)?;
            let is_invalid = if is_huffman {
                is_invalid_huffman_host(value)
            } else {
                Authority::try_from(&*value).is_err()
            };
            if !is_invalid {
                return None;
            }

            // The filler is plain text, so clear the Huffman flag.
            value.fill(FILLER);
            fields[length_at] &= 0x7f;
            return Some(());
        }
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

/// Advances `at` past a length-prefixed HPACK string. Returns the range of the string's bytes in `fields`.
fn skip_string(fields: &[u8], at: &mut usize) -> Option<Range<usize>> {
    let length = read_integer(fields, at, 7)?;
    *at += length;
    Some(*at - length..*at)
}

/// Whether Huffman-encoded `text` contains `/`, `%` or `#`, which make it invalid as a host. The search gives
/// up and returns `false` at any other character whose code is longer than 8 bits.
fn is_invalid_huffman_host(text: &[u8]) -> bool {
    let mut bit = 0;
    while bit < 8 * text.len() {
        let byte = |after: usize| u32::from(*text.get(bit / 8 + after).unwrap_or(&0xff));
        // HPACK's Huffman code is canonical: codes of the same length form one range. So the next 12 bits are
        // enough to tell the length of the next code.
        let next_bits = (byte(0) << 16 | byte(1) << 8 | byte(2)) >> (12 - bit % 8) & 0xfff;
        bit += match next_bits {
            // The codes of `%`, `/` and `#`.
            0x540..0x580 | 0x600..0x640 | 0xffa => return true,
            ..0x500 => 5,
            0x500..0xb80 => 6,
            0xb80..0xf80 => 7,
            0xf80..0xfe0 => 8,
            _ => return false,
        };
    }
    false
}
