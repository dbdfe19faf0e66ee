//! Packs eight bytes of a name into a `u64`, called its *prefix*, so that most names can be compared as
//! numbers.

use std::sync::Arc;

/// Skips the first `skip` bytes of `name`, and returns the next eight as a big-endian number, padded with
/// zeros.
///
/// For names that share their first `skip` bytes, the order of the prefixes is the order of the names. Equal
/// prefixes say nothing about the order.
#[expect(clippy::big_endian_bytes, reason = "never stored: numbers are to order as the bytes do")]
pub(super) fn prefix(name: &[u8], skip: u16) -> u64 {
    let rest = name.get(usize::from(skip)..).unwrap_or_default();
    match rest.first_chunk() {
        Some(bytes) => u64::from_be_bytes(*bytes),
        None => {
            let packed = rest.iter().fold(0, |packed, &byte| packed << 8 | u64::from(byte));
            packed.unbounded_shl(8 * (8 - rest.len() as u32))
        }
    }
}

/// Returns how many leading bytes `a` and `b` have in common, but at most `u16::MAX`.
pub(super) fn common_len(a: &[u8], b: &[u8]) -> u16 {
    let count = a.iter().zip(b).take_while(|(a, b)| a == b).count();
    u16::try_from(count).unwrap_or(u16::MAX)
}

/// Returns the shortest text that is greater than `left` and not greater than `right`.
pub(super) fn separator(left: &[u8], right: &[u8]) -> Arc<[u8]> {
    debug_assert!(left < right);
    let equal = left.iter().zip(right).take_while(|(left, right)| left == right).count();
    Arc::from(&right[..=equal])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_order_like_their_bytes() {
        assert_eq!(prefix(b"abcdefghi", 0), 0x6162_6364_6566_6768);
        assert_eq!(prefix(b"abcdefghi", 7), 0x6869_0000_0000_0000);
        assert_eq!(prefix(b"abc", 3), 0);
        assert_eq!(prefix(b"abc", 4), 0);
        assert!(prefix("é".as_bytes(), 0) > prefix(b"z", 0));
    }

    #[test]
    fn a_separator_is_the_shortest_text_between() {
        assert_eq!(&*separator(b"apple", b"banana"), b"b");
        assert_eq!(&*separator(b"job-0041", b"job-0050"), b"job-005");
        assert_eq!(&*separator(b"a", b"ab"), b"ab");
        assert_eq!(common_len(b"job-0041", b"job-0050"), 6);
    }
}
