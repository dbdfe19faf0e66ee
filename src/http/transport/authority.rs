//! Accepts an `:authority` of HTTP/2 that is no host, as Go's server does and hyper does not.
//!
//! etcd's Go clients send `http://host:port` (3.4), `#initially=[…]` (3.5.0), or the path of a socket. Such a value is
//! overwritten with [`FILLER`]s before hyper reads it. They are not longer, so hyper's table of compressed fields keeps
//! each entry that the client's has, at the same index. A connection whose first request needs none is left alone.

use std::ops::Range;

use axum::http::uri::Authority;
use bytes::Buf as _;

/// Character of an overwritten authority. No browser can send a host of these.
pub(super) const FILLER: u8 = b'-';

/// Size of the preface of a connection, and of the head of a frame.
const PREFACE_BYTES: usize = 24;
const HEAD_BYTES: usize = 9;

/// Maximum size of a frame with its head. hyper refuses a larger one, so it is not awaited.
const FRAME_BYTES_MAX: usize = HEAD_BYTES + (16 << 10);

/// Type of a frame with the fields of a request.
const HEADERS: u8 = 1;

/// Flags of such a frame with more than fields. Those clients send none.
const PADDING_OR_PRIORITY: u8 = 0x28;

/// Filter of the input of one connection.
pub(super) struct AuthorityFilter {
    /// Position of the first frame that is not examined, in the input that hyper has not read. It may lie beyond its end.
    pub(super) next_frame: usize,
    has_overwritten: bool,
}

impl AuthorityFilter {
    pub(super) const NEW: Self = Self { next_frame: PREFACE_BYTES, has_overwritten: false };

    /// Examines the new frames of `input`, except an incomplete request. Returns whether later input needs the filter.
    pub(super) fn examine(&mut self, input: &mut [u8]) -> bool {
        while let Some(mut head) = input.get(self.next_frame..self.next_frame + HEAD_BYTES) {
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

/// Overwrites the authority among compressed fields (RFC 7541, section 6). Returns `None` if there is no invalid one.
fn overwrite(fields: &mut [u8]) -> Option<()> {
    let mut at = 0;
    loop {
        let (has_value, index_bits) = match fields.get(at)? {
            0x80.. => (false, 7),
            0x40.. => (true, 6),
            0x20.. => (false, 5),
            _ => (true, 4),
        };
        let name = number(fields, &mut at, index_bits)?;
        if !has_value {
            continue;
        }
        if name == 0 {
            string(fields, &mut at)?;
        }
        let (flag, value) = (at, string(fields, &mut at)?);
        if name == 1 {
            let (is_huffman, value) = (fields[flag] >= 0x80, fields.get_mut(value)?);
            let is_invalid =
                if is_huffman { is_no_host(value) } else { Authority::try_from(&*value).is_err() };
            is_invalid.then(|| value.fill(FILLER))?;
            fields[flag] &= 0x7f;
            return Some(());
        }
    }
}

/// Reads a number that begins in the lowest `bits` of a byte, and has at most three bytes.
fn number(fields: &[u8], at: &mut usize, bits: u32) -> Option<usize> {
    let mut next = || fields.get(std::mem::replace(at, *at + 1)).map(|byte| usize::from(*byte));
    let mask = (1 << bits) - 1;
    let first = next()? & mask;
    let second = if first == mask { next()? } else { 0 };
    Some(first + (second & 0x7f) + if second >= 0x80 { next()? << 7 } else { 0 })
}

/// Skips a string, and returns the position of its bytes.
fn string(fields: &[u8], at: &mut usize) -> Option<Range<usize>> {
    let length = number(fields, at, 7)?;
    *at += length;
    Some(*at - length..*at)
}

/// Whether a text in the Huffman code has `/`, `%` or `#` before any other rare character.
fn is_no_host(text: &[u8]) -> bool {
    let mut bit = 0;
    while bit < 8 * text.len() {
        let byte = |after: usize| u32::from(*text.get(bit / 8 + after).unwrap_or(&0xff));
        // The code is canonical, so the next 12 bits tell the length of a character.
        bit += match (byte(0) << 16 | byte(1) << 8 | byte(2)) >> (12 - bit % 8) & 0xfff {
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
