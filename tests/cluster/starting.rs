//! Data of a member right after it was opened: all that its cluster had committed by then.

use std::time::Duration;

use spinney::{Builder, Store};

use crate::start_cluster;
use crate::support::addresses::free_addresses;
use crate::support::{directory, now, wait_until, with_quick_sizes};

/// Options of a member that listens on any free port.
fn listening(directory: &tempfile::TempDir, name: &str) -> Builder {
    with_quick_sizes(Store::builder()).dir(directory.path()).member(name).listen("127.0.0.1:0")
}

#[test]
fn without_a_quorum_a_member_opens_after_a_timeout_and_reports_that_its_data_may_be_stale() {
    const TIMEOUT: Duration = Duration::from_millis(700);
    let cluster = start_cluster(3, |builder| builder.request_timeout(TIMEOUT));
    wait_until("a write within the short timeout", || cluster.store(0).set("/a", "old").is_ok());
    wait_until("all members have the key", || (0..3).all(|n| cluster.store(n).get("/a").is_ok()));
    (0..3).for_each(|n| cluster.stop(n));

    let started = now();
    let opened = cluster.restart(0, false).unwrap();
    assert!(started.elapsed() >= TIMEOUT, "it must wait for the other members");
    let reports_old_data =
        || opened.status().problems.iter().any(|one| one.starts_with("the data may be old"));
    assert_eq!(opened.get("/a").unwrap().text(), Some("old"));
    assert!(reports_old_data(), "{:?}", opened.status().problems);
    cluster.restart(1, false).unwrap();
    wait_until("the member has caught up", || !reports_old_data());
}

#[test]
fn a_single_member_opens_without_an_election_timeout() {
    let directory = directory();
    let long = Duration::from_secs(40);
    for round in 0..2 {
        let store = listening(&directory, "a").election_timeout(long, 2 * long).open().unwrap();
        assert_eq!(store.get("/a").ok().and_then(|node| node.parse()), (round > 0).then_some(round - 1));
        store.set("/a", round).unwrap();
    }
}

#[test]
fn a_member_is_reached_at_each_address_where_it_listens() {
    let (directories, places) = ([directory(), directory(), directory()], free_addresses(2));
    let first =
        listening(&directories[0], "a").listen(places[0].to_string()).also_listen(places[1].to_string());
    let first = first.open().unwrap();
    first.set("/a", "1").unwrap();
    let mut others = Vec::new();
    for (directory, (name, place)) in directories[1..].iter().zip([("b", places[0]), ("c", places[1])]) {
        others.push(listening(directory, name).join(place.to_string()).open().unwrap());
    }
    assert_eq!(first.cluster().unwrap().members().len(), 3);
}

#[test]
fn a_member_cannot_both_create_a_cluster_and_join_one() {
    let scratch = directory();
    let addresses: Vec<String> = free_addresses(2).iter().map(ToString::to_string).collect();
    let builder =
        listening(&scratch, "n1").peers([("n1", addresses[0].as_str())]).join(addresses[1].as_str());
    let error = builder.open().unwrap_err();
    assert!(error.to_string().contains("option `join` cannot be combined with option `peers`"), "{error}");
}
