//! Accepts a URL as the `:authority` of HTTP/2, as Go's server does.
//!
//! etcd's Go client 3.4 opens a connection for each call to one member, as in `etcdctl endpoint status`, and sends
//! `http://host:port` there. hyper refuses that. So the `://` in the first request of a connection is masked before
//! hyper reads it. The mask has as many bits and characters, so the state of the compression stays that of the client.

use axum::http::Uri;
use bytes::{Buf as _, BufMut as _};

/// Size of the preface of a connection, and of the head of a frame.
const PREFACE_BYTES: usize = 24;
const HEAD_BYTES: usize = 9;

/// Type of a frame with the headers of a request.
const HEADERS: u8 = 1;

/// First byte of the field `:authority` with a new value. Its length follows (RFC 7541, section 6.2.1).
const AUTHORITY: u8 = 0x41;

/// `://` and `z--` in the Huffman code of RFC 7541, which takes 19 bits for each.
const SEPARATOR: u64 = 0x5c << 12 | 0x18 << 6 | 0x18;
const MASK: u64 = 0x7b << 12 | 0x16 << 6 | 0x16;

/// `http` and `https` in that code, each with its number of bits.
const SCHEMES: [(u64, u32); 2] = [(0x27_4a6b, 22), (0x27_4a6b << 5 | 0x08, 27)];

/// Number of bytes of the input before its next frame. `None` after the first request.
#[derive(Default)]
pub(super) struct FirstRequest(Option<usize>);

impl FirstRequest {
    /// State at the start of a connection with HTTP/2.
    pub(super) const AWAITED: Self = Self(Some(PREFACE_BYTES));

    /// Examines the next input. A request that is split between two reads stays as it is; that client splits none.
    pub(super) fn mask(&mut self, mut input: &mut [u8]) {
        while let Some(skipped) = self.0.take() {
            if skipped >= input.len() {
                self.0 = Some(skipped - input.len());
                return;
            }
            input = &mut input[skipped..];
            let Some(mut head) = input.get(..HEAD_BYTES) else { return };
            let end = HEAD_BYTES + head.get_uint(3) as usize;
            match (head[0], input.get_mut(HEAD_BYTES..end)) {
                (HEADERS, fields) => mask_fields(fields.unwrap_or_default()),
                _ => self.0 = Some(end),
            }
        }
    }
}

fn mask_fields(fields: &mut [u8]) {
    for start in 2..fields.len().saturating_sub(7) {
        let bits = (&fields[start..]).get_u64();
        for (scheme, length) in SCHEMES {
            let after = 64 - length - 19;
            if fields[start - 2] == AUTHORITY && bits >> after == scheme << 19 | SEPARATOR {
                return (&mut fields[start..]).put_u64(bits ^ (SEPARATOR ^ MASK) << after);
            }
        }
    }
}

/// Returns the host and the port of a request's `:authority`.
pub(super) fn host(target: &Uri) -> Option<&str> {
    let authority = target.authority()?.as_str();
    authority.strip_prefix("httpz--").or(authority.strip_prefix("httpsz--")).or(Some(authority))
}
