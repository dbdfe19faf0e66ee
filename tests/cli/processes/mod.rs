//! Clusters of `spinney serve` processes, with clients on all members, SIGKILL and broken
//! connections.

mod cluster;
mod counters;
mod deploys;
mod enabling_v3;
mod encryption;
mod exports;
mod health;
mod initial_members;
mod joining;
mod journal;
mod leadership;
mod linearizability;
mod load;
#[cfg(all(target_os = "linux", feature = "connect"))]
mod mirrors;
mod moving;
mod old_disks;
mod operations;
#[cfg(target_os = "linux")]
mod programs;
mod proxy;
mod recovery;
mod refusals;
mod registers;
mod rejected_connections;
mod removal;
mod roles;
mod rolling;
mod runbooks;
mod secrets;
mod snapshots;
mod starting;
mod statistics;
mod storm;
mod tasks;
mod upgrades;
mod voters;
mod watchers;

use crate::support::launcher::Launch as _;
use crate::support::run::Run as _;
use crate::support::wait_until;
use cluster::{Cluster, json, spinney, url};

#[test]
#[ignore = "long"]
fn a_minority_rejects_writes_and_reports_it() {
    let mut cluster = Cluster::of_three(&[]);
    assert!(cluster.set(0, "/a", "1"));
    let survivor = (cluster.leader(&[0]) + 1) % 3;
    let others: Vec<_> = (0..3).filter(|&member| member != survivor).collect();
    wait_until("the remaining member has the key", || cluster.value(survivor, "/a").is_some());
    others.iter().for_each(|&member| cluster.kill(member));

    let check_timeout = |method, target, form| {
        let response = cluster.request(survivor, method, target, form).unwrap();
        assert_eq!(response.head.status, 500, "{}", response.text());
        assert_eq!(json(&response)["errorCode"], 300, "{}", response.text());
    };
    std::thread::scope(|scope| {
        scope.spawn(|| check_timeout("PUT", "/v2/keys/a", Some("value=2")));
        check_timeout("GET", "/v2/keys/a?quorum=true", None);
    });
    assert_eq!(cluster.value(survivor, "/a").as_deref(), Some("1"), "plain reads work");
    let health = cluster.request(survivor, "GET", "/health", None).unwrap();
    let reason = json(&health)["reason"].as_str().unwrap().to_owned();
    assert_eq!((health.head.status, &json(&health)["health"]), (503, &"false".into()));
    assert!(reason.contains("leader"), "{reason}");
    let leader = cluster.request(survivor, "GET", "/v2/members/leader", None).unwrap();
    assert_eq!((leader.head.status, leader.text().as_str()), (503, r#"{"message":"During election"}"#));
    let endpoint = url(cluster.members[survivor].clients);
    let output = spinney().args(["--endpoints", &endpoint, "cluster-health"]).run();
    assert_eq!(output.status.code(), Some(5));
    assert!(String::from_utf8_lossy(&output.stdout).ends_with("cluster is unavailable\n"));

    cluster.start(others[0], "new");
    wait_until("two of three take writes", || cluster.set(survivor, "/a", "3"));
    assert_eq!(cluster.value(others[0], "/a?quorum=true").as_deref(), Some("3"));
}

#[test]
fn members_without_the_secret_are_rejected() {
    let directory = crate::support::directory();
    let secret = |name: &str, text: &str| {
        let path = directory.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let (right, wrong) =
        (secret("right", "a secret of many words\n"), secret("wrong", "another one of many words"));
    let cluster = Cluster::of_three(&["--peer-secret-file", &right]);
    assert!(cluster.set(1, "/a", "1"));

    let refused = |words: &[&str]| {
        let mut command = spinney();
        command.args(["serve", "--name", "n4", "--listen-client-urls", "http://127.0.0.1:0", "--data-dir"]);
        let output = command.arg(directory.path().join("n4")).args(words).run();
        assert_eq!(output.status.code(), Some(1));
        String::from_utf8(output.stderr).unwrap()
    };
    let existing = ["--initial-cluster-state", "existing", "--initial-cluster", &cluster.initial_cluster()];
    let own = ["--listen-peer-urls", "127.0.0.1:0"];
    let said = refused(&[&existing[..], &own, &["--peer-secret-file", &wrong]].concat());
    assert!(said.contains("no member of the cluster has accepted this one"), "{said}");
    let said = refused(&[&existing[..], &own].concat());
    assert!(said.contains("no member of the cluster has accepted this one"), "{said}");
    let said = refused(&["--listen-peer-urls", "0.0.0.0:0", "--initial-advertise-peer-urls", "127.0.0.1:1"]);
    assert!(said.contains("--allow-insecure-peers"), "{said}");
    for allowing in [&["--allow-insecure-peers"][..], &["--peer-secret-file", &right]] {
        let (own, mut command) = (crate::support::directory(), spinney());
        command.args(["serve", "--name", "n4", "--listen-client-urls", "http://127.0.0.1:0", "--data-dir"]);
        command.arg(own.path()).args(["--listen-peer-urls", "0.0.0.0:0"]);
        command.args(["--initial-advertise-peer-urls", "127.0.0.1:1"]).args(allowing);
        command.launch_with_log().log_until("serves clients on");
    }
    let short = secret("short", "short");
    let said = refused(&[&own[..], &["--peer-secret-file", &short]].concat());
    assert!(said.contains("has 5 bytes, but needs at least 16"), "{said}");
    assert_eq!(cluster.listed(0).len(), 3);
}
