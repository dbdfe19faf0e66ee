//! Tests that `Watch::position` reports how far a watch has got, also when a mirror steps over indexes.

use proptest::prelude::*;

use super::*;

#[test]
fn a_position_advances_with_all_changes_unless_the_watcher_lags() {
    let hub = hub(100);
    let watch = begin(&hub, capacity(1, watch("/a")));
    let positions = [("/b", 1), ("/a", 2), ("/b", 3), ("/a", 4), ("/b", 5)].map(|(path, index)| {
        let _ = publish(&hub, path, index);
        watch.position().unwrap().get()
    });
    assert_eq!(positions, [1, 2, 3, 3, 3]);
    hub.close();
    assert_eq!(watch.position(), None);
}

proptest! {
    /// A subscriber that reads the position and then drains the channel has received all matching changes up
    /// to that position. Stepping over indexes with `pass_to` never causes a resync.
    #[test]
    fn no_change_before_the_position_is_missing(
        slots in 1_usize..4,
        steps in proptest::collection::vec(0_u8..5, 0..60),
    ) {
        let hub = hub(100);
        let watch = begin(&hub, capacity(slots, watch("/a")));
        let mut slow = hub.lagging_watchers().unwrap();
        let mut last = 0;
        let mut published = Vec::new();
        let mut received = Vec::new();
        for step in steps {
            match step {
                0 | 1 => {
                    last += 1;
                    let _ = publish(&hub, if step == 0 { "/a" } else { "/b" }, last);
                    if step == 0 {
                        published.push(last);
                    }
                }
                2 => {
                    last += 1_000;
                    hub.pass_to(Index::new(last));
                }
                3 => _ = slow.serve_all(&hub, &|_| panic!("the history contains all changes")),
                _ => {
                    let position = watch.position().unwrap().get();
                    received.extend(queued(&watch));
                    let due: Vec<u64> = published.iter().copied().filter(|&index| index <= position).collect();
                    prop_assert_eq!(&received, &due);
                    prop_assert_eq!(position == last, hub.stats().lagging == 0);
                }
            }
        }
    }
}
