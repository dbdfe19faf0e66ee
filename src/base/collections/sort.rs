//! Stable sorts that share their compiled code. They allocate and call through a pointer, so they are not for
//! hot paths.

use std::cmp::Ordering;

pub(crate) fn by_key<T, K: Ord>(items: &mut [T], key: impl Fn(&T) -> K) {
    by(items, |one, other| key(one).cmp(&key(other)));
}

pub(crate) fn by<T>(items: &mut [T], compare: impl Fn(&T, &T) -> Ordering) {
    let swaps = swaps(items.len(), &|one, other| compare(&items[one], &items[other]));
    for (position, source) in swaps.into_iter().enumerate() {
        items.swap(position, source);
    }
}

/// Returns for each position, from the first to the last, the position with which to swap it.
fn swaps(len: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    let mut sources: Vec<usize> = (0..len).collect();
    sources.sort_by(|one, other| compare(*one, *other));
    for position in 0..len {
        // An earlier swap has moved the item that was at an earlier position.
        while sources[position] < position {
            sources[position] = sources[sources[position]];
        }
    }
    sources
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn the_order_is_that_of_the_standard_sort(mut items: Vec<(u8, u16)>) {
            let mut expected = items.clone();
            expected.sort_by_key(|(key, _)| key / 32);
            super::by_key(&mut items, |(key, _)| key / 32);
            prop_assert_eq!(items, expected);
        }
    }
}
