//! A member with the directory of a cluster that others have replaced.

use std::time::Duration;

use crate::support::member_builders::MemberBuilders;
use crate::support::{wait_until, with_small_sizes};

#[test]
fn a_member_of_a_replaced_cluster_says_how_to_join_the_new_one() {
    let members = MemberBuilders::new(3, |builder| {
        with_small_sizes(builder).request_timeout(Duration::from_millis(500))
    });
    let stores = members.open_all();
    wait_until("a leader", || stores[0].set("/a", "1").is_ok());
    wait_until("all members have the key", || stores.iter().all(|store| store.get("/a").is_ok()));
    drop(stores);
    members.lose_disk(0);
    let name = members.peers[0].0.clone();
    let replaced = with_small_sizes(spinney::Store::builder()).dir(members.path(0)).member(name);
    let replaced = replaced.listen(members.listening[0].to_string()).open().unwrap();
    let old = members.open(1);
    wait_until("the old member says what to do", || {
        let way_out = "away (it may hold the only copy of some writes) and let it join as a new member";
        old.status().problems.iter().any(|it| it.contains("different clusters; ") && it.ends_with(way_out))
    });
    assert!(replaced.set("/b", "1").is_ok());
}
