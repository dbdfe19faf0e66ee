//! Registrations and v3 leases outlast an outage that is longer than their TTL. Locks and plain TTLs do not.

use std::thread::{self, sleep};
use std::time::Duration;

use spinney::Store;
use spinney::internals::tree::v3::Action;
use spinney::locks::Loss;
use spinney::testing::Cluster;

use crate::support::{
    directory, register, retry_while_locked, small_builder, v3, wait_until, with_quick_sizes,
};

/// A TTL that leaves a busy machine time to renew.
const TTL: Duration = Duration::from_secs(8);
const OUTAGE: Duration = Duration::from_secs(9);

fn write_leased_key(store: &Store, ttl: Duration) {
    v3::run(store, Action::Grant { id: 1, ttl_s: ttl.as_secs() });
    v3::write(store, v3::put_with_lease("/services/leased", "up", 1));
}

fn registrations_outlast(outage: fn(&Cluster)) {
    let cluster = Cluster::start_with(3, with_quick_sizes).unwrap();
    wait_until("v3 is enabled", || cluster.store(0).enable_v3().is_ok());
    let mirror = cluster.mirror().unwrap();
    let store = mirror.store();
    let _here = register(&store, "/services/registered", "up", TTL);
    let lock = store.lock("/job").ttl(TTL).acquire().wait().unwrap();
    store.put("/plain").ttl(TTL).send().unwrap();
    write_leased_key(&cluster.store(0), TTL);
    wait_until("the mirror has both services", || store.get("/services/leased").is_ok());
    let registered = store.get("/services/registered").unwrap();
    let watch = store.watch("/services").recursive().start().unwrap();

    outage(&cluster);

    let member = cluster.store(0);
    wait_until("the lease is renewed", || {
        v3::try_run(&member, Action::Renew { id: 1 }).is_ok_and(|response| response.ttl_s == TTL.as_secs())
    });
    assert!(member.get("/services/leased").is_ok());
    assert!(member.get("/plain").is_err() && member.get(lock.key()).is_err());
    assert_eq!(lock.lost().wait().unwrap(), Loss::Expired);

    // The registration continues with the same node, so no reader can have missed it in between.
    let recovered_at = member.view().index();
    let current = || member.get("/services/registered").unwrap();
    wait_until("the registration is renewed", || current().modified() > recovered_at);
    assert_eq!(current().created(), registered.created());

    wait_until("the mirror has caught up", || store.get("/plain").is_err());
    assert_eq!(store.get("/services/registered").unwrap().created(), registered.created());
    for event in watch.try_iter() {
        assert!(event.change().is_none_or(|change| change.key() != registered.key()), "{event:?}");
    }
}

#[test]
#[ignore = "long"]
fn registrations_outlast_a_restart_of_all_members() {
    registrations_outlast(|cluster| {
        for member in 0..3 {
            cluster.kill(member);
        }
        sleep(OUTAGE);

        // One member stays down. The others start together, because each waits for a quorum.
        thread::scope(|scope| {
            for member in 0..2 {
                scope.spawn(move || cluster.restart(member, false).unwrap());
            }
        });
    });
}

#[test]
#[ignore = "long"]
fn registrations_outlast_the_loss_of_the_quorum() {
    registrations_outlast(|cluster| {
        cluster.kill(1);
        cluster.kill(2);
        sleep(OUTAGE);
        cluster.restart(1, false).unwrap();
    });
}

#[test]
#[ignore = "long"]
fn registrations_outlast_a_pause_of_all_members() {
    registrations_outlast(|cluster| {
        for member in 0..3 {
            cluster.freeze(member, OUTAGE, false);
        }
        sleep(OUTAGE);
    });
}

#[test]
#[ignore = "long"]
fn a_registration_that_is_dropped_during_an_outage_is_deleted_afterwards() {
    let timeout = Duration::from_secs(1);
    let cluster =
        Cluster::start_with(3, move |member| with_quick_sizes(member).request_timeout(timeout)).unwrap();
    let store = cluster.store(0);
    let here = store.announce("/web/1", "up", TTL).unwrap();
    wait_until("the key is written", || here.problem().is_none());
    cluster.kill(1);
    cluster.kill(2);
    let watch = store.watch("/web/1").start().unwrap();

    // Wait until no leader is left that would keep the deletion in its log.
    wait_until("writes are refused", || store.set("/a", 1).is_err_and(|error| !error.may_have_applied()));
    drop(here);
    sleep(OUTAGE + timeout);

    cluster.restart(1, false).unwrap();
    wait_until("the key is gone", || store.get("/web/1").is_err());
    let removal = watch
        .iter()
        .find_map(|event| event.change().map(|change| change.action).filter(|action| action.is_removal()));
    assert_ne!(removal.unwrap(), spinney::Action::Expire);
}

#[test]
#[ignore = "long"]
fn a_lease_outlasts_the_restart_of_a_store_without_a_cluster() {
    let directory = directory();
    let store = v3::open(small_builder().dir(directory.path()));
    write_leased_key(&store, TTL);
    store.put("/plain").ttl(TTL).send().unwrap();
    drop(store);
    sleep(OUTAGE);

    let store = retry_while_locked(|| small_builder().dir(directory.path()).open()).unwrap();
    wait_until("the plain key has expired", || store.get("/plain").is_err());
    assert_eq!(v3::run(&store, Action::Renew { id: 1 }).ttl_s, TTL.as_secs());
    assert!(store.get("/services/leased").is_ok());
}
