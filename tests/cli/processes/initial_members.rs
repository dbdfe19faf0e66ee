//! Initial members with an empty directory: new ones, late ones, and those that have lost their disk.

use std::fs;

use super::cluster::Cluster;
use crate::support::wait_until;

#[test]
#[ignore = "long"]
fn a_late_initial_member_waits_for_all_others() {
    let mut cluster = Cluster::prepared(3, &[]);
    cluster.start(0, "new");
    cluster.start(1, "new");
    wait_until("two of three begin", || cluster.set(0, "/a", "1"));
    cluster.kill(0);
    // n2 cannot know which entries n1 and n3 may have committed.
    cluster.start(2, "new");
    let waits = "waiting for n1 to confirm that this member has lost no data";
    wait_until("n3 logs that it waits", || cluster.said(2).contains(waits));
    assert!(!cluster.set(1, "/b", "1"), "{}", cluster.said(2));
    // A restart does not change that.
    cluster.kill(2);
    cluster.start(2, "new");
    wait_until("n3 logs it again", || cluster.said(2).matches(waits).count() == 2);

    cluster.start(0, "new");
    cluster.wait_until_no_problems(2);
    let over = "a majority of the members has answered";
    wait_until("n3 logs the end of the wait", || cluster.said(2).contains(over));
    assert_eq!(cluster.value(2, "/a?quorum=true").as_deref(), Some("1"));
    // n3 now has a vote.
    cluster.kill(0);
    wait_until("n2 and n3 are enough", || cluster.set(2, "/a", "2"));
}

#[test]
#[ignore = "long"]
fn initial_members_wait_for_one_that_does_not_respond() {
    let mut cluster = Cluster::prepared(3, &[]);
    cluster.start(2, "new");
    let waits = "waiting for n1 and n2 to confirm";
    wait_until("n3 waits", || cluster.said(2).contains(waits));
    cluster.signal(2, "STOP");
    cluster.start(0, "new");
    cluster.start(1, "new");
    let waits = "waiting for n3 to confirm";
    wait_until("n1 and n2 are a majority, and wait", || (0..2).all(|n| cluster.said(n).contains(waits)));
    assert!(!cluster.set(0, "/a", "1"), "n3 may have had more: {}", cluster.said(0));
    cluster.signal(2, "CONT");
    wait_until("all begin", || cluster.set(0, "/a", "1"));
    cluster.wait_until_no_problems(2);
}

#[test]
#[ignore = "long"]
fn the_advice_for_a_new_cluster_whose_third_member_never_starts_works() {
    let mut cluster = Cluster::prepared(3, &[]);
    cluster.start(0, "auto");
    cluster.start(1, "auto");
    let advice = "only if this cluster never had data, a majority can form it: \
                  start them with --initial-cluster-state new";
    wait_until("both give the advice", || (0..2).all(|n| cluster.said(n).contains(advice)));

    cluster.kill(0);
    cluster.kill(1);
    cluster.start(0, "new");
    cluster.start(1, "new");
    wait_until("two of three begin", || cluster.set(0, "/a", "1"));
}

#[test]
#[ignore = "long"]
fn a_waiting_initial_member_can_join_only_with_an_empty_directory() {
    let mut cluster = Cluster::prepared(3, &[]);
    cluster.start(0, "new");
    cluster.start(1, "new");
    wait_until("two of three begin", || cluster.set(0, "/a", "1"));
    cluster.kill(0);
    cluster.start(2, "new");
    wait_until("n3 has created its directory", || cluster.said(2).contains("waiting for n1 to confirm"));
    cluster.kill(2);
    cluster.start(0, "new");
    cluster.wait_until_healthy();
    cluster.start(2, "existing");
    assert_eq!(cluster.wait_for_exit(2), Some(1));
    let said = cluster.said(2);
    assert!(said.contains("empty the directory to join as a new member"), "{said}");
    fs::remove_dir_all(cluster.data(2)).unwrap();
    cluster.start(2, "existing");
    cluster.wait_until_no_problems(2);
    assert_eq!(cluster.value(2, "/a?quorum=true").as_deref(), Some("1"));
}

#[test]
#[ignore = "long"]
fn a_single_initial_member_that_lost_its_disk_forms_no_other_cluster() {
    let mut cluster = Cluster::prepared(1, &[]);
    cluster.start(0, "new");
    cluster.wait_until_healthy();
    cluster.new_member();
    cluster.start(1, "existing");
    cluster.wait_until_no_problems(1);
    assert!(cluster.set(0, "/a", "1"));
    wait_until("the other one has it", || cluster.value(1, "/a").is_some());
    cluster.kill(0);
    fs::remove_dir_all(cluster.data(0)).unwrap();
    // Restart with the flags of the first start.
    let other = cluster.members.pop().unwrap();
    cluster.start(0, "new");
    cluster.members.push(other);
    wait_until("the refusal", || cluster.said(0).contains("the cluster already exists"));

    // The other member has no quorum alone.
    assert!(!cluster.set(1, "/a", "2"));
    assert_eq!(cluster.value(1, "/a").as_deref(), Some("1"));
}
