//! A rolling upgrade from a release before 0.11 is refused with advice, and loses nothing.

use super::content::{Content, assert_same};
use super::{OldRelease, start_upgraded};
use crate::processes::cluster::Cluster;
use crate::support::{becomes_true, wait_until};

fn too_old_release() -> Option<OldRelease> {
    OldRelease::from_env().filter(|old| old.minor < 11)
}

#[track_caller]
fn wait_for_advice(cluster: &Cluster, member: usize) {
    let has_advice = |line: &str| line.contains("0.11") && line.contains("stop all members");
    assert!(becomes_true(|| cluster.said(member).lines().any(has_advice)), "{}", cluster.said(member));
}

#[test]
#[ignore = "long"]
fn an_upgraded_member_names_the_way_and_that_way_loses_nothing() {
    let Some(old) = too_old_release() else { return };
    let mut cluster = old.cluster(3);
    let servers = cluster.addresses();
    (0..3).for_each(|member| cluster.wait_until_no_problems(member));
    let mut content = Content::create(&old, &servers);

    cluster.stop(2);
    cluster.members[2].program = None;
    cluster.start(2, "new");
    wait_for_advice(&cluster, 2);

    // The old members keep their quorum, and the upgraded member gets none of their writes.
    wait_until("a write", || cluster.set(0, "/meanwhile", "1"));
    content.write(servers[0], "meanwhile");
    let expected = content.read_state(servers[0]);
    assert!(!cluster.is_healthy(2));

    (0..3).for_each(|member| cluster.stop(member));
    start_upgraded(&mut cluster, 0..3);
    for (member, &server) in servers.iter().enumerate() {
        assert_same(&expected, &content.read_state(server));
        cluster.wait_until_no_problems(member);
    }
}

#[test]
#[ignore = "long"]
fn a_new_member_cannot_join_and_names_the_way() {
    let Some(old) = too_old_release() else { return };
    let mut cluster = old.cluster(3);
    let members = cluster.listed(0).len();

    let new = cluster.new_member();
    cluster.start(new, "existing");
    wait_for_advice(&cluster, new);
    wait_until("a write", || cluster.set(0, "/a", "1"));
    assert_eq!(cluster.listed(0).len(), members);
}
