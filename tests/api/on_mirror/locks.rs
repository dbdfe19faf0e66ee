//! Locks and leases on a mirror, whose tree has only some keys and no renewals.

use std::sync::{Arc, Once};
use std::time::Duration;

use spinney::locks::Loss;
use spinney::testing::internals::Proxy;
use spinney::{Error, Store};

use super::{Member, TIMEOUT, assert_not_mirrored};
use crate::support::jobs::{JobThread, LONG_TTL, YEARLY, completed_periods};
use crate::support::{register, wait_until};

/// Shortest TTL on a mirror with default options.
const TTL_MIN: Duration = Duration::from_millis(4_800);

/// Waits until `key` was renewed on the member.
fn await_renewal(member: &Store, key: &str) {
    let before = member.get(key).unwrap().modified();
    wait_until(format!("{key} is renewed"), || member.get(key).unwrap().modified() > before);
}

#[test]

fn a_lock_outside_the_prefixes_is_never_taken_for_free() {
    let member = Member::start();
    let _held = member.store.lock("/jobs/nightly").ttl(10 * TIMEOUT).acquire().wait().unwrap();
    let (mirror, before) = (member.mirror("/jobs/weekly"), member.store.index());
    for key in ["/jobs/nightly", "/jobs"] {
        assert_not_mirrored(mirror.lock(key).try_acquire().wait(), key);
        assert_not_mirrored(mirror.job(key, YEARLY), key);
        assert_not_mirrored(mirror.semaphore(key, 2).acquire().wait(), key);
        assert_not_mirrored(mirror.election(key).campaign("me").wait(), key);
        assert_not_mirrored(mirror.election(key).leaders(), key);
        assert_not_mirrored(mirror.election(key).try_leader(), key);
    }
    assert_eq!(mirror.election("/jobs/weekly").try_leader().unwrap(), None);
    let invalid = mirror.election("/jobs/weekly/\0");
    assert!(matches!(invalid.try_leader(), Err(Error::InvalidKey { .. })));

    assert_not_mirrored(mirror.announce("/web/1", "", TIMEOUT), "/web/1");
    let lease = mirror.lease(TIMEOUT).wait().unwrap();
    assert_not_mirrored(lease.put("/web/1", "").wait(), "/web/1");
    assert_eq!(member.store.index(), before);
    lease.put("/jobs/weekly/note", "").wait().expect("the lease is unharmed");
}

#[test]
fn a_lease_of_a_mirror_outlasts_a_change_of_the_member() {
    let member = Member::start();
    let mirror = member.mirror("/jobs");
    let error = mirror.lease(TTL_MIN - Duration::from_millis(1)).wait().unwrap_err();
    assert!(error.to_string().contains("at least 4.8s"), "{error}");
    assert!(mirror.lease(TTL_MIN).wait().is_ok());
}

#[test]
fn mirrors_and_members_share_one_queue() {
    let member = Member::start();
    let (one, other) = (member.mirror("/jobs/nightly"), member.mirror("/jobs"));
    let first = one.election("/jobs/nightly").campaign("one").wait().unwrap();
    assert!(other.lock("/jobs/nightly").try_acquire().wait().unwrap().is_none());
    assert!(member.store.lock("/jobs/nightly").try_acquire().wait().unwrap().is_none());
    assert_eq!(other.election("/jobs/nightly").try_leader().unwrap().unwrap().token, first.token());

    let second = other.lock("/jobs/nightly").acquire();
    let second = std::thread::spawn(move || second.wait().unwrap());
    wait_until("the second waits", || one.list("/jobs/nightly").unwrap().len() == 2);
    member.store.delete(first.key()).unwrap();
    assert!(matches!(first.lost().wait(), Ok(Loss::Deleted { .. })));
    second.join().unwrap().release().wait().unwrap();
    assert!(member.store.get("/jobs/nightly").is_err());
}

#[test]
fn a_replica_registers_the_only_key_that_it_mirrors() {
    let member = Member::start();
    let mirror = member.mirror("/services/web/7");
    let here = register(&mirror, "/services/web/7", "starting", TTL_MIN);
    here.set("ready").wait().unwrap();
    member.store.remove("/services").recursive().send().unwrap();
    wait_until("it is back", || {
        member.store.get("/services/web/7").is_ok_and(|node| node.value() == b"ready")
    });
    drop(here);
    wait_until("it is gone", || member.store.get("/services/web/7").is_err());
}

/// The mirror's tree does not show the renewal, so only the refused condition tells the index.
#[test]
fn a_key_that_another_client_has_renewed_is_still_written_and_released() {
    let member = Member::start();
    let mirror = member.mirror("/jobs");
    let renew = |key: &str| member.store.put(key).refresh().ttl(10 * TIMEOUT).send().unwrap();
    let here = register(&mirror, "/jobs/runner", "idle", 10 * TIMEOUT);
    renew("/jobs/runner");
    here.set("busy").wait().unwrap();

    let lock = mirror.lock("/jobs/nightly").ttl(10 * TIMEOUT).acquire().wait().unwrap();
    renew(lock.key());
    lock.release().wait().unwrap();
    assert!(member.store.get("/jobs/nightly").is_err());
}

#[test]
#[ignore = "long"]
fn a_lock_survives_the_lost_response_of_a_renewal() {
    let member = Member::start();
    let (mirror, proxy) = member.mirror_behind_proxy("/jobs");
    let lock = mirror.lock("/jobs/nightly").ttl(Duration::from_secs(12)).acquire().wait().unwrap();
    proxy.downstream().freeze();
    await_renewal(&member.store, lock.key());
    proxy.cut();
    wait_until("the mirror has no member", || mirror.status().mirror.unwrap().member.is_none());
    proxy.heal();
    (0..3).for_each(|_| await_renewal(&member.store, lock.key()));
    assert!(lock.is_held());
}

#[test]
#[ignore = "long"]
fn a_partitioned_mirror_loses_its_lock_before_the_next_holder_gets_it() {
    let member = Member::start();
    let (mirror, proxy) = member.mirror_behind_proxy("/jobs");
    let lock = mirror.lock("/jobs/nightly").ttl(TTL_MIN).acquire().wait().unwrap();
    proxy.cut();
    let _next = member.store.lock("/jobs/nightly").acquire().wait_timeout(TIMEOUT).unwrap().unwrap();
    assert!(!lock.is_held() && mirror.get(lock.key()).is_ok(), "only its own clock can tell it");
    assert_eq!(lock.lost().wait().unwrap(), Loss::Expired);
    proxy.heal();
    assert!(matches!(mirror.txn().check_held(&lock).commit(), Err(Error::CompareFailed { .. })));
}

#[test]
fn locks_end_when_the_cluster_is_restored() {
    let member = Member::start();
    let (mirror, proxy) = member.mirror_behind_proxy("/jobs");
    let lock = mirror.lock("/jobs/nightly").ttl(10 * TIMEOUT).acquire().wait().unwrap();
    let (mut backup, directory) = (Vec::new(), crate::support::directory());
    member.store.backup(&mut backup).unwrap();
    Store::restore(&backup[..], directory.path()).unwrap();
    let restored = Member::serve(Store::open(directory.path()).unwrap());
    proxy.retarget(restored.server.addresses()[0]);
    drop(member);
    assert_eq!(lock.lost().wait_timeout(TIMEOUT).unwrap(), Some(Loss::Expired));
    assert!(restored.store.get(lock.key()).is_ok(), "the key alone would not tell");
}

#[test]
fn a_registration_replaces_the_key_of_its_predecessor_again_after_a_restore() {
    let member = Member::start();
    let _yesterday = register(&member.store, "/web/1", "old", LONG_TTL);
    let (mut backup, directory) = (Vec::new(), crate::support::directory());
    member.store.backup(&mut backup).unwrap();
    let (mirror, proxy) = member.mirror_behind_proxy("/web");
    let here = register(&mirror, "/web/1", "new", TTL_MIN);

    Store::restore(&backup[..], directory.path()).unwrap();
    let restored = Member::serve(Store::open(directory.path()).unwrap());
    proxy.retarget(restored.server.addresses()[0]);
    drop(member);
    wait_until("the key is back", || restored.store.get("/web/1").is_ok_and(|node| node.value() == b"new"));
    wait_until("no problem is left", || here.problem().is_none());
}

#[test]
fn a_key_that_is_announced_during_an_outage_appears_afterwards() {
    let member = Member::start();
    let proxy = Proxy::start(member.server.addresses()[0]);
    let url = format!("http://{}", proxy.address());
    let connect = || Store::connector([&url]).request_timeout(Duration::from_secs(1)).connect().ok();
    let mirror = (0..60).find_map(|_| connect()).unwrap();
    proxy.cut();
    wait_until("the mirror has no member", || mirror.status().mirror.unwrap().member.is_none());

    // The second write is submitted later, so the first attempt of the registration has failed, too.
    let here = mirror.announce("/web/1", "10.0.0.1:80", TIMEOUT).unwrap();
    assert!(mirror.set("/other", "").is_err());
    assert!(here.problem().unwrap().contains("waiting for the store"));

    proxy.heal();
    wait_until("the key appears", || member.store.get("/web/1").is_ok());
}

#[test]
fn a_job_finds_out_that_its_commit_was_applied_although_the_response_was_lost() {
    let member = Member::start();
    let (mirror, proxy) = member.mirror_behind_proxy("/job");
    let proxy = Arc::new(proxy);
    let link = Arc::clone(&proxy);
    let first_run = Once::new();
    let replica = JobThread::start(&mirror, "every 100ms".parse().unwrap(), LONG_TTL, move |_| {
        first_run.call_once(|| link.downstream().freeze());
        Ok(())
    });

    wait_until("the commit is applied", || !completed_periods(&member.store).is_empty());
    proxy.cut();
    wait_until("the mirror has no member", || mirror.status().mirror.unwrap().member.is_none());
    proxy.heal();

    wait_until("the job continues", || completed_periods(&member.store).len() >= 2);
    assert!(!replica.has_reported("may run again"));
    mirror.close();
    replica.join().unwrap();
}
