//! Full disks: leadership moves to a member with space. If too few members have space, deletes continue.

use spinney::Error;
use spinney::testing::Cluster;

use super::helpers::{start_healthy, wait_for_problem, wait_until_healthy, with_small_logs};
use super::logs::write_batch;
use crate::support::cluster::wait_for_leader;
use crate::support::wait_until;

/// Writes through `member` until a write is refused for want of space. Returns the reason.
fn fill(cluster: &Cluster, member: usize) -> String {
    let mut refusal = None;
    let mut round = 0;
    wait_until("a write is refused", || {
        round += 1;
        refusal = write_batch(cluster, member, round).err();
        refusal.is_some()
    });
    no_space(&refusal.unwrap())
}

fn leads(cluster: &Cluster, member: usize) -> bool {
    cluster.store(member).cluster().unwrap().is_leader()
}

/// Returns the reason of [`Error::NoSpace`], which may be the cause of a write with an unknown outcome.
fn no_space(error: &Error) -> String {
    match error {
        Error::NoSpace { what } => what.clone(),
        Error::Unavailable { cause, .. } => no_space(cause),
        error => panic!("{error:?}"),
    }
}

#[test]
#[ignore = "long"]
fn a_leader_with_a_full_disk_is_replaced_and_no_write_fails() {
    let cluster = start_healthy(with_small_logs);
    let (leader, name) = (wait_for_leader(&cluster), wait_for_leader(&cluster) + 1);
    cluster.disk(leader).set_full(true);
    let mut round = 0;
    wait_until("another member leads", || {
        round += 1;
        for member in 0..3 {
            let written = write_batch(&cluster, member, round);
            // Once another member leads, the former leader soon lacks space to follow.
            assert!(written.is_ok() || member == leader && !leads(&cluster, leader), "{written:?}");
        }
        !leads(&cluster, leader)
    });
    let next = wait_for_leader(&cluster);
    wait_for_problem(&cluster, leader, "the log is full: cannot allocate ");
    wait_for_problem(&cluster, leader, "; free at least ");
    wait_for_problem(&cluster, next, &format!("the log of member n{name} is full: cannot allocate "));

    // The member with the full disk follows until its reserve is used up. Then only its own clients get errors.
    let why = fill(&cluster, leader);
    assert!(why.contains("cannot allocate"), "{why}");
    (0..3).filter(|member| *member != leader).for_each(|member| write_batch(&cluster, member, 0).unwrap());
    assert!(leads(&cluster, next));

    cluster.disk(leader).set_full(false);
    wait_until_healthy(&cluster);
    write_batch(&cluster, leader, 0).unwrap();
    assert!(leads(&cluster, next), "leadership does not return with the space");
}

#[test]
#[ignore = "long"]
fn if_too_few_members_have_space_only_deletes_are_accepted() {
    let cluster = start_healthy(with_small_logs);
    write_batch(&cluster, 0, 0).unwrap();
    (0..3).for_each(|n| cluster.disk(n).set_full(true));
    (0..3).for_each(|member| drop(fill(&cluster, member)));
    (0..3).for_each(|member| wait_for_problem(&cluster, member, "the log is full: "));
    // Leadership may have moved while one member still had some space.
    let leader = wait_for_leader(&cluster);
    for member in 0..3 {
        let why = fill(&cluster, member);
        assert!(why.contains("cannot allocate"), "{why}");
        cluster.store(member).delete(format!("/n/{member}")).unwrap();
        wait_for_problem(&cluster, member, "only deletes are accepted: ");
    }
    assert!(leads(&cluster, leader), "no other member has space");

    // The leader alone is no quorum.
    cluster.disk(leader).set_full(false);
    for member in 0..3 {
        wait_for_problem(&cluster, member, "only deletes are accepted: too few members have space");
        cluster.store(member).delete(format!("/n/{}", 3 + member)).unwrap();
    }
    cluster.disk((leader + 1) % 3).set_full(false);
    wait_until("a majority has space again", || write_batch(&cluster, leader, 1).is_ok());
    (0..3).for_each(|n| cluster.disk(n).set_full(false));
    wait_until_healthy(&cluster);
    (0..3).for_each(|member| write_batch(&cluster, member, 2).unwrap());
    assert!(leads(&cluster, leader));
}

#[test]
#[ignore = "long"]
#[cfg(feature = "http")]
fn health_fails_if_the_check_finds_a_leader_that_refuses_writes() {
    use crate::support::http_client::Client;

    let cluster = start_healthy(with_small_logs);
    (0..3).for_each(|n| cluster.disk(n).set_full(true));
    (0..3).for_each(|member| drop(fill(&cluster, member)));
    (0..3).for_each(|member| wait_for_problem(&cluster, member, "the log is full: "));
    let follower = (wait_for_leader(&cluster) + 1) % 3;
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let server = spinney::http::Server::new(cluster.store(follower)).listen(listener).start().unwrap();

    cluster.isolate(&[follower]);
    wait_for_problem(&cluster, follower, "no leader is known");
    let mut client = Client::new(server.addresses()[0]).unwrap();
    client.send("GET", "/health", &[], None).unwrap();
    cluster.heal();
    assert_eq!(client.read_response("GET").unwrap().head.status, 503);
}
