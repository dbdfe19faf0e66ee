//! [`Hub::finish`]: watches end after their last event.

use super::*;
use crate::state::watch::FinalDelivery;
use crate::state::watch::testing::directory;

/// Creates a hub with five changes of `/a`, and a watch whose channel holds only the first.
fn with_lagging_watch(history: usize) -> (Arc<Hub>, Watch) {
    let hub = hub(history);
    let watch = begin(&hub, capacity(1, watch("/a")));
    for index in 1..=5 {
        let _ = publish(&hub, "/a", index);
    }
    (hub, watch)
}

fn finish(hub: &Arc<Hub>, delivery: FinalDelivery) {
    hub.finish(Index::new(5), &directory("/", 0), delivery);
}

fn read_to_end(watch: &Watch) -> Vec<u64> {
    watch.iter().map(|event| event.index().get()).collect()
}

#[test]
fn the_catch_up_thread_exits_before_the_subscriber_has_read() {
    let (hub, watch) = with_lagging_watch(10);
    let catch_up = start_catch_up(&hub, || 5);
    finish(&hub, FinalDelivery::Thread);
    finish(&hub, FinalDelivery::Thread);
    join(catch_up);

    assert_eq!(read_to_end(&watch), [1, 2, 3, 4, 5]);
    assert_eq!((hub.stats().watchers, hub.stats().lagging), (0, 0));
    eventually("the detached thread exits", || Arc::strong_count(&hub) == 1);
}

#[test]
fn a_watch_ends_even_if_late_changes_push_the_final_index_out_of_the_history() {
    let (hub, watch) = with_lagging_watch(2);
    finish(&hub, FinalDelivery::Thread);
    for index in 6..=10 {
        assert_eq!(publish(&hub, "/a", index), CatchUp::NotNeeded);
    }
    assert_eq!(read_to_end(&watch), [1, 5]);
}

#[test]
fn an_owner_without_threads_serves_the_last_events_itself() {
    let (hub, watch) = with_lagging_watch(10);
    let mut lagging = hub.lagging_watchers().unwrap();
    finish(&hub, FinalDelivery::Owner);
    assert_eq!(Arc::strong_count(&hub), 1, "no thread has started");

    for index in 1..=5 {
        assert_eq!(watch.receiver().try_recv().unwrap().index().get(), index);
        lagging.serve_all(&hub, &|key| content(key, 5));
    }
    assert!(watch.receiver().try_recv().unwrap_err().is_disconnected());
}

#[test]
fn a_late_watch_gets_its_past_whatever_its_capacity() {
    let (hub, _lagging) = with_lagging_watch(3);
    finish(&hub, FinalDelivery::Thread);
    for (first, expected) in [(3, vec![3, 4, 5]), (1, vec![5]), (6, vec![])] {
        let late = begin(&hub, since(first, capacity(1, recursive("/"))));
        late.refill_from(&|key| content(key, 5));
        assert_eq!(read_to_end(&late), expected);
    }
}

#[test]
fn a_signal_that_lags_after_a_snapshot_needs_no_thread() {
    let hub = hub(10);
    let signal = begin(&hub, WatchRequest { is_signal: true, ..capacity(1, watch("/a")) });
    let _ = hub.replace_history(History::new(limits(10), Index::new(5)));
    finish(&hub, FinalDelivery::Thread);

    assert_eq!(Arc::strong_count(&hub), 1);
    assert!(signal.try_recv().unwrap_err().is_disconnected());
    assert_eq!(signal.content(), Some((Index::new(5), None)));
}
