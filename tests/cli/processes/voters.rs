//! `--voters` and `--leave-on-stop`, and the warning of `cluster-health` about absent voters.

use super::cluster::Cluster;
use super::health::cluster_health;
use crate::support::wait_until;

fn names(cluster: &Cluster, at: usize) -> Vec<String> {
    cluster.listed(at).into_iter().map(|(name, _)| name).collect()
}

#[test]
fn cluster_health_names_the_command_that_removes_an_absent_voter() {
    let mut cluster = Cluster::of_three(&[]);
    cluster.kill(2);
    wait_until("the warning", || {
        let (code, out) = cluster_health(&cluster, &[0, 1]);
        let way_out = "after `spinney member remove 3`; if members come and go, use --voters\n";
        code == Some(5) && out.contains("only 2 of 3 voters are reachable") && out.contains(way_out)
    });
}

#[test]
#[ignore = "long"]
fn servers_replace_each_other_and_the_cluster_stays_healthy() {
    let mut cluster = Cluster::of_three(&["--voters", "3", "--leave-on-stop"]);
    assert!(cluster.set(0, "/a", "1"));
    let start_new = |cluster: &mut Cluster| {
        let new = cluster.new_member();
        cluster.start(new, "existing");
        wait_until("the new member serves", || cluster.said(new).contains("serves clients on"));
    };
    cluster.kill(0);
    start_new(&mut cluster);
    // The new member has its vote already, so the next may fail.
    cluster.kill(1);
    start_new(&mut cluster);
    start_new(&mut cluster);
    cluster.stop(2);
    assert!(cluster.said(2).contains("member n3 has left the cluster"), "{}", cluster.said(2));
    wait_until("clients see the live members", || names(&cluster, 3) == ["n4", "n5", "n6"]);
    wait_until("health", || cluster_health(&cluster, &[3, 4, 5]).0 == Some(0));
    // With its old directory, the member joins again.
    cluster.start(2, "existing");
    wait_until("it stands by", || names(&cluster, 3) == ["n4", "n5", "n6", "n3"]);
    wait_until("its log", || {
        let said = cluster.said(2);
        said.contains("has joined anew with id ")
            && said.contains("the voters are n4, n5, n6; this member stands by")
    });
    wait_until("it has the data", || cluster.value(2, "/a").as_deref() == Some("1"));
    wait_until("health", || cluster_health(&cluster, &[2, 3]).0 == Some(0));
    [2, 3, 4, 5].into_iter().for_each(|member| cluster.stop(member));
    assert!(cluster.said(5).contains("warning: member n6 stays in the cluster"), "{}", cluster.said(5));
}

#[test]
fn an_even_number_of_voters_is_refused() {
    let mut cluster = Cluster::prepared(3, &["--voters", "4"]);
    cluster.start(0, "new");
    assert_eq!(cluster.wait_for_exit(0), Some(1));
    assert!(cluster.said(0).contains("--voters is 4, but must be an odd number"), "{}", cluster.said(0));
}

/// Needs `SPINNEY_OLD_PROGRAM`, as the tests of rolling upgrades do.
#[test]
#[ignore = "long"]
fn members_get_the_setting_during_an_upgrade() {
    let Some(old) = std::env::var_os("SPINNEY_OLD_PROGRAM") else {
        eprintln!("skipped: SPINNEY_OLD_PROGRAM names no earlier version");
        return;
    };
    let mut cluster = Cluster::of_version(old.as_ref());
    for member in 0..3 {
        cluster.stop(member);
        cluster.members[member].program = None;
        cluster.start_with(member, "new", &["--voters", "3"]);
        cluster.wait_until_healthy();
        (0..3).for_each(|at| wait_until("a write", || cluster.set(at, "/a", "1")));
        wait_until("a warning until all have it", || {
            cluster_health(&cluster, &[0]).1.contains("members differ in --voters") == (member < 2)
        });
    }
}
