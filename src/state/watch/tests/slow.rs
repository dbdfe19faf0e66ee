//! Slow subscribers, and watches that start in the past.

use super::*;
use crate::base::model::event::Resync;
use crate::state::watch::testing::{directory, remove_directory};
use crate::test_sizes::quick_and_long;

fn resync(event: Event) -> Arc<Resync> {
    match event {
        Event::Resync(resync) => resync,
        Event::Change(change) => panic!("expected a resync, got {change:?}"),
    }
}

#[test]
fn a_full_channel_is_served_from_history() {
    let hub = hub(100);
    let watch = begin(&hub, capacity(2, watch("/a")));
    assert_eq!(publish(&hub, "/a", 1), CatchUp::NotNeeded);
    assert_eq!(publish(&hub, "/a", 2), CatchUp::NotNeeded);
    assert_eq!(publish(&hub, "/a", 3), CatchUp::Start, "the first watcher is lagging");
    assert_eq!(publish(&hub, "/b", 4), CatchUp::NotNeeded, "requested once");
    hub.catch_up_not_started();
    assert_eq!(publish(&hub, "/a", 5), CatchUp::Start, "requested again after a failure");
    assert_eq!(hub.stats().lagging, 1);

    let catch_up = start_catch_up(&hub, || panic!("the history contains all changes"));
    let indexes = [(); 4].map(|()| next(&watch).index().get());
    assert_eq!(indexes, [1, 2, 3, 5]);
    wait_for_lagging(&hub, 0);
    assert_eq!(publish(&hub, "/a", 6), CatchUp::NotNeeded);
    assert_eq!(queued(&watch), [6], "the watcher is live again");
    hub.close();
    join(catch_up);
}

#[test]
fn the_catch_up_skips_changes_that_did_not_match() {
    let hub = hub(100);
    let watch = begin(&hub, capacity(1, watch("/a/b")));
    let _ = publish(&hub, "/a/b", 1);
    // This deletion does not match, because the watched key did not exist in the directory. It would match if
    // it were replayed from the history, so the catch-up must start after it.
    let _ = hub.publish(&remove_directory("/a", 2), Some(&directory("/a", 2)));
    let _ = publish(&hub, "/a/b", 3);
    let catch_up = start_catch_up(&hub, || panic!("the history contains all changes"));
    assert_eq!([(); 2].map(|()| next(&watch).index().get()), [1, 3]);
    hub.close();
    join(catch_up);
}

#[test]
fn a_resync_replaces_changes_that_the_history_lost() {
    let hub = hub(2);
    let watch = begin(&hub, capacity(1, watch("/a")));
    for index in 1..=9 {
        let _ = publish(&hub, "/a", index);
    }
    // The tree is ahead: it has applied two changes that are not published yet.
    let catch_up = start_catch_up(&hub, || 11);
    assert_eq!(next(&watch).index(), Index::new(1));

    let resync = resync(next(&watch));
    assert_eq!(resync.key, "/a");
    assert_eq!((resync.missed_from, resync.history_from), (Index::new(2), Index::new(8)));
    assert_eq!((resync.index, resync.node.as_ref().and_then(Node::text)), (Index::new(11), Some("11")));

    wait_for_lagging(&hub, 0);
    for index in 10..=12 {
        let _ = publish(&hub, "/a", index);
    }
    assert_eq!(queued(&watch), [12], "changes that the resync contains are skipped");
    assert_eq!(hub.stats().resyncs, 1);
    hub.close();
    join(catch_up);
}

#[test]
fn a_watch_from_the_past_gets_changes_from_the_history() {
    let hub = hub(3);
    for index in 1..=5 {
        let _ = publish(&hub, if index == 4 { "/b" } else { "/a" }, index);
    }
    let (from_3, catch_up) = hub.watch(since(3, watch("/a")));
    assert_eq!(catch_up, CatchUp::NotNeeded);
    let from_5 = begin(&hub, since(5, watch("/a")));
    let from_7 = begin(&hub, since(7, watch("/a")));
    let now = begin(&hub, watch("/a"));
    for index in 6..=7 {
        let _ = publish(&hub, "/a", index);
    }
    assert_eq!(queued(&from_3), [3, 5, 6, 7]);
    assert_eq!(queued(&from_5), [5, 6, 7]);
    assert_eq!(queued(&from_7), [7], "earlier changes are skipped");
    assert_eq!(queued(&now), [6, 7]);

    let (from_2, catch_up) = hub.watch(since(2, watch("/a")));
    assert_eq!(catch_up, CatchUp::Start, "the history starts with index 5");
    let catch_up = start_catch_up(&hub, || 7);
    assert_eq!(resync(next(&from_2)).missed_from, Index::new(2));
    hub.close();
    join(catch_up);
}

#[test]
fn a_watch_from_index_0_needs_no_resync_in_a_new_tree() {
    let hub = hub(3);
    let from_0 = begin(&hub, since(0, watch("/a")));
    let _ = publish(&hub, "/a", 1);
    assert_eq!(queued(&from_0), [1]);
    assert_eq!(hub.stats().lagging, 0);
}

#[test]
fn watchers_continue_after_the_history_is_replaced() {
    let old = hub(10);
    let _ = publish(&old, "/a", 1);
    let seen = begin(&old, since(1, watch("/a")));
    let later = begin(&old, since(9, watch("/a")));
    let much_later = begin(&old, since(50, watch("/a")));

    // A snapshot from a peer, whose history starts with index 6.
    let changes = (6..=8).map(|index| set("/a", index)).collect();
    assert_eq!(old.replace_history(History::restore(limits(3), Index::new(8), changes)), CatchUp::Start);
    let catch_up = start_catch_up(&old, || 8);
    assert_eq!(next(&seen).index(), Index::new(1));
    assert_eq!(resync(next(&seen)).missed_from, Index::new(2));
    wait_for_lagging(&old, 0);

    // A snapshot whose history contains all missed changes.
    let changes = (8..=12).map(|index| set("/a", index)).collect();
    let _ = old.replace_history(History::restore(limits(5), Index::new(12), changes));
    assert_eq!([(); 4].map(|()| next(&seen).index().get()), [9, 10, 11, 12]);
    assert_eq!([(); 4].map(|()| next(&later).index().get()), [9, 10, 11, 12]);
    wait_for_lagging(&old, 0);
    assert_eq!(publish(&old, "/a", 13), CatchUp::NotNeeded);
    assert_eq!((queued(&seen), queued(&later), queued(&much_later)), (vec![13], vec![13], vec![]));
    old.close();
    join(catch_up);
}

#[test]
fn a_quiet_watch_needs_no_resync_if_the_new_history_joins_the_old() {
    let hub = hub(2);
    let quiet = begin(&hub, watch("/quiet"));
    for index in 1..=5 {
        let _ = publish(&hub, "/a", index);
    }
    let changes = vec![set("/a", 6), set("/quiet", 7)];
    let _ = hub.replace_history(History::restore(limits(2), Index::new(7), changes));
    let catch_up = start_catch_up(&hub, || panic!("the history contains all missed changes"));
    assert_eq!(next(&quiet).index(), Index::new(7));
    hub.close();
    join(catch_up);
}

#[test]
fn a_long_history_is_read_in_parts() {
    let hub = hub(10_000);
    for index in 1..=5_000 {
        let _ = publish(&hub, if index % 1_000 == 0 { "/rare" } else { "/a" }, index);
    }
    let rare = begin(&hub, since(1, watch("/rare")));
    let catch_up = start_catch_up(&hub, || panic!("the history contains all changes"));
    assert_eq!([(); 5].map(|()| next(&rare).index().get()), [1_000, 2_000, 3_000, 4_000, 5_000]);
    hub.close();
    join(catch_up);
}

fn a_thousand_full_channels_do_not_block_the_writer(writes: u64) {
    let hub = hub(10);
    let watches: Vec<Watch> = (0..1_000).map(|_| begin(&hub, capacity(1, recursive("/")))).collect();
    for index in 1..=writes {
        let _ = publish(&hub, "/a", index);
    }
    assert_eq!(hub.stats().lagging, 1_000);
    let catch_up = start_catch_up(&hub, move || writes);
    for watch in &watches {
        assert_eq!(next(watch).index(), Index::new(1));
        assert_eq!(resync(next(watch)).missed_from, Index::new(2));
    }
    wait_for_lagging(&hub, 0);
    assert_eq!(hub.stats().resyncs, 1_000);
    hub.close();
    join(catch_up);
}

quick_and_long!(a_thousand_full_channels_do_not_block_the_writer, 50, 1_000);

/// Waits until `lagging` watchers are lagging. A watcher becomes live just after its last event was sent.
fn wait_for_lagging(hub: &Hub, lagging: usize) {
    eventually("the catch-up is complete", || hub.stats().lagging == lagging);
}
