//! Members and connections that look alive, but make no progress.

use std::thread;
use std::time::Duration;

use spinney::Store;
use spinney::testing::Cluster;
use spinney::testing::internals::Proxy;

use super::{LONG_TIMEOUT, Member, is_unknown, url, wait_for_problem};
use crate::support::wait_until;

#[test]
#[ignore = "long"]
fn a_mirror_leaves_a_follower_or_a_leader_whose_disk_has_stalled() {
    for is_leader in [false, true] {
        let cluster = Cluster::start(3).unwrap();
        let stalled = (cluster.leader().unwrap() + usize::from(!is_leader)) % 3;
        let mut mirrors = (0..200).map(|_| cluster.mirror().unwrap());
        let mirror = mirrors.find(|mirror| mirror.member() == Some(stalled)).unwrap();

        cluster.slow_disk(stalled, 4 * LONG_TIMEOUT);
        let writes_again = (0..5).any(|_| mirror.store().set("/a", 1).is_ok());
        cluster.slow_disk(stalled, Duration::ZERO);
        assert!(writes_again, "the mirror is at {:?}, and {stalled} has stalled", mirror.member());
    }
}

#[test]
fn a_mirror_reports_and_leaves_a_connection_that_delivers_changes_but_takes_no_requests() {
    let member = Member::start();
    let spare = Proxy::start(member.server.addresses()[0]);
    spare.cut();
    // The next write must not wait for the deadline of the lost one.
    let connector = Store::connector([member.url(), url(spare.address())]);
    let mirror = connector.request_timeout(Duration::from_secs(7_200)).connect().unwrap();

    member.link.upstream().freeze();
    thread::scope(|scope| {
        let lost = scope.spawn(|| mirror.set("/a", "lost"));
        scope.spawn(|| {
            wait_for_problem(&mirror, "may be old");
            spare.heal();
        });
        let has_left =
            crate::support::becomes_true(|| member.store.set("/busy", 1).is_ok() && lost.is_finished());
        if !has_left {
            member.link.heal();
        }
        assert!(is_unknown(&lost.join().unwrap().unwrap_err()));
    });
    wait_until("the lost write is fenced", || member.store.list("/_spinney/fences").is_ok());
    mirror.set("/a", "next").unwrap();
}

#[test]
#[ignore = "long"]
fn a_slow_transfer_is_no_reason_to_leave() {
    let member = Member::start();
    let narrow = Proxy::throttled(member.server.addresses()[0], 200_000);
    let connector = Store::connector([url(narrow.address())]).mirror_nothing();
    let mirror = connector.request_timeout(LONG_TIMEOUT).connect().unwrap();
    // The request takes two seconds, and so does the response, which contains the value.
    mirror.set("/a", vec![0; 400_000]).unwrap();
}
