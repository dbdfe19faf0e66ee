//! `serve --enable-v3`: which stores and clusters get the v3 API.

use super::cluster::{Cluster, call, json};
use crate::support::wait_until;

/// Whether a member serves a call of the v3 API. Otherwise it has to name the flag.
fn has_v3(cluster: &Cluster, member: usize) -> bool {
    let mut served = None;
    wait_until("an answer", || {
        let response = call(cluster.addresses()[member], "POST", "/v3/lease/leases", Some("{}"));
        served = response.ok().filter(|response| response.head.status != 503);
        served.is_some()
    });
    let response = served.unwrap();
    assert!(response.head.status == 200 || response.text().contains("--enable-v3"), "{}", response.text());
    json(&response)["header"].is_object()
}

#[test]
fn an_existing_store_gets_v3_only_by_the_flag_and_keeps_it() {
    let mut cluster = Cluster::prepared(1, &[]);
    for (flags, expected) in [
        (&["--enable-v3=false"][..], false),
        (&[], false),
        (&["--enable-v3"], true),
        (&["--enable-v3=false"], true),
    ] {
        cluster.start_with(0, "new", flags);
        cluster.wait_until_healthy();
        wait_until(format!("v3 is {expected} with {flags:?}"), || has_v3(&cluster, 0) == expected);
        wait_until("a write", || cluster.set(0, "/a", "1"));
        cluster.stop(0);
    }
    for state in ["is off;", "is on\n", "is on despite --enable-v3=false"] {
        assert!(cluster.said(0).contains(&format!("the v3 API {state}")), "{}", cluster.said(0));
    }
}

/// A cluster that this version creates refuses earlier ones, so it need not ask an absent member for its version.
#[test]
#[ignore = "long"]
fn a_new_cluster_gets_v3_before_its_last_member_starts() {
    let mut cluster = Cluster::prepared(3, &[]);
    (0..2).for_each(|member| cluster.start(member, "new"));
    cluster.wait_until_healthy();
    wait_until("v3 with two members", || has_v3(&cluster, 0));

    cluster.start(2, "new");
    (0..3).for_each(|member| wait_until("v3", || has_v3(&cluster, member)));
}
