//! Changes of members that are rejected, and the messages of the clients.

use std::process::Output;

use super::cluster::{Cluster, STEADY_LEADER, json, spinney, url};
use crate::support::run::Run as _;
use crate::support::wait_until;

/// Runs `spinney member …` with the endpoint `at`. Returns exit code and stderr.
fn refused(cluster: &Cluster, at: usize, words: &[&str]) -> (Option<i32>, String) {
    let endpoint = url(cluster.members[at].clients);
    let Output { status, stdout, stderr } =
        spinney().args(["--endpoints", &endpoint, "--no-sync", "member"]).args(words).run();
    assert!(stdout.is_empty(), "{words:?}: {}", String::from_utf8_lossy(&stdout));
    (status.code(), String::from_utf8(stderr).unwrap())
}

#[test]
#[ignore = "long"]
fn a_change_without_a_reachable_quorum_is_rejected_at_once() {
    let mut cluster = Cluster::of_three(STEADY_LEADER);
    let leader = cluster.leader(&[0, 1, 2]);
    let (lost, other) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.kill(lost);
    wait_until("the leader reports the lost member", || {
        let metrics = cluster.request(leader, "GET", "/metrics", None).unwrap();
        !metrics.text().contains("\nspinney_problems 0\n")
    });
    for at in [leader, other] {
        let alive = cluster.members[at].clients;
        let target = format!("/v2/members/{}", cluster.id(at, other));
        let response = cluster.request(at, "DELETE", &target, None).unwrap();
        let why = "the leader refuses: too few of the voters would be reachable: first start the unreachable members, or remove them";
        assert_eq!(json(&response)["message"], why);

        // The clients wait for at most two seconds, and have their own message for this status.
        let id = cluster.id(at, other);
        let said = format!(
            "Received an error trying to remove member {id}: client: etcd cluster is unavailable or misconfigured; \
             error #0: client: etcd member {} cannot do it: {why}\n",
            url(alive)
        );
        assert_eq!(refused(&cluster, at, &["remove", &id]), (Some(1), said));
    }
    assert_eq!(cluster.listed(leader).len(), 3);
    assert!(cluster.set(other, "/a", "1"));

    // The lost member can be removed. Then both remaining members are needed for a quorum.
    let id = cluster.id(leader, lost);
    wait_until("the lost member is removed", || {
        cluster
            .request(other, "DELETE", &format!("/v2/members/{id}"), None)
            .is_ok_and(|response| response.head.status == 204)
    });
    wait_until("two are left", || cluster.listed(leader).len() == 2);
    assert!(cluster.set(leader, "/a", "2"));
}

#[test]
#[ignore = "long"]
fn without_a_leader_changes_fail_at_once() {
    let mut cluster = Cluster::of_three(&[]);
    let survivor = 2;
    let id = cluster.id(survivor, 0);
    cluster.kill(0);
    cluster.kill(1);
    wait_until("there is no leader", || {
        cluster
            .request(survivor, "GET", "/v2/members/leader", None)
            .is_ok_and(|response| response.head.status == 503)
    });
    let at = cluster.members[survivor].clients;
    let no_leader = format!(
        "client: etcd cluster is unavailable or misconfigured; error #0: client: etcd member {} cannot do it: the cluster has no leader\n",
        url(at)
    );
    assert_eq!(
        refused(&cluster, survivor, &["add", "n4", "http://127.0.0.1:1"]),
        (Some(1), format!("{no_leader}\n"))
    );
    assert_eq!(
        refused(&cluster, survivor, &["update", &id, "http://127.0.0.1:1"]),
        (Some(1), format!("{no_leader}\n"))
    );
    let removing = format!("Received an error trying to remove member {id}: {no_leader}");
    assert_eq!(refused(&cluster, survivor, &["remove", &id]), (Some(1), removing));
}
