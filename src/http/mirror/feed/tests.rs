use proptest::prelude::*;

use super::*;
use crate::engine::Clock;

const PATHS: [&str; 7] = ["/a", "/a/b", "/a/b/_c", "/a/d", "/ab", "/e/f", "/_spinney/x"];

/// One operation of a transaction: true to write or false to remove, and an index into `PATHS`.
type WriteOrRemove = (bool, usize);

/// Commits `steps` as one transaction. Returns its changes, or an empty list if it fails.
fn commit(store: &Store, steps: &[WriteOrRemove]) -> Vec<Arc<Change>> {
    let transaction = steps.iter().fold(store.txn(), |transaction, &(is_write, path)| match is_write {
        true => transaction.set(PATHS[path], 1),
        false => transaction.remove(PATHS[path], |delete| delete.recursive()),
    });
    transaction.commit().unwrap_or_default()
}

/// Calls `feed.take(index)`, and retries for up to a minute while the watches are still catching up.
fn take(feed: &mut Feed<'_>, index: Index) -> FeedOutcome {
    let deadline = Clock::deadline(std::time::Duration::from_secs(60));
    loop {
        match feed.take(index) {
            FeedOutcome::Behind if !Clock::until(deadline).is_zero() => std::thread::yield_now(),
            taken => return taken,
        }
    }
}

fn prefixes(paths: &[&str]) -> Prefixes {
    Prefixes::try_from(paths.iter().map(|path| Key::parse(path).unwrap()).collect::<Vec<_>>()).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// The feed takes one transaction at a time, although all later ones are in its channels already.
    #[test]
    fn a_feed_has_each_change_of_its_prefixes_once_and_no_later_one(
        paths in prop::sample::subsequence(vec!["/", "/a/b", "/a/d", "/ab", "/e"], 0..4),
        transactions in prop::collection::vec(prop::collection::vec((prop::bool::weighted(0.8), 0..PATHS.len()), 1..4), 0..20),
    ) {
        let store = Store::in_memory();
        let prefixes = prefixes(&paths);
        let start = store.index();
        let live = Feed::after(start, &store, &prefixes);
        let commits: Vec<_> = transactions.iter().map(|steps| (commit(&store, steps), store.index())).collect();
        for mut feed in [live, Feed::after(start, &store, &prefixes)] {
            for (changes, index) in &commits {
                let FeedOutcome::Changes(taken, position) = take(&mut feed, *index) else { panic!("the history is long") };
                prop_assert_eq!(position.newest.map(|id| id.index), Some(*index));
                let is_mirrored = |change: &&Arc<Change>| prefixes.contains(change.key());
                prop_assert!(taken.iter().filter(is_mirrored).eq(changes.iter().filter(is_mirrored)));
                // A change outside the prefixes is only allowed if it removes a directory above one of them.
                prop_assert!(taken.iter().all(|change| changes.contains(change) && prefixes.matches(change)));
                prop_assert!(taken.is_sorted_by(|one, next| one.index() < next.index()));
            }
        }
    }
}

#[test]
fn a_removal_above_two_prefixes_is_taken_once() {
    let store = Store::in_memory();
    let prefixes = prefixes(&["/a/b", "/a/d"]);
    commit(&store, &[(true, 1), (true, 3)]);
    let mut feed = Feed::after(store.index(), &store, &prefixes);
    let removal = commit(&store, &[(false, 0)]);
    assert!(matches!(take(&mut feed, store.index()), FeedOutcome::Changes(taken, _) if taken == removal));
}

#[test]
fn a_transaction_beyond_the_channel_is_whole_or_a_gap() {
    for (history, is_whole) in [(1_000, true), (10, false)] {
        let store = Store::builder().history(history).open().unwrap();
        let prefixes = prefixes(&["/a"]);
        let mut feed = Feed::after(store.index(), &store, &prefixes);
        let changes = commit(&store, &[(true, 1); 3 * CHANNEL_EVENTS]);
        match take(&mut feed, store.index()) {
            FeedOutcome::Changes(taken, _) => assert!(is_whole && taken == changes),
            other => assert!(!is_whole && matches!(other, FeedOutcome::Gap), "{other:?}"),
        }
    }
}

#[test]
fn a_change_that_exceeds_a_frame_is_a_gap() {
    let store = Store::builder().segment_bytes(64 << 20).value_bytes(31 << 20).open().unwrap();
    let prefixes = prefixes(&["/a"]);
    let mut feed = Feed::after(store.index(), &store, &prefixes);
    let mut set = || take(&mut feed, store.set("/a", vec![0; 31 << 20]).unwrap().index());
    assert!(matches!(set(), FeedOutcome::Changes(..)));
    assert!(matches!(set(), FeedOutcome::Gap), "the change has the previous value, too");
}
