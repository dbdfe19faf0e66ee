use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;

use super::source::{covers, extended};
use super::watch::ReloadBackoff;
use crate::base::model::key::Key;
use crate::engine::mirror::protocol::PREFIXES_MAX;

/// Simulates a template that reads `keys` in order, and returns the prefixes that end up mirrored. After each
/// key, asserts that the prefixes cover everything read so far, and are no wider than necessary.
fn after_reading(keys: impl IntoIterator<Item = String>) -> Vec<Key> {
    let mut prefixes = Vec::new();
    for key in keys.into_iter().map(|key| Key::parse(&key).unwrap()) {
        if !covers(&prefixes, &key) {
            let next = extended(&prefixes, key.clone());
            assert!(next.len() <= PREFIXES_MAX);
            assert!(prefixes.iter().chain([&key]).all(|key| covers(&next, key)), "{next:?}");
            let is_exact = next.iter().all(|prefix| *prefix == key || prefixes.contains(prefix));
            assert!(is_exact || prefixes.len() == PREFIXES_MAX, "{next:?} needs more rights than {key}");
            prefixes = next;
        }
    }
    prefixes
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_prefixes_cover_all_keys_and_grow_only_as_needed(keys in vec("(/[a-j]){2,4}|/[k-z]{1,2}", 0..200)) {
        after_reading(keys);
    }
}

#[test]
fn only_the_directory_with_many_keys_replaces_them() {
    let many = (0..100).map(|number| format!("/teams/oak/{number}/port"));
    let prefixes = after_reading(["/app/a".to_owned(), "/app/b".to_owned()].into_iter().chain(many));
    assert_eq!(prefixes, ["/app/a", "/app/b", "/teams/oak"].map(|key| Key::parse(key).unwrap()));
}

#[test]
fn the_pause_after_a_failed_reload_doubles_up_to_a_minute() {
    let mut backoff = ReloadBackoff::default();
    let mut now = Duration::ZERO;
    for pause in [2, 4, 8, 16, 32, 60, 60].map(Duration::from_secs) {
        assert!(backoff.allows_attempt(now));
        assert_eq!(backoff.record_failure(now), pause);

        now += pause;
        assert!(!backoff.allows_attempt(now - Duration::from_millis(1)));
    }
}
