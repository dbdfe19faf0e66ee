//! Members that are opened with a copy of their directory.

use std::time::Duration;

use spinney::cluster::StopKind;
use spinney::{Error, Store};

use crate::support::directories::replace_by_copy;
use crate::support::members::Members;
use crate::support::{directory, retry_while_locked, wait_until, with_small_sizes};

fn write(store: &Store, key: &str) {
    wait_until(key, || store.set(key, 1).is_ok());
}

/// Returns three members that have run, and are closed. Without a majority, they open after a short wait.
fn closed_cluster() -> Members {
    let mut members =
        Members::prepare(3, |builder| with_small_sizes(builder).request_timeout(Duration::from_secs(1)));
    members.start_all();
    members.running().for_each(|store| write(store, "/first"));
    members.stores.fill(None);
    members
}

fn why_refused(opened: Result<Store, Error>) -> String {
    match opened {
        Err(Error::Stopped { why }) => why,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_recovered_copy_with_other_addresses_does_not_stop_the_original() {
    let members = closed_cluster();
    let copy = directory();
    replace_by_copy(copy.path(), members.path(0));
    Store::recover_cluster(copy.path()).unwrap().recover().unwrap();
    let original = members.open(0);

    let for_a_test = retry_while_locked(|| {
        crate::support::small_builder().dir(copy.path()).member("n1").listen("127.0.0.1:0").open()
    });
    write(&for_a_test.unwrap(), "/test");
    assert_eq!(original.cluster().unwrap().stop_reason(), None);
}

#[test]
#[ignore = "long"]
fn a_waiting_member_stops_when_an_old_copy_wins_a_majority_without_its_writes() {
    let members = closed_cluster();
    let copy = directory();
    replace_by_copy(copy.path(), members.path(1));
    let pair = [0, 1].map(|n| members.open(n));
    write(&pair[0], "/lost");
    drop(pair);
    replace_by_copy(members.path(1), copy.path());
    let pair = [1, 2].map(|n| members.open(n));
    pair.iter().for_each(|store| write(store, "/after"));
    drop(pair);

    // While neither side has a majority, both wait and say why.
    let [first, third] = [0, 2].map(|n| members.open(n));
    wait_until("both report the conflict", || {
        [&first, &third]
            .iter()
            .all(|store| store.status().problems.iter().any(|it| it.contains("has different data")))
    });
    let cluster = first.cluster().unwrap();
    assert_eq!(cluster.stop_reason(), None);

    let _second = members.open(1);
    wait_until("the first member stops", || cluster.stop_reason().is_some());
    let reason = cluster.stop_reason().unwrap();
    assert_eq!(reason.kind(), StopKind::Forked);
    assert!(
        cluster.has_found_other_cluster() && !cluster.has_lost_data(),
        "programs must not empty this directory"
    );
    assert!(first.status().problems.contains(&reason.to_string()));
    assert!(first.get("/lost").is_ok() && first.get("/after").is_err() && first.get_latest("/lost").is_err());
    write(&third, "/later");

    drop((first, cluster));
    assert_eq!(why_refused(retry_while_locked(|| members.builder(0).open())), reason.to_string());
    assert_eq!(why_refused(retry_while_locked(|| Store::open(members.path(0)))), reason.to_string());
}
