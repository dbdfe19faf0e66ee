//! Locks of mirrors, and writes with an unknown outcome, while members and links fail.

use std::thread::sleep;
use std::time::Duration;

use spinney::Error;
use spinney::locks::Lock;
use spinney::testing::{Cluster, Mirror};

use crate::support::{now, wait_until, with_quick_sizes};

/// Minimum TTL on a mirror with default options.
const TTL_MIN: Duration = Duration::from_millis(4_800);

/// TTL that leaves a busy machine time for a change of the member.
const TTL: Duration = Duration::from_secs(12);

fn start() -> Cluster {
    Cluster::start_with(3, with_quick_sizes).unwrap()
}

fn try_lock(mirror: &Mirror, ttl: Duration) -> Option<Lock> {
    mirror.store().lock("/job").ttl(ttl).try_acquire().wait().unwrap()
}

#[test]
#[ignore = "long"]
fn a_holder_that_is_partitioned_has_lost_its_lock_before_the_next_one_gets_it() {
    let cluster = start();
    let [first, second] = [(); 2].map(|()| cluster.mirror().unwrap());
    let old = try_lock(&first, TTL_MIN).unwrap();
    assert!(try_lock(&second, TTL_MIN).is_none());
    first.isolate();
    let new = second.store().lock("/job").ttl(TTL).acquire().wait().unwrap();
    assert!(!old.is_held() && new.token() > old.token());
    assert!(first.store().get(old.key()).is_ok(), "a mirror expires nothing by itself");

    cluster.heal();
    wait_until("the first mirror has the new holder", || first.store().get(new.key()).is_ok());
    let late = first.store().txn().check_held(&old).set("/result", "old").commit();
    assert!(late.is_err() && !old.is_held() && new.is_held());
}

/// Lets the member of a holder fail. The lock has to outlast the TTL of its last renewal before that.
fn a_lock_outlasts(fault: impl Fn(&Cluster, usize)) {
    let cluster = start();
    let mirror = cluster.mirror().unwrap();
    let (lock, member) = (try_lock(&mirror, TTL).unwrap(), mirror.member().unwrap());
    let failed = now();
    fault(&cluster, member);
    while failed.elapsed() < TTL + Duration::from_secs(1) {
        assert!(lock.is_held(), "lost after {:?}", failed.elapsed());
        sleep(Duration::from_millis(20));
    }
    assert_ne!(mirror.member(), Some(member));
    assert!(cluster.store((member + 1) % 3).get_latest(lock.key()).is_ok());
}

#[test]
#[ignore = "long"]
fn a_lock_outlasts_the_death_of_its_member() {
    a_lock_outlasts(Cluster::kill);
}

#[test]
#[ignore = "long"]
fn a_lock_outlasts_a_pause_of_its_member() {
    a_lock_outlasts(|cluster, member| cluster.freeze(member, 2 * TTL, false));
}

#[test]
#[ignore = "long"]
fn a_lock_outlasts_the_isolation_of_its_member() {
    a_lock_outlasts(|cluster, member| cluster.isolate(&[member]));
}

#[test]
fn a_killed_mirror_keeps_its_lock_and_a_closed_one_does_not() {
    let cluster = Cluster::start_with(1, with_quick_sizes).unwrap();
    let [closed, killed, third] = [(); 3].map(|()| cluster.mirror().unwrap());
    let ttl = Duration::from_secs(600);
    let _released = try_lock(&closed, ttl).unwrap();
    closed.store().close();
    let kept = killed.store().lock("/job").ttl(ttl).acquire().wait().unwrap();
    killed.kill();
    drop(kept);
    assert!(try_lock(&third, ttl).is_none());
}

#[test]
#[ignore = "long"]
fn a_shutdown_retries_a_release_if_its_member_dies() {
    let cluster = start();
    let mirror = cluster.mirror().unwrap();
    let lock = try_lock(&mirror, Duration::from_secs(600)).unwrap();
    let (store, member) = (mirror.store(), mirror.member().unwrap());

    cluster.freeze(member, TTL, false);
    let began = now();
    let shutdown = std::thread::spawn(move || store.shutdown().wait().map(|()| began.elapsed()));
    lock.lost().wait().unwrap();
    // Let the release reach the frozen member.
    sleep(Duration::from_millis(100));
    cluster.kill(member);

    // On a busy machine, the shutdown may give up, but only after its two seconds.
    if shutdown.join().unwrap().unwrap() < Duration::from_secs(2) {
        let other = cluster.store((member + 1) % 3);
        wait_until("the lock is free", || {
            matches!(other.get_latest(lock.key()), Err(Error::KeyNotFound { .. }))
        });
    }
}

/// A member is frozen with an unread write, and continues before or after the end of its fence.
#[test]
#[ignore = "long"]
fn a_write_in_a_frozen_member_does_not_undo_a_later_one() {
    std::thread::scope(|scope| {
        for (pause, clocks_stop) in [(4, false), (16, false), (16, true)] {
            scope.spawn(move || {
                let (cluster, pause) = (start(), Duration::from_secs(pause));
                let mirror = cluster.mirror().unwrap();
                let (store, member) = (mirror.store(), mirror.member().unwrap());
                let frozen = now();
                cluster.freeze(member, pause, clocks_stop);
                let first = store.set("/a", "first");
                assert!(
                    matches!(first, Ok(_) | Err(Error::Unavailable { may_have_applied: true, .. })),
                    "{first:?}"
                );
                wait_until("the second write succeeds", || store.set("/a", "second").is_ok());
                sleep(pause.saturating_sub(frozen.elapsed()));
                wait_until("the member works again", || cluster.store(member).set("/b", 1).is_ok());
                sleep(Duration::from_secs(1));
                assert_eq!(store.get_latest("/a").unwrap().text(), Some("second"), "{pause:?} {clocks_stop}");
            });
        }
    });
}
