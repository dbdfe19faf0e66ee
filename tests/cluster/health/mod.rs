//! Full, slow and stalled disks, wrong clocks, and lagging members: what `Status::problems` reports, and how the
//! cluster reacts. Members, sockets and files are real. Only the duration of syncs is controlled.

mod full_disks;
mod logs;
#[cfg(all(feature = "v3", feature = "connect"))]
mod shedding;
mod trio;

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use crate::start_cluster;
use crate::support::members::Members;
use crate::support::slow_disk::Syncs;
use crate::support::{make_leader, now, wait_until};
use spinney::{Error, Pending, Store};
use trio::{ELECTION, Trio, for_three_elections};

#[test]
#[ignore = "long"]
fn a_slow_or_stalled_disk_is_reported_by_its_member_only() {
    let trio = Trio::new();
    let follower = (trio.leader() + 1) % 3;
    let others = [(follower + 1) % 3, (follower + 2) % 3];

    trio.disks[follower].set(Syncs::Delayed(Duration::from_millis(250)));
    let mut count = 0;
    wait_until("the slow disk is reported", || {
        count += 1;
        trio.stores[others[0]].set("/a", count).unwrap();
        trio.problems(follower).iter().any(|problem| problem.starts_with("the disk is slow: a sync takes "))
    });

    trio.disks[follower].set(Syncs::Blocked);
    trio.stores[others[0]].set("/a", "not there yet").unwrap();
    trio.wait_for_problem(follower, "the disk stalls: a sync has not finished for ");
    for other in others {
        assert!(
            trio.problems(other).iter().all(|problem| !problem.contains("disk")),
            "the other disks are not slow"
        );
    }

    trio.unblock(follower);
    assert_eq!(trio.stores[follower].get("/a").unwrap().text(), Some("not there yet"));

    trio.disks[follower].set(Syncs::BlockedWithWrites);
    trio.stores[others[0]].set("/a", "even later").unwrap();
    trio.wait_for_problem(follower, "this member has not worked for ");
    trio.unblock(follower);
}

#[test]
#[ignore = "long"]
fn the_leader_reports_a_lagging_member_until_it_has_caught_up() {
    let trio = Trio::new();
    let leader = trio.leader();
    let follower = (leader + 1) % 3;
    // It receives all entries, but cannot sync them.
    trio.disks[follower].set(Syncs::Blocked);
    let write = |count: u64| {
        let pending: Vec<Pending<_>> = (0..count)
            .map(|n| trio.stores[leader].put(format!("/n/{}", n % 100)).value(n).submit())
            .collect();
        pending.into_iter().for_each(|pending| drop(pending.wait().unwrap()));
    };
    let lagging = format!("member n{} lags behind, and is catching up", follower + 1);
    write(9_000);
    assert!(!trio.problems(leader).contains(&lagging), "the lag is below the limit");
    write(2_000);
    wait_until("the lag is reported", || trio.problems(leader).contains(&lagging));

    trio.unblock(follower);
    assert_eq!(trio.stores[follower].get("/n").unwrap().children().count(), 100);
}

#[test]
#[ignore = "long"]
fn without_a_quorum_a_member_reports_the_unreachable_ones() {
    let mut trio = Trio::new();
    let leader = trio.leader();
    let left = trio.stores.swap_remove((leader + 1) % 3);
    trio.stores.clear();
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
    // The empty label makes the lookup fail without a query to a name server.
    const UNRESOLVABLE: &str = "n2..invalid:2380";
    let mut pair = Members::start(2);
    for store in pair.running() {
        store.set("/a", "1").unwrap();
    }
    pair.stores[1] = None;
    let waiting = problem_with(pair.store(0), &format!("cannot connect to n2 ({}: ", pair.listening[1]));
    assert!(waiting.contains("spinney recover"), "{waiting}");

    let moved = pair.builder(1).advertise(UNRESOLVABLE).open().unwrap();
    wait_until("the new address is known", || {
        pair.cluster(0).members().iter().any(|member| member.peer_addresses == [UNRESOLVABLE])
    });
    pair.store(0).set("/a", "2").unwrap();
    drop(moved);
    let unreachable = problem_with(pair.store(0), &format!("member n2 is unreachable: {UNRESOLVABLE}: "));
    assert!(unreachable.contains("host name"), "{unreachable}");
    let waiting = problem_with(pair.store(0), &format!("cannot connect to n2 ({UNRESOLVABLE}: "));
    assert!(waiting.contains("check DNS") && !waiting.contains("recover"), "{waiting}");
}

#[test]
#[ignore = "long"]
fn a_member_that_a_running_voter_refuses_advises_no_recovery() {
    let mut pair = Members::start(2);
    for store in pair.running() {
        store.set("/a", "1").unwrap();
    }
    pair.stores[1] = None;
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
    let mut trio = Trio::new();
    let leader = trio.leader();
    let [follower, other] = [(leader + 1) % 3, (leader + 2) % 3];
    let before = trio.leader_at(leader);
    trio.disks[follower].set(Syncs::Blocked);
    for_three_elections(|count| {
        trio.stores[other].set("/a", count).unwrap();
        for n in 0..3 {
            assert_eq!(trio.leader_at(n), before, "as member {n} knows");
        }
    });
    // Without the third member, the leader needs the follower's replies, which do not depend on its disk.
    trio.stores[other] = trio.stores[leader].clone();
    for_three_elections(|_| {
        trio.stores[leader].get_latest("/a").unwrap();
        assert_eq!([trio.leader_at(leader), trio.leader_at(follower)], [before; 2]);
    });
    trio.disks[follower].set(Syncs::Normal);
    trio.stores[follower].set("/a", "the last").unwrap();
    assert_eq!([trio.leader_at(leader), trio.leader_at(follower)], [before; 2]);
}

/// Longer than an election timeout, and shorter than keepalives last.
const BUSY_TIME: Duration = Duration::from_millis(2_500);

#[test]
#[ignore = "long"]
fn followers_with_blocked_writes_keep_their_leader() {
    let trio = Trio::with(|builder| builder.request_timeout(Duration::from_secs(60)));
    let leader = trio.leader();
    let before = trio.leader_at(leader);
    let disks = [1, 2].map(|n| &trio.disks[(leader + n) % 3]);
    disks.iter().for_each(|disk| disk.set(Syncs::BlockedWithWrites));
    std::thread::scope(|scope| {
        scope.spawn(|| trio.stores[leader].set("/a", "1").unwrap());
        std::thread::sleep(BUSY_TIME);
        disks.iter().for_each(|disk| disk.set(Syncs::Normal));
    });
    assert!(disks.iter().all(|disk| disk.has_blocked_write()));
    assert_eq!([0, 1, 2].map(|n| trio.leader_at(n)), [before; 3]);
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

    let trio = Trio::with(|builder| builder.request_timeout(Duration::from_secs(60)));
    let leader = trio.leader();
    let before = trio.leader_at(leader);
    let watch = trio.stores[leader].watch("/a").start().unwrap();
    let mut event = pin!(watch.recv_async());
    let waker = Waker::from(Arc::new(SlowWaker));
    assert!(event.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());

    let began = now();
    trio.stores[leader].set("/a", "1").unwrap();
    assert!(began.elapsed() >= BUSY_TIME);
    assert_eq!([0, 1, 2].map(|n| trio.leader_at(n)), [before; 3]);
}

#[test]
#[ignore = "long"]
fn a_leader_with_blocked_writes_sends_no_keepalives() {
    let trio = Trio::new();
    let leader = trio.leader();
    let follower = (leader + 1) % 3;
    let before = trio.leader_at(leader);
    trio.disks[leader].set(Syncs::BlockedWithWrites);
    let _write = trio.stores[follower].put("/a").value("1").submit();
    wait_until("the leader is blocked", || trio.disks[leader].has_blocked_write());

    let began = now();
    wait_until("the leader is missed", || trio.leader_at(follower) != before);
    assert!(began.elapsed() < Duration::from_secs(5) + ELECTION.0 / 2, "keepalives last for 5 s");
}
