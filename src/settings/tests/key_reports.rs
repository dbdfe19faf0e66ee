//! Tests that the key reports of many mirrors take a bounded amount of memory, and of space in a summary.

use std::sync::Arc;
use std::time::Duration;

use crate::settings::reports::fleet::timeline::Timeline;
use crate::settings::reports::tally::{KEYS_BYTES_MAX, MirrorReport, SummaryWrite, Tally};

/// Tells `tally` that the mirror on `connection` reads the settings keys encoded in `keys`. Returns a weak
/// reference to the bytes that were passed in, so that a test can see whether `tally` retains them.
fn report(tally: &mut Tally, connection: u64, keys: &[u8]) -> std::sync::Weak<[u8]> {
    let state = MirrorReport {
        name: "web".into(),
        index: 1.into(),
        problem: None,
        has_guard: false,
        keys: keys.into(),
    };
    let copy = Arc::downgrade(&state.keys);
    tally.report(Duration::ZERO, connection, Some(state));
    copy
}

fn summed_keys(tally: &mut Tally) -> Vec<(u64, Vec<u8>)> {
    match tally.step(Duration::ZERO, &Timeline::default()) {
        Some(SummaryWrite::Put(summary, _)) => summary.keys,
        other => panic!("{other:?}"),
    }
}

#[test]
fn equal_reports_about_keys_are_kept_once_and_only_while_a_mirror_has_them() {
    let mut tally = Tally::default();
    let copies: Vec<_> =
        (0..10_000).map(|n| report(&mut tally, n, if n < 9_000 { b"old" } else { b"new" })).collect();
    let kept = || copies.iter().filter(|copy| copy.strong_count() > 0).count();
    // Each mirror now sends an empty list of keys, which means that its previous list still applies.
    for connection in 0..10_000 {
        report(&mut tally, connection, b"");
    }
    assert_eq!(summed_keys(&mut tally), [(9_000, b"old".to_vec()), (1_000, b"new".to_vec())]);
    assert_eq!(kept(), 2);

    for connection in 0..9_000 {
        report(&mut tally, connection, b"new");
    }
    assert_eq!(summed_keys(&mut tally), [(10_000, b"new".to_vec())]);
    assert_eq!(kept(), 1);

    for connection in 0..10_000 {
        tally.report(Duration::ZERO, connection, None);
    }
    assert_eq!(kept(), 0);
}

#[test]
fn a_summary_leaves_out_the_rarest_reports_about_keys() {
    let mut tally = Tally::default();
    for (connection, byte) in (0..).zip([1, 2, 2, 3, 3, 3]) {
        report(&mut tally, connection, &vec![byte; KEYS_BYTES_MAX / 2]);
    }
    let firsts: Vec<_> =
        summed_keys(&mut tally).iter().map(|(count, keys)| (*count, keys.first().copied())).collect();
    assert_eq!(firsts, [(3, Some(3)), (2, Some(2)), (1, None)]);
}
