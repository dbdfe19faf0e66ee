//! Filters the frames of an HTTP/2 connection. The result is independent of how the bytes are split, and
//! differs from the input only in overwritten authorities.

use authority::{AuthorityFilter, FILLER};

// This file is private in the crate, and imports nothing from the crate.
#[path = "../../src/http/transport/authority.rs"]
mod authority;

/// The first byte is the chunk size, and the other bytes follow the preface.
pub(crate) fn run(bytes: &[u8]) {
    let Some((&first, frames)) = bytes.split_first() else { return };
    let input = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", frames].concat();
    let filtered = |chunk_bytes: usize| {
        let (mut filter, mut needs_filter, mut received) = (AuthorityFilter::NEW, true, Vec::new());
        for chunk in input.chunks(chunk_bytes) {
            received.extend_from_slice(chunk);
            needs_filter = needs_filter && filter.examine(&mut received);
        }
        received
    };
    let whole = filtered(usize::MAX);
    assert_eq!(filtered(usize::from(first) + 1), whole);
    // An overwritten value loses its Huffman flag.
    assert!(input.iter().zip(whole).all(|(old, new)| [*old, old & 0x7f, FILLER].contains(&new)));
}
