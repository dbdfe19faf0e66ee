//! Full, slow and stalled disks, wrong clocks, and lagging members: what `Status::problems` reports, and how the
//! cluster reacts. Members, sockets and files are real. Only the duration of fsyncs is controlled.

mod full_disks;
mod helpers;
mod logs;
mod readiness;
#[cfg(all(feature = "v3", feature = "connect"))]
mod shedding;

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use crate::support::cluster::{start_cluster, wait_for_leader};
use crate::support::member_builders::MemberBuilders;
use crate::support::{make_leader, now, wait_until};
use helpers::{
    ELECTION, for_three_elections, leader_at, problems_at, start_healthy, unblock, wait_for_problem,
};
use spinney::testing::internals::Syncs;
use spinney::{Error, Pending, Store};

/// The empty label makes the lookup fail without a query to a name server.
const UNRESOLVABLE: &str = "n2..invalid:2380";

#[test]
#[ignore = "long"]
fn a_slow_or_stalled_disk_is_reported_by_its_member_only() {
    let cluster = start_healthy(|builder| builder);
    let follower = (wait_for_leader(&cluster) + 1) % 3;
    let others = [(follower + 1) % 3, (follower + 2) % 3];

    cluster.disk(follower).set_syncs(Syncs::Delayed(Duration::from_millis(250)));
    let mut count = 0;
    wait_until("the slow disk is reported", || {
        count += 1;
        cluster.store(others[0]).set("/a", count).unwrap();
        problems_at(&cluster, follower)
            .iter()
            .any(|problem| problem.starts_with("the disk is slow: a sync takes "))
    });

    cluster.disk(follower).set_syncs(Syncs::Blocked);
    cluster.store(others[0]).set("/a", "not there yet").unwrap();
    wait_for_problem(&cluster, follower, "the disk stalls: a sync has not finished for ");
    for other in others {
        assert!(
            problems_at(&cluster, other).iter().all(|problem| !problem.contains("disk")),
            "the other disks are not slow"
        );
    }

    unblock(&cluster, follower);
    assert_eq!(cluster.store(follower).get("/a").unwrap().text(), Some("not there yet"));

    cluster.disk(follower).set_syncs(Syncs::BlockedWithWrites);
    cluster.store(others[0]).set("/a", "even later").unwrap();
    wait_for_problem(&cluster, follower, "this member has not worked for ");
    unblock(&cluster, follower);
}

#[test]
#[ignore = "long"]
fn the_leader_reports_a_lagging_member_until_it_has_caught_up() {
    let cluster = start_healthy(|builder| builder);
    let leader = wait_for_leader(&cluster);
    let follower = (leader + 1) % 3;
    // The follower receives all entries, but cannot fsync them.
    cluster.disk(follower).set_syncs(Syncs::Blocked);
    let write = |count: u64| {
        let pending: Vec<Pending<_>> = (0..count)
            .map(|n| cluster.store(leader).put(format!("/n/{}", n % 100)).value(n).submit())
            .collect();
        pending.into_iter().for_each(|pending| drop(pending.wait().unwrap()));
    };
    let lagging = format!("member n{} lags behind, and is catching up", follower + 1);
    write(9_000);
    assert!(!problems_at(&cluster, leader).contains(&lagging), "the lag is below the limit");
    write(2_000);
    wait_until("the lag is reported", || problems_at(&cluster, leader).contains(&lagging));

    unblock(&cluster, follower);
    assert_eq!(cluster.store(follower).get("/n").unwrap().children().count(), 100);
}

#[test]
#[ignore = "long"]
fn without_a_quorum_a_member_reports_the_unreachable_ones() {
    // The report names the addresses, so the members need real ones.
    let members = MemberBuilders::new(3, |builder| builder.election_timeout(ELECTION.0, ELECTION.1));
    let mut stores = members.open_all();
    make_leader(&stores[0]);
    let left = stores.remove(1);
    drop(stores);
    wait_until("the problem is reported", || {
        let problems = left.status().problems;
        problems.contains(&"no leader is known; 1 of 3 members are reachable".to_owned())
            && problems.iter().filter(|problem| problem.contains(" is unreachable: 127.")).count() == 2
    });
    assert!(matches!(left.set("/a", "1"), Err(Error::Unavailable { .. })));
}

/// Waits until `store` has a problem that contains `text`, and returns that problem.
fn problem_with(store: &Store, text: &str) -> String {
    let mut found = None;
    wait_until(text, || {
        found = store.status().problems.into_iter().find(|problem| problem.contains(text));
        found.is_some()
    });
    found.unwrap()
}

#[test]
#[ignore = "long"]
fn a_member_says_why_it_cannot_dial_a_voter_and_advises_no_recovery_without_dns() {
    let pair = MemberBuilders::new(2, |builder| builder);
    let mut stores = pair.open_all();
    for store in &stores {
        store.set("/a", "1").unwrap();
    }
    drop(stores.pop());
    let waiting = problem_with(&stores[0], &format!("cannot connect to n2 ({}: ", pair.listening[1]));
    let (first_advice, _) = waiting.split_once("spinney recover").unwrap();
    assert!(first_advice.contains("check this member's network"), "{waiting}");

    let moved = pair.builder(1).advertise(UNRESOLVABLE).open().unwrap();
    wait_until("the new address is known", || {
        stores[0].cluster().unwrap().members().iter().any(|member| member.peer_addresses == [UNRESOLVABLE])
    });
    stores[0].set("/a", "2").unwrap();
    drop(moved);
    let unreachable = problem_with(&stores[0], &format!("member n2 is unreachable: {UNRESOLVABLE}: "));
    assert!(unreachable.contains("host name"), "{unreachable}");
    let waiting = problem_with(&stores[0], &format!("cannot connect to n2 ({UNRESOLVABLE}: "));
    assert!(waiting.contains("check DNS") && !waiting.contains("recover"), "{waiting}");
}

#[test]
fn a_new_member_says_why_it_cannot_probe_a_peer_that_has_connected() {
    let mut pair = MemberBuilders::new(2, |builder| builder);
    pair.peers[1].1 = UNRESOLVABLE.to_owned();
    let stores = [pair.open(0), pair.open(1)];
    problem_with(&stores[0], "2 of 2 members are reachable");
    let waiting = problem_with(&stores[0], &format!("cannot connect to n2 ({UNRESOLVABLE}: "));
    assert!(waiting.contains("waiting for n2") && waiting.contains("host name"), "{waiting}");
}

#[test]
#[ignore = "long"]
fn a_member_that_a_running_voter_refuses_advises_no_recovery() {
    let pair = MemberBuilders::new(2, |builder| builder);
    let mut stores = pair.open_all();
    for store in &stores {
        store.set("/a", "1").unwrap();
    }
    drop(stores.pop());
    let refused = pair.builder(1).secret("not the secret of the other member").open().unwrap();
    let waiting = problem_with(&refused, "cannot connect to n1 (");
    assert!(waiting.contains("secret") && !waiting.contains("recover"), "{waiting}");
}

/// A leader gets no heartbeats, so no later message would end such a report.
#[test]
#[ignore = "long"]
fn a_leader_does_not_compare_its_clock_with_late_messages_of_its_predecessor() {
    let cluster = start_cluster(3, |builder| builder.election_timeout(ELECTION.0, ELECTION.1));
    let reports_clock =
        |n: usize| cluster.store(n).status().problems.iter().any(|problem| problem.contains("clock"));
    let leads = |n: usize| cluster.store(n).cluster().unwrap().is_leader();
    cluster.set_clock_ahead(0, Duration::from_secs(100));
    make_leader(&cluster.store(0));
    wait_until("no other member believes that it leads", || leads(0) && !leads(1) && !leads(2));

    // The links keep the heartbeats of the first leader, and deliver them to the second one.
    cluster.isolate(&[0]);
    wait_until("another member leads", || leads(1) || leads(2));
    cluster.heal();
    wait_until("the wrong clock is reported", || !leads(0) && reports_clock(0));
    for_three_elections(|_| assert!(!reports_clock(1) && !reports_clock(2)));
}

#[test]
#[ignore = "long"]
fn a_follower_with_a_stalled_disk_causes_no_election() {
    let cluster = start_healthy(|builder| builder);
    let leader = wait_for_leader(&cluster);
    let [follower, other] = [(leader + 1) % 3, (leader + 2) % 3];
    let before = leader_at(&cluster, leader);
    cluster.disk(follower).set_syncs(Syncs::Blocked);
    for_three_elections(|count| {
        cluster.store(other).set("/a", count).unwrap();
        for n in 0..3 {
            assert_eq!(leader_at(&cluster, n), before, "as member {n} knows");
        }
    });
    // Without the third member, the leader needs the follower's responses, which do not depend on its disk.
    cluster.stop(other);
    for_three_elections(|_| {
        cluster.store(leader).get_latest("/a").unwrap();
        assert_eq!([leader_at(&cluster, leader), leader_at(&cluster, follower)], [before; 2]);
    });
    cluster.disk(follower).set_syncs(Syncs::Normal);
    cluster.store(follower).set("/a", "the last").unwrap();
    assert_eq!([leader_at(&cluster, leader), leader_at(&cluster, follower)], [before; 2]);
}

/// Longer than an election timeout, and shorter than keepalives last.
const BUSY_TIME: Duration = Duration::from_millis(2_500);

#[test]
#[ignore = "long"]
fn followers_with_blocked_writes_keep_their_leader() {
    let cluster = start_healthy(|builder| builder.request_timeout(Duration::from_secs(60)));
    let leader = wait_for_leader(&cluster);
    let before = leader_at(&cluster, leader);
    let disks = [1, 2].map(|n| cluster.disk((leader + n) % 3));
    disks.iter().for_each(|disk| disk.set_syncs(Syncs::BlockedWithWrites));
    std::thread::scope(|scope| {
        scope.spawn(|| cluster.store(leader).set("/a", "1").unwrap());
        std::thread::sleep(BUSY_TIME);
        disks.iter().for_each(|disk| disk.set_syncs(Syncs::Normal));
    });
    assert!(disks.iter().all(|disk| disk.has_blocked_write()));
    assert_eq!([0, 1, 2].map(|n| leader_at(&cluster, n)), [before; 3]);
}

#[test]
#[ignore = "long"]
fn a_leader_stays_while_it_applies_a_long_entry() {
    /// Watchers are woken while the entry is applied, so this makes it equally long on every machine.
    struct SlowWaker;
    impl Wake for SlowWaker {
        fn wake(self: Arc<Self>) {
            std::thread::sleep(BUSY_TIME);
        }
    }

    let cluster = start_healthy(|builder| builder.request_timeout(Duration::from_secs(60)));
    let leader = wait_for_leader(&cluster);
    let before = leader_at(&cluster, leader);
    let watch = cluster.store(leader).watch("/a").start().unwrap();
    let mut event = pin!(watch.recv_async());
    let waker = Waker::from(Arc::new(SlowWaker));
    assert!(event.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());

    let began = now();
    cluster.store(leader).set("/a", "1").unwrap();
    assert!(began.elapsed() >= BUSY_TIME);
    assert_eq!([0, 1, 2].map(|n| leader_at(&cluster, n)), [before; 3]);
}

#[test]
#[ignore = "long"]
fn a_leader_with_blocked_writes_sends_no_keepalives() {
    let cluster = start_healthy(|builder| builder);
    let leader = wait_for_leader(&cluster);
    let follower = (leader + 1) % 3;
    let before = leader_at(&cluster, leader);
    cluster.disk(leader).set_syncs(Syncs::BlockedWithWrites);
    let _write = cluster.store(follower).put("/a").value("1").submit();
    wait_until("the leader is blocked", || cluster.disk(leader).has_blocked_write());

    let began = now();
    wait_until("the leader is missed", || leader_at(&cluster, follower) != before);
    assert!(began.elapsed() < Duration::from_secs(5) + ELECTION.0 / 2, "keepalives last for 5 s");
}
