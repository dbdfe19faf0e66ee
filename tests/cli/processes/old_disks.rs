//! One test for each row of the table of disks in docs/operations/recovery.md: what happened, what you see, and what to do.

use std::fs;

use super::cluster::{Cluster, spinney, url};
use crate::support::directories::{files_in, replace_by_copy};
use crate::support::run::Run as _;
use crate::support::wait_until;

/// Starts three members that all have the key `/first`, and have all written to the log.
fn running_cluster() -> Cluster {
    let cluster = Cluster::of_three(&[]);
    for member in 0..3 {
        write(&cluster, member, "/first");
    }
    for member in 0..3 {
        wait_for_key(&cluster, member, "/first");
    }
    cluster
}

fn write(cluster: &Cluster, member: usize, key: &str) {
    wait_until(format!("{key} is written"), || cluster.set(member, key, "1"));
}

fn wait_for_key(cluster: &Cluster, member: usize, key: &str) {
    wait_until(format!("{key} is read"), || cluster.value(member, &format!("{key}?quorum=true")).is_some());
}

fn start(cluster: &mut Cluster, members: &[usize]) {
    members.iter().for_each(|&member| cluster.start(member, "new"));
}

fn stop(cluster: &mut Cluster, members: &[usize]) {
    members.iter().for_each(|&member| cluster.stop(member));
}

fn wipe(cluster: &Cluster, members: &[usize]) {
    members.iter().for_each(|&member| fs::remove_dir_all(cluster.data(member)).unwrap());
}

fn take_copy(cluster: &Cluster, member: usize) {
    replace_by_copy(&cluster.data(member).with_extension("copy"), &cluster.data(member));
}

fn restore_copy(cluster: &Cluster, member: usize) {
    replace_by_copy(&cluster.data(member), &cluster.data(member).with_extension("copy"));
}

fn recover(cluster: &Cluster, member: usize) {
    let output = spinney().args(["recover", "--yes"]).arg(cluster.data(member)).run();
    assert!(output.status.success(), "{output:?}");
}

fn save_backup(cluster: &Cluster) {
    let backup = cluster.data(0).with_extension("snap");
    let endpoint = url(cluster.members[0].clients);
    let output = spinney().args(["--endpoints", &endpoint, "snapshot", "save"]).arg(backup).run();
    assert!(output.status.success(), "{output:?}");
}

fn restore_backup(cluster: &Cluster, member: usize) {
    let backup = cluster.data(0).with_extension("snap");
    let output =
        spinney().args(["snapshot", "restore"]).arg(backup).arg("--data-dir").arg(cluster.data(member)).run();
    assert!(output.status.success(), "{output:?}");
}

/// The remedy for most rows: the member joins with an empty directory.
fn replace(cluster: &mut Cluster, member: usize, expected_key: &str) {
    wipe(cluster, &[member]);
    cluster.start(member, "existing");
    wait_for_key(cluster, member, expected_key);
}

fn assert_in_manual(words: &str) {
    assert!(
        include_str!("../../../docs/operations/recovery.md").contains(words),
        "docs/operations/recovery.md lacks {words:?}"
    );
}

/// Waits until a member exits with a last line that contains `words`, and returns that line.
fn exit_message(cluster: &mut Cluster, member: usize, words: &str) -> String {
    assert_in_manual(words);
    assert_eq!(cluster.wait_for_exit(member), Some(1), "{}", cluster.said(member));
    let log = cluster.said(member);
    let last = log.lines().last().unwrap();
    assert!(last.contains(words), "{log}");
    last.to_owned()
}

/// Starts a member that must refuse, and checks that this leaves its log and its snapshots as they are.
fn refusal(cluster: &mut Cluster, member: usize, words: &str) -> String {
    let before = files_in(&cluster.data(member));
    cluster.start(member, "new");
    let message = exit_message(cluster, member, words);
    let mut after = files_in(&cluster.data(member));
    after.retain(|name, _| name != "stop-reason" || before.contains_key(name));
    assert!(after == before, "the directory was changed");
    message
}

/// Waits until both the log and `/health` of a member contain `words`.
fn assert_waits(cluster: &Cluster, member: usize, words: &str) {
    assert_in_manual(words);
    wait_until(words, || {
        let health = cluster.request(member, "GET", "/health", None);
        health.is_ok_and(|response| response.text().contains(words)) && cluster.said(member).contains(words)
    });
}

const LOST_DATA: &str = "has lost data that it had acknowledged";
const SUPERSEDED: &str = "belongs to a cluster that a restore or a recovery has replaced";
const STILL_RUNS: &str = "its former cluster still runs";
const DIVERGED: &str = "has writes that its cluster has lost";

#[test]
#[ignore = "long"]
fn one_disk_was_wiped() {
    let mut cluster = running_cluster();
    cluster.kill(2);
    wipe(&cluster, &[2]);
    cluster.start(2, "new");
    exit_message(&mut cluster, 2, "has an empty");
    replace(&mut cluster, 2, "/first");
}

#[test]
#[ignore = "long"]
fn most_disks_were_wiped() {
    let mut cluster = running_cluster();
    stop(&mut cluster, &[0, 1, 2]);
    wipe(&cluster, &[1, 2]);
    cluster.start(0, "auto");
    assert_waits(&cluster, 0, "waiting for a majority of the voters");
    cluster.start(1, "auto");
    assert_waits(&cluster, 1, "waiting to join the cluster of n1");

    cluster.kill(0);
    recover(&cluster, 0);
    cluster.start(0, "auto");
    wait_for_key(&cluster, 1, "/first");
}

#[test]
#[ignore = "long"]
fn all_disks_were_wiped_and_a_backup_is_restored_on_another_machine() {
    let mut cluster = running_cluster();
    save_backup(&cluster);
    stop(&mut cluster, &[0, 1, 2]);
    wipe(&cluster, &[0, 1, 2]);
    cluster.start(0, "auto");
    assert_waits(&cluster, 0, "waiting for n2 and n3 to confirm");

    // The empty member does not know the fourth machine, and must not stop it.
    let fourth = cluster.new_member();
    restore_backup(&cluster, fourth);
    cluster.start(fourth, "existing");
    wait_for_key(&cluster, 0, "/first");
    write(&cluster, fourth, "/after");
}

#[test]
#[ignore = "long"]
fn a_member_booted_from_an_old_copy() {
    let mut cluster = running_cluster();
    stop(&mut cluster, &[1, 2]);
    take_copy(&cluster, 1);
    start(&mut cluster, &[1]);
    write(&cluster, 1, "/acknowledged");
    wait_for_key(&cluster, 0, "/acknowledged");
    cluster.kill(1);
    restore_copy(&cluster, 1);
    start(&mut cluster, &[1]);
    let message = exit_message(&mut cluster, 1, LOST_DATA);

    // Its supervisor starts it again while no member with newer information runs.
    cluster.kill(0);
    start(&mut cluster, &[2]);
    assert_eq!(refusal(&mut cluster, 1, LOST_DATA), message);

    start(&mut cluster, &[0]);
    wait_for_key(&cluster, 2, "/acknowledged");
    replace(&mut cluster, 1, "/acknowledged");
}

/// Returns a cluster in which n2 and n3 have continued without `/lost`, and n1 has stopped because it has that key.
fn diverged_cluster() -> Cluster {
    let mut cluster = running_cluster();
    stop(&mut cluster, &[0, 1, 2]);
    take_copy(&cluster, 1);
    start(&mut cluster, &[0, 1]);
    write(&cluster, 0, "/lost");
    stop(&mut cluster, &[0, 1]);
    restore_copy(&cluster, 1);
    start(&mut cluster, &[1, 2]);
    write(&cluster, 2, "/after");
    start(&mut cluster, &[0]);
    exit_message(&mut cluster, 0, DIVERGED);
    cluster
}

#[test]
#[ignore = "long"]
fn an_old_copy_continued_with_a_member_that_lagged() {
    let mut cluster = diverged_cluster();
    let loss = "acknowledged writes may be lost";
    assert_in_manual(loss);
    wait_until("the cluster reports the loss", || cluster.said(2).contains(loss));
    wait_until("cluster-health reports the loss", || {
        let health =
            spinney().args(["--endpoints", &url(cluster.members[2].clients), "cluster-health"]).run();
        String::from_utf8_lossy(&health.stdout).contains(loss)
    });
    refusal(&mut cluster, 0, DIVERGED);

    let exported = spinney().args(["export", "--all", "--data-dir"]).arg(cluster.data(0)).arg("/").run();
    assert!(String::from_utf8_lossy(&exported.stdout).contains("lost\""), "{exported:?}");
    replace(&mut cluster, 0, "/after");
    cluster.wait_until_no_problems(2);
}

#[test]
#[ignore = "long"]
fn the_diverged_member_has_the_better_data() {
    let mut cluster = diverged_cluster();
    stop(&mut cluster, &[1, 2]);
    recover(&cluster, 0);
    start(&mut cluster, &[0]);
    wait_for_key(&cluster, 0, "/lost");
    replace(&mut cluster, 1, "/lost");
}

#[test]
#[ignore = "long"]
fn lost_members_booted_after_a_recovery() {
    let mut cluster = running_cluster();
    stop(&mut cluster, &[0, 1, 2]);
    recover(&cluster, 0);
    start(&mut cluster, &[0]);
    write(&cluster, 0, "/newer");
    for member in [1, 2] {
        cluster.start(member, "existing");
        exit_message(&mut cluster, member, SUPERSEDED);
    }

    // They stay out while the recovered member is down, although they would be a quorum of the former cluster.
    cluster.stop(0);
    refusal(&mut cluster, 1, SUPERSEDED);
    refusal(&mut cluster, 2, SUPERSEDED);
    start(&mut cluster, &[0]);
    wait_for_key(&cluster, 0, "/newer");
    replace(&mut cluster, 1, "/newer");
}

#[test]
#[ignore = "long"]
fn two_members_were_recovered() {
    let mut cluster = running_cluster();
    stop(&mut cluster, &[0, 1, 2]);
    recover(&cluster, 0);
    start(&mut cluster, &[0]);
    write(&cluster, 0, "/right");
    recover(&cluster, 1);
    refusal(&mut cluster, 1, STILL_RUNS);

    // The later recovery wins only if the earlier one is not running, and a person decides so.
    cluster.stop(0);
    refusal(&mut cluster, 1, STILL_RUNS);
    fs::remove_file(cluster.data(1).join("stop-reason")).unwrap();
    start(&mut cluster, &[1]);
    write(&cluster, 1, "/wrong");
    start(&mut cluster, &[0]);
    exit_message(&mut cluster, 0, SUPERSEDED);

    // A flag in a unit file must not reverse that decision.
    cluster.start_with(0, "new", &["--force-new-cluster"]);
    exit_message(&mut cluster, 0, SUPERSEDED);

    // The second recovery was the mistake.
    cluster.stop(1);
    recover(&cluster, 0);
    start(&mut cluster, &[0]);
    wait_for_key(&cluster, 0, "/right");
    start(&mut cluster, &[1]);
    exit_message(&mut cluster, 1, SUPERSEDED);
}

#[test]
#[ignore = "long"]
fn a_member_with_a_corrupt_disk_is_told_to_join_and_not_to_restore() {
    let mut cluster = running_cluster();
    cluster.stop(2);
    let files = fs::read_dir(cluster.data(2)).unwrap().map(|file| file.unwrap().path());
    let segment = files.filter(|path| path.extension().is_some_and(|kind| kind == "wal")).min().unwrap();
    let mut bytes = fs::read(&segment).unwrap();
    let key_at = bytes.windows(6).position(|part| part == b"/first").unwrap();
    bytes[key_at] ^= 1;
    fs::write(&segment, bytes).unwrap();

    let message = refusal(&mut cluster, 2, "--initial-cluster-state existing");
    assert!(message.contains("the only copy") && !message.contains("restore"), "{message}");
    replace(&mut cluster, 2, "/first");
}

/// Returns a cluster with the key `/newer`. n3 is stopped, and its directory was restored from a backup without that key.
fn cluster_with_one_restored_disk() -> Cluster {
    let mut cluster = running_cluster();
    save_backup(&cluster);
    cluster.stop(2);
    write(&cluster, 0, "/newer");
    wipe(&cluster, &[2]);
    restore_backup(&cluster, 2);
    cluster
}

#[test]
#[ignore = "long"]
fn a_backup_was_restored_beside_the_running_cluster() {
    let mut cluster = cluster_with_one_restored_disk();
    let message = refusal(&mut cluster, 2, STILL_RUNS);
    for way_on in ["--initial-cluster-state existing", "stop all its members first"] {
        assert!(message.contains(way_on), "{message}");
    }
    replace(&mut cluster, 2, "/newer");

    let drill = cluster.new_member();
    restore_backup(&cluster, drill);
    refusal(&mut cluster, drill, STILL_RUNS);
    write(&cluster, 1, "/after");
}

#[test]
#[ignore = "long"]
fn a_mistaken_restore_is_undone_and_then_serves_as_a_second_cluster() {
    let mut cluster = cluster_with_one_restored_disk();
    stop(&mut cluster, &[0, 1]);
    start(&mut cluster, &[2]);
    write(&cluster, 2, "/restored");
    for member in [0, 1] {
        start(&mut cluster, &[member]);
        let file = cluster.data(member).join("stop-reason");
        let message = exit_message(&mut cluster, member, SUPERSEDED);
        assert!(message.contains(&format!("delete the file {}", file.display())), "{message}");
        fs::remove_file(file).unwrap();
    }
    cluster.stop(2);
    start(&mut cluster, &[0, 1]);
    wait_for_key(&cluster, 1, "/newer");

    // The restored member has served, so it starts again. Neither side gives way, not even in a restart.
    let report = "two clusters serve";
    assert_in_manual(report);
    start(&mut cluster, &[2]);
    wait_for_key(&cluster, 2, "/restored");
    cluster.kill(1);
    start(&mut cluster, &[1]);
    for member in 0..3 {
        wait_until("the log has the report", || cluster.said(member).contains(report));
        wait_until("the member is healthy", || cluster.is_healthy(member));
        wait_until("cluster-health has the report", || {
            let health = spinney()
                .args(["--endpoints", &url(cluster.members[member].clients), "cluster-health"])
                .run();
            !health.status.success() && String::from_utf8_lossy(&health.stdout).contains(report)
        });
    }
    write(&cluster, 1, "/after");
    assert_eq!([cluster.value(1, "/restored"), cluster.value(2, "/newer")], [None, None]);
}

#[test]
#[ignore = "long"]
fn a_member_of_a_wiped_cluster_returned() {
    let mut cluster = running_cluster();
    stop(&mut cluster, &[0, 1, 2]);
    wipe(&cluster, &[0, 1]);
    start(&mut cluster, &[0, 1]);
    write(&cluster, 0, "/new");
    start(&mut cluster, &[2]);
    let message = exit_message(&mut cluster, 2, "has found one of its peers in another cluster");
    assert_eq!(message.matches("(created at ").count(), 2, "the ids are the same: {message}");
    replace(&mut cluster, 2, "/new");
    assert_eq!(cluster.value(2, "/first"), None);
}

#[test]
#[ignore = "long"]
fn a_directory_was_copied_to_another_machine() {
    let mut cluster = running_cluster();
    let copy = cluster.new_member();
    cluster.signal(1, "STOP");
    replace_by_copy(&cluster.data(copy), &cluster.data(1));
    cluster.signal(1, "CONT");
    write(&cluster, 1, "/before");
    refusal(&mut cluster, copy, "runs elsewhere, too");
    write(&cluster, 1, "/after");
    replace(&mut cluster, copy, "/after");
}

#[test]
#[ignore = "long"]
fn a_member_was_removed_and_its_stop_reason_is_corrupt() {
    let mut cluster = running_cluster();
    super::removal::remove(&cluster, 0, 2);
    exit_message(&mut cluster, 2, "has been removed from the cluster");
    refusal(&mut cluster, 2, "has been removed from the cluster");
    fs::write(cluster.data(2).join("stop-reason"), [0xff; 9]).unwrap();
    refusal(&mut cluster, 2, "has stopped for good, but the reason in");
    replace(&mut cluster, 2, "/first");
}

#[test]
#[ignore = "long"]
fn force_new_cluster_stayed_in_the_unit_file() {
    let ignored = "--force-new-cluster is ignored";
    assert_in_manual(ignored);
    let mut cluster = running_cluster();
    stop(&mut cluster, &[0, 1, 2]);
    cluster.start_with(0, "new", &["--force-new-cluster"]);
    wait_for_key(&cluster, 0, "/first");
    assert_eq!(cluster.said(0).matches("--force-new-cluster: lost: n").count(), 2, "{}", cluster.said(0));
    replace(&mut cluster, 1, "/first");
    cluster.wait_until_no_problems(1);

    stop(&mut cluster, &[0, 1]);
    cluster.start_with(0, "new", &["--force-new-cluster"]);
    wait_until(ignored, || cluster.said(0).contains(ignored));
    start(&mut cluster, &[1]);
    write(&cluster, 1, "/together");
    wait_for_key(&cluster, 0, "/together");

    // After a start without the flag, adding it is a new decision.
    cluster.stop(0);
    start(&mut cluster, &[0]);
    wait_for_key(&cluster, 0, "/together");
    stop(&mut cluster, &[0, 1]);
    cluster.start_with(0, "new", &["--force-new-cluster"]);
    write(&cluster, 0, "/alone");
}

/// Needs the binary of the previous release in `SPINNEY_OLD_PROGRAM`. Without it, all members run this version.
#[test]
#[ignore = "long"]
fn wiped_disks_and_a_recovery_are_recognized_across_an_upgrade() {
    let mut cluster = Cluster::prepared(3, &[]);
    cluster.members[0].program = std::env::var_os("SPINNEY_OLD_PROGRAM").map(Into::into);
    start(&mut cluster, &[0, 1]);
    write(&cluster, 0, "/first");
    start(&mut cluster, &[2]);
    write(&cluster, 2, "/first");
    wait_for_key(&cluster, 0, "/first");
    wait_for_key(&cluster, 1, "/first");

    // Only the earlier version can tell n3 that it has taken part before. Then only this version can tell n1.
    stop(&mut cluster, &[1, 2]);
    wipe(&cluster, &[2]);
    start(&mut cluster, &[2]);
    exit_message(&mut cluster, 2, "has an empty");
    cluster.stop(0);
    take_copy(&cluster, 0);
    wipe(&cluster, &[0]);
    start(&mut cluster, &[1, 0]);
    assert_eq!(cluster.wait_for_exit(0), Some(1), "{}", cluster.said(0));

    // The directory that the earlier version has written has the lineage of the others.
    restore_copy(&cluster, 0);
    cluster.members[0].program = None;
    recover(&cluster, 0);
    start(&mut cluster, &[0]);
    exit_message(&mut cluster, 1, SUPERSEDED);
    wait_for_key(&cluster, 0, "/first");
}
