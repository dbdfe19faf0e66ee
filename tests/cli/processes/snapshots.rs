//! Backups of a running cluster, and new clusters from a backup.

use std::fs;
use std::path::Path;

use super::cluster::{Cluster, json, outcome, spinney, url};
use crate::support::run::Run as _;
use crate::support::{directory, wait_until};

/// Runs a command that must succeed, and returns its stdout.
fn good(words: &[&str]) -> String {
    let output = spinney().args(words).run();
    assert!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
#[ignore = "long"]
fn a_new_cluster_starts_from_a_snapshot_of_the_old_one() {
    let scratch = directory();
    let file = scratch.path().join("a.snap");
    let file = file.to_str().unwrap();
    let mut cluster = Cluster::of_three(&[]);
    assert!(cluster.set(1, "/app/port", "8080") && cluster.set(2, "/app/_hidden", "h"));
    good(&["--endpoints", &url(cluster.members[2].clients), "snapshot", "save", file]);
    (0..3).for_each(|member| cluster.kill(member));
    let lost = |cluster: &Cluster, member| fs::remove_dir_all(cluster.data(member)).unwrap();
    (0..3).for_each(|member| lost(&cluster, member));

    let first = cluster.data(0);
    good(&["snapshot", "restore", file, "--data-dir", Path::to_str(&first).unwrap()]);
    // All members keep their flags.
    cluster.start(0, "new");
    wait_until("the first member serves", || cluster.is_healthy(0));
    cluster.start(1, "new");
    assert_eq!(cluster.wait_for_exit(1), Some(1), "it would form an empty cluster with the third member");
    assert!(cluster.said(1).contains("with --initial-cluster-state existing"), "{}", cluster.said(1));
    lost(&cluster, 1);
    cluster.start(1, "existing");
    cluster.start(2, "existing");
    cluster.wait_until_healthy();
    for member in 0..3 {
        cluster.wait_until_no_problems(member);
        assert_eq!(cluster.value(member, "/app/port?quorum=true").as_deref(), Some("8080"));
        assert_eq!(cluster.value(member, "/app/_hidden").as_deref(), Some("h"));
        assert_eq!(cluster.listed(member).len(), 3);
    }
    let written = cluster.request(2, "PUT", "/v2/keys/new", Some("value=1")).unwrap();
    assert!(json(&written)["node"]["createdIndex"].as_u64().unwrap() > 1_000_000_000);
    // The cluster works without the restored member.
    cluster.kill(0);
    wait_until("two of three take writes", || cluster.set(1, "/app/port", "9090"));
}

#[test]
#[ignore = "long"]
fn the_directory_of_a_stopped_member_can_be_copied() {
    let mut cluster = Cluster::of_three(&[]);
    assert!(cluster.set(0, "/app/port", "8080"));
    wait_until("all have it", || (0..3).all(|member| cluster.value(member, "/app/port").is_some()));
    let scratch = directory();
    let run = |words: &[&str]| outcome(spinney().args(words));
    for member in 0..3 {
        let (data, copy) = (cluster.data(member), scratch.path().join(member.to_string()));
        let (data, copy) = (data.to_str().unwrap(), copy.to_str().unwrap());
        let words = ["backup", "--data-dir", data, "--backup-dir", copy];
        let (code, _, err) = run(&words);
        assert!(code == Some(1) && err.contains("use `spinney snapshot save` for a running server"), "{err}");
        cluster.stop(member);
        let says = format!("the data is that of n{}, one of 3 members, up to index ", member + 1);
        let (code, _, err) = run(&words);
        assert!(code == Some(0) && err.starts_with(&says) && err.contains(": 1 key; "), "{err}");
        let (code, out, err) = run(&["export", "--data-dir", data, "/app"]);
        assert_eq!((code, out.as_str()), (Some(0), "{\n  \"port\": \"8080\"\n}\n"));
        assert!(err.starts_with(&says), "{err}");
        let (code, out, err) = run(&["export", "--data-dir", copy, "/app"]);
        assert_eq!((code, out.as_str(), err.as_str()), (Some(0), "{\n  \"port\": \"8080\"\n}\n", ""));
    }
}

#[test]
#[ignore = "long"]
fn a_member_without_a_quorum_sends_a_stale_backup_on_request() {
    let mut cluster = Cluster::of_three(&[]);
    assert!(cluster.set(0, "/app/port", "8080"));
    cluster.kill(1);
    cluster.kill(2);

    let scratch = directory();
    let file = scratch.path().join("a.snap");
    let save = ["--endpoints", &url(cluster.members[0].clients), "snapshot", "save", file.to_str().unwrap()];
    let (code, _, err) = outcome(spinney().args(["--timeout", "60s"]).args(save));
    assert!(code == Some(4) && err.contains("add --stale") && !file.exists(), "{err}");

    good(&[&save[..], &["--stale"]].concat());
    let saved = spinney::Store::read_backup(fs::File::open(&file).unwrap()).unwrap();
    assert_eq!(saved.get("/app/port").unwrap().text(), Some("8080"));
}
