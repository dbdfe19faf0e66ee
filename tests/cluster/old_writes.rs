//! Writes that failed without a majority. They must not be applied when the majority is back.

use std::time::Duration;

use spinney::Error;

use crate::start_cluster;

/// Time in which a wrong retry would be applied.
const WATCHED: Duration = Duration::from_secs(2);

/// Closes two of three members, while the one that `asked` chooses by the leader gets a write of "old". Returns
/// the value when all members run again.
fn value_after(asked: impl Fn(usize) -> usize, is_overwritten: bool) -> String {
    let trio = start_cluster(3, |builder| builder.request_timeout(Duration::from_secs(2)));
    trio.store(0).set("/x", "first").unwrap();
    let asked = asked(trio.leader().unwrap());
    let others = [(asked + 1) % 3, (asked + 2) % 3];
    others.iter().for_each(|&n| trio.stop(n));
    let failed = trio.store(asked).set("/x", "old");
    assert!(matches!(failed, Err(Error::Unavailable { .. })), "{failed:?}");
    others.iter().for_each(|&n| drop(trio.restart(n, false).unwrap()));
    let (key, value) = if is_overwritten { ("/x", "new") } else { ("/y", "any") };
    trio.store(others[0]).set(key, value).unwrap();
    std::thread::sleep(WATCHED);
    trio.store(asked).get_latest("/x").unwrap().text().unwrap().to_owned()
}

#[test]
#[ignore = "long"]
fn a_failed_write_at_a_follower_is_not_applied_later() {
    assert_eq!(value_after(|leader| (leader + 1) % 3, true), "new");
}

#[test]
#[ignore = "long"]
fn a_failed_write_at_a_leader_is_not_applied_later() {
    assert_eq!(value_after(|leader| leader, false), "first");
}
