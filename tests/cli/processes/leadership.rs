//! `spinney member transfer`, the log of an election, and what a server without a cluster says to changes of its members.

use super::cluster::{Cluster, STEADY_LEADER, json, outcome, url};
use crate::servers::{Server, patient_client};
use crate::support::wait_until;

/// Runs `spinney` with these words at one server. Returns exit code, stdout and stderr.
fn run(endpoint: &str, words: &[&str]) -> (Option<i32>, String, String) {
    outcome(patient_client().args(["--endpoints", endpoint, "--no-sync"]).args(words))
}

#[test]
fn leadership_moves_to_the_member_that_is_named() {
    let cluster = Cluster::of_three(STEADY_LEADER);
    let all = [0, 1, 2];
    let endpoint = |member: usize| url(cluster.members[member].clients);
    let leader = cluster.leader(&all);
    let (next, last) = ((leader + 1) % 3, (leader + 2) % 3);
    let id = |member: usize| cluster.id(0, member);

    // By name, through a member that takes no part in the transfer.
    let name = cluster.members[next].name.as_str();
    let leads = |member: usize| {
        format!("Member {} ({}) leads the cluster\n", id(member), cluster.members[member].name)
    };
    for words in [["member", "transfer", name], ["member", "transfer", name]] {
        assert_eq!(run(&endpoint(last), &words), (Some(0), leads(next), String::new()));
    }
    assert_eq!(cluster.leader(&[last]), next);
    // By id, and by etcd's name for it.
    let id_of_last = id(last);
    wait_until("the leader is known there", || cluster.leader(&[leader]) == next);
    assert_eq!(run(&endpoint(leader), &["move-leader", &id_of_last]), (Some(0), leads(last), String::new()));
    // To any other member.
    let (code, out, err) = run(&endpoint(last), &["member", "move-leader"]);
    assert!(code == Some(0) && !out.contains(&id_of_last), "{out}{err}");

    let (code, _, err) = run(&endpoint(0), &["member", "transfer", "n9"]);
    assert_eq!((code, err.as_str()), (Some(1), "No such member: n9\n"));
}

#[test]
fn only_the_debug_level_logs_elections() {
    let mut cluster = Cluster::prepared(3, &[]);
    for (member, level) in ["debug", "info", "warn"].into_iter().enumerate() {
        cluster.start_with(member, "new", &["--log-level", level]);
    }
    cluster.wait_until_healthy();
    wait_until("the first member leads", || {
        run(&url(cluster.members[0].clients), &["member", "transfer", "n1"]).0 == Some(0)
    });

    let is_victory = |line: &str| line.contains("Z debug: term ") && line.ends_with(": became the leader");
    wait_until("the election is logged", || cluster.said(0).lines().any(is_victory));
    assert!(!cluster.said(1).contains("debug"));
    assert!(!cluster.said(2).contains("debug:") && cluster.said(2).contains("--log-level is ignored"));
}

#[test]
#[ignore = "long"]
fn with_authentication_only_root_transfers_leadership() {
    let cluster = Cluster::of_three(STEADY_LEADER);
    let endpoint = url(cluster.members[0].clients);
    assert_eq!(run(&endpoint, &["user", "add", "root:secret"]).0, Some(0));
    assert_eq!(run(&endpoint, &["auth", "enable"]).0, Some(0));
    wait_until("authentication is on everywhere", || {
        let status = |member| cluster.request(member, "GET", "/v2/auth/enable", None).unwrap();
        (0..3).all(|member| json(&status(member))["enabled"] == true)
    });
    let (code, _, err) = run(&endpoint, &["member", "transfer"]);
    assert_eq!((code, err.as_str()), (Some(1), "Insufficient credentials\n"));
    assert_eq!(run(&endpoint, &["--username", "root:secret", "member", "transfer"]).0, Some(0));
}

#[test]
fn a_server_without_a_cluster_names_the_flag_that_it_lacks() {
    let server = Server::spinney(&[]);
    for words in [&["member", "add", "n2", "http://127.0.0.1:7"][..], &["member", "transfer"]] {
        let (code, _, err) = run(&server.url, words);
        assert!(code == Some(1) && err.contains("--listen-peer-urls"), "{err}");
    }
}
