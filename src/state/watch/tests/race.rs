//! Writers, the catch-up thread and subscribers run at the same time. No event is lost, repeated or out of
//! order.

use std::sync::atomic::{AtomicU64, Ordering};

use super::*;
use crate::base::model::event::Change;
use crate::base::model::random::Random;
use crate::state::watch::filter::Filter;
use crate::test_sizes::quick_and_long;

/// Number of changes in a round.
const CHANGES: u64 = 400;

/// Pauses at random: usually not at all, sometimes long enough for other threads to get ahead.
fn pause(random: &mut Random) {
    match random.below(64) {
        0 => thread::sleep(Duration::from_micros(50)),
        1..=8 => thread::yield_now(),
        _ => {}
    }
}

/// A subscriber that knows all changes of the test round in advance, so that it can check each event that it
/// receives.
struct Subscriber<'a> {
    changes: &'a [Arc<Change>],
    filter: Filter,
    /// The first index that the subscriber has not seen yet.
    next: u64,
}

impl Subscriber<'_> {
    /// Returns the indexes in `self.next..end` of the changes that the subscriber must receive.
    fn wanted(&self, end: u64) -> impl Iterator<Item = u64> {
        let ahead = self.changes.iter().filter(|change| self.filter.matches(change));
        ahead.map(|change| change.index().get()).filter(move |index| (self.next..end).contains(index))
    }

    fn take(&mut self, event: &Event) {
        match event {
            Event::Change(change) => {
                assert_eq!(self.wanted(u64::MAX).next(), Some(change.index().get()), "next {}", self.next);
            }
            Event::Resync(resync) => {
                assert_eq!(
                    self.wanted(resync.missed_from.get()).next(),
                    None,
                    "next {}: {resync:?}",
                    self.next
                );
                assert!(self.next <= resync.missed_from.get() && resync.missed_from < resync.history_from);
                assert!(
                    resync.history_from <= resync.index.next(),
                    "the resync reaches the start of the history: {resync:?}"
                );
            }
        }
        self.next = event.index().get() + 1;
    }

    fn has_seen_all(&self) -> bool {
        self.wanted(u64::MAX).next().is_none()
    }
}

/// Applies each change to the tree first, then publishes it. Sometimes a snapshot replaces several changes.
fn write(hub: &Hub, tree: &AtomicU64, changes: &[Arc<Change>], history: usize, mut random: Random) {
    let mut index = 0;
    while index < changes.len() {
        let jump = if random.below(100) == 0 { random.below(30) } else { 0 };
        index = changes.len().min(index + 1 + usize::try_from(jump).unwrap());
        tree.store(changes[index - 1].index().get(), Ordering::SeqCst);
        pause(&mut random);
        let _ = if jump == 0 {
            hub.publish(&changes[index - 1], None)
        } else {
            let saved = changes[..index].to_vec();
            hub.replace_history(History::restore(limits(history), changes[index - 1].index(), saved))
        };
    }
}

fn subscribe(hub: &Arc<Hub>, changes: &[Arc<Change>], mut random: Random) {
    for _ in 0..random.below(200) {
        pause(&mut random);
    }
    let (path, recursive) = *random.pick(&[("/a", true), ("/a", false), ("/b", false), ("/", true)]);
    let request = WatchRequest {
        recursive,
        hidden: random.below(4) == 0,
        since: Some(Index::new(random.below(CHANGES))),
        capacity: usize::try_from(*random.pick(&[1, 2, 3, 8, 128])).unwrap(),
        ..watch(path)
    };
    let filter = Filter { recursive, hidden: request.hidden, ..filter(path) };
    let next = request.since.map_or(1, |index| index.get().max(1));
    let leaves_early = random.below(8) == 0;

    let mut subscriber = Subscriber { changes, filter, next };
    let watch = begin(hub, request);
    while !(subscriber.has_seen_all() || leaves_early && random.below(20) == 0) {
        let event = watch.recv_timeout(TIMEOUT);
        let event =
            event.unwrap_or_else(|_| panic!("at {} of {:?}: {:?}", subscriber.next, watch, hub.stats()));
        subscriber.take(&event);
        pause(&mut random);
    }
    // Check that no duplicates are left in the channel. A resync may still arrive, if the watcher fell behind
    // on changes that do not match it.
    watch.try_iter().for_each(|event| subscriber.take(&event));
}

fn round(seed: u64) {
    let mut random = Random::new(seed);
    let paths = ["/a", "/a/x", "/a/_h", "/b"];
    let changes: Vec<_> = (1..=CHANGES).map(|index| set(paths[random.index(paths.len())], index)).collect();
    let history = usize::try_from(*random.pick(&[0, 1, 5, 50, 1_000])).unwrap();
    let hub = hub(history);
    let tree = Arc::new(AtomicU64::new(0));
    let catch_up = {
        let tree = Arc::clone(&tree);
        let mut random = Random::new(!seed);
        let random = parking_lot::Mutex::new(move || pause(&mut random));
        start_catch_up(&hub, move || {
            let index = tree.load(Ordering::SeqCst);
            // Pause after reading the tree, so that a resync is sometimes stale by the time it is sent.
            random.lock()();
            index
        })
    };
    thread::scope(|scope| {
        for subscriber in 0..6 {
            let (hub, changes) = (&hub, &changes);
            let random = Random::new(seed.wrapping_mul(6) + subscriber);
            scope.spawn(move || subscribe(hub, changes, random));
        }
        scope.spawn(|| write(&hub, &tree, &changes, history, random));
    });
    assert_eq!((hub.stats().watchers, hub.stats().lagging), (0, 0), "all watches have ended");
    hub.close();
    join(catch_up);
}

fn every_subscriber_gets_each_change_once_or_a_resync(rounds: u64) {
    for seed in 0..rounds {
        // Print the seed, so that a failure shows it. The threads still run in any order.
        println!("round {seed}");
        round(seed);
    }
}

quick_and_long!(every_subscriber_gets_each_change_once_or_a_resync, 4, 150);
