//! Recovery after two of three members are lost for good.

use super::cluster::{Cluster, outcome, spinney};
use crate::servers::patient_client;
use crate::support::run::Run as _;
use crate::support::{is_long_run, wait_until};

/// Runs `spinney recover …` on the directory of a member. Returns exit code, stdout and stderr.
fn recover(cluster: &Cluster, member: usize, flags: &[&str]) -> (Option<i32>, String, String) {
    outcome(spinney().arg("recover").args(flags).arg(cluster.data(member)))
}

/// Starts three members, writes a key and kills two of them.
fn without_quorum() -> Cluster {
    let mut cluster = Cluster::of_three(&[]);
    assert!(cluster.set(0, "/a", "1"));
    wait_until("the remaining member has the key", || cluster.value(2, "/a").is_some());
    cluster.kill(0);
    cluster.kill(1);
    // The write waits for its timeout.
    if is_long_run() {
        assert!(!cluster.set(2, "/a", "2"));
    }
    cluster
}

#[test]
fn recover_lists_the_losses_and_the_member_works_again() {
    let mut cluster = without_quorum();
    let (code, _, err) = recover(&cluster, 2, &["--yes"]);
    assert!(code == Some(1) && err.contains("is in use by another process"), "{err}");
    cluster.kill(2);

    let (code, out, err) = recover(&cluster, 2, &["--dry-run"]);
    assert_eq!((code, err.as_str()), (Some(1), ""));
    for says in
        ["kept: n3 (member 3 of cluster ", ", term ", "lost: n1 (member 1, 127.", "lost: n2 (member 2, 127."]
    {
        assert!(out.contains(says), "{out}");
    }
    let (code, _, err) = recover(&cluster, 2, &[]);
    assert!(code == Some(1) && err.contains("use --yes to go ahead"), "there is no terminal: {err}");

    let (code, recovered, err) = recover(&cluster, 2, &["--yes"]);
    assert_eq!((code, err.as_str()), (Some(0), ""), "{recovered}");
    assert!(recovered.starts_with(&out) && recovered.contains("the next index is "), "{recovered}");
    let (code, _, err) = recover(&cluster, 2, &["--yes"]);
    assert!(code == Some(1) && err.contains("is a cluster of one already"), "{err}");

    // Restart with the same flags as before.
    cluster.start(2, "new");
    cluster.wait_until_healthy();
    assert!(cluster.set(2, "/b", "2") && cluster.value(2, "/a?quorum=true").is_some());
    assert_eq!(cluster.listed(2).into_iter().map(|(name, _)| name).collect::<Vec<_>>(), ["n3"]);
}

#[test]
#[ignore = "long"]
fn force_new_cluster_is_refused_for_good_if_other_members_respond() {
    let scratch = crate::support::directory();
    let secret = scratch.path().join("secret");
    std::fs::write(&secret, "a secret of many words").unwrap();
    let mut cluster = Cluster::of_three(&["--peer-secret-file", secret.to_str().unwrap(), "--peer-auto-tls"]);
    (0..3).for_each(|member| cluster.wait_until_no_problems(member));
    cluster.stop(2);
    cluster.start_with(2, "new", &["--force-new-cluster"]);
    assert_eq!(cluster.wait_for_exit(2), Some(1), "{}", cluster.said(2));
    assert!(cluster.said(2).contains("which still runs on n1, n2; remove the flag"), "{}", cluster.said(2));

    // A supervisor tries again while the others are down.
    (0..2).for_each(|member| cluster.stop(member));
    cluster.start_with(2, "new", &["--force-new-cluster"]);
    wait_until("the flag is ignored", || cluster.said(2).contains("--force-new-cluster is ignored"));
    cluster.start(1, "new");
    cluster.wait_until_healthy();
    assert_eq!(cluster.listed(2).len(), 3, "the directory is unchanged");
}

#[test]
fn a_restore_after_a_recovery_has_new_indexes() {
    let mut cluster = Cluster::of_three(&[]);
    let backup = cluster.data(0).with_extension("snap");
    let endpoint = super::cluster::url(cluster.members[0].clients);
    let saved = patient_client().args(["--endpoints", &endpoint, "snapshot", "save"]).arg(&backup).run();
    assert!(saved.status.success(), "{saved:?}");
    (0..3).for_each(|member| cluster.kill(member));
    let next_index = |said: &str| said.trim_end().rsplit(' ').next().unwrap().parse::<u64>().unwrap();
    let mut before = next_index(&recover(&cluster, 0, &["--yes"]).1);
    for name in ["first", "second"] {
        let directory = backup.with_file_name(name);
        let restored =
            spinney().args(["snapshot", "restore"]).arg(&backup).arg("--data-dir").arg(directory).run();
        let next = next_index(&String::from_utf8(restored.stdout).unwrap());
        assert!(next >= before + 1_000, "{next} after {before}");
        before = next;
    }
}

#[test]
#[ignore = "long"]
fn force_new_cluster_is_refused_beside_a_member_that_was_recovered() {
    let mut cluster = Cluster::of_three(&[]);
    (0..3).for_each(|member| cluster.wait_until_no_problems(member));
    (0..3).for_each(|member| cluster.kill(member));
    cluster.start_with(0, "new", &["--force-new-cluster"]);
    cluster.wait_until_healthy();
    cluster.start_with(1, "new", &["--force-new-cluster"]);
    assert_eq!(cluster.wait_for_exit(1), Some(1), "{}", cluster.said(1));
    assert!(cluster.said(1).contains("would make a second cluster: n1 was recovered"), "{}", cluster.said(1));
}
