//! A lease ends only for its own reasons, and its keys expire together.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use spinney::internals::ledger::{CallId, Input, LeaseId, LeaseKind, Ledger, Now, Output, Target, Time};
use spinney::locks::Lock;
use spinney::{Error, Key, Store, Timestamp};

use super::TIMEOUT;
use crate::support::wait_until;
use crate::{any_store, any_store_with};

/// Short enough to wait for a renewal, which has more than three seconds on a busy machine.
const TTL: Duration = Duration::from_secs(6);

fn deadline(store: &Store, key: impl AsRef<str>) -> Timestamp {
    store.get_latest(key).unwrap().deadline().unwrap()
}

fn acquire(store: &Store, key: &str) -> Lock {
    store.lock(key).ttl(TTL).value("w".repeat(400)).acquire().wait().unwrap()
}

/// Waits until each of `keys` was renewed. Fails if one expires.
fn await_renewal(store: &Store, keys: &[&str]) {
    let before: Vec<_> = keys.iter().map(|key| deadline(store, key)).collect();
    for (key, before) in keys.iter().zip(before) {
        wait_until(format!("{key} is renewed"), || deadline(store, key) > before);
    }
}

#[test]
fn the_keys_of_a_lease_expire_together() {
    let store = any_store();
    let lease = store.lease(Duration::from_secs(900)).wait().unwrap();
    let keys: Vec<String> = (0..40).map(|n| format!("/logins/{n}")).collect();
    let put = |key: &String| {
        let before = store.now();
        wait_until("the time has advanced", || store.now() > before);
        lease.put(key, "ann").wait().unwrap();
    };
    keys[..30].iter().for_each(put);
    assert!(keys[..30].iter().all(|key| deadline(&store, key) == deadline(&store, &keys[0])));

    // In a large lease, a put does not renew the other keys.
    keys[30..].iter().for_each(put);
    let remaining = lease.remaining();
    assert!(store.get(&keys[0]).unwrap().modified() < store.get(&keys[39]).unwrap().created());
    assert!(keys.iter().all(|key| store.get(key).unwrap().ttl_at(store.now()).unwrap() > remaining));
}

#[test]
fn a_put_that_is_too_large_fails_alone() {
    let store = Store::builder().transaction_bytes(4 << 10).open().unwrap();
    let lease = store.lease(TTL).wait().unwrap();
    let put = |n: usize| lease.put(format!("/cache/{n}"), "x".repeat(1_000)).wait();
    let (count, error) = (0..1_000).find_map(|n| Some((n, put(n).err()?))).unwrap();
    assert!(count > 30, "the values of the other keys do not count: {count}");
    assert!(matches!(error, Error::TooLarge { what: "lease", setting: "transaction_bytes", .. }), "{error}");
    let lock = acquire(&store, "/job");
    await_renewal(&store, &["/cache/0", &format!("/cache/{}", count - 1), lock.key()]);
    assert!(lock.is_held() && !lease.remaining().is_zero());
}

#[test]
fn a_lease_with_more_data_than_a_transaction_is_renewed() {
    let store = any_store();
    let (lock, lease) = (acquire(&store, "/job"), store.lease(TTL).wait().unwrap());
    (0..5).for_each(|n| drop(lease.put(format!("/cache/{n}"), vec![0_u8; 1_000_000]).wait().unwrap()));
    await_renewal(&store, &["/cache/0", "/cache/4", lock.key()]);
}

#[test]
fn many_leases_are_renewed_if_transactions_are_small() {
    let store = Store::builder().transaction_bytes(1 << 10).open().unwrap();
    let locks: Vec<Lock> = (0..50).map(|n| acquire(&store, &format!("/jobs/{n}"))).collect();
    let register = |n| crate::support::register(&store, format!("/services/{n}"), "x".repeat(500), TTL);
    let registrations: Vec<_> = (0..50).map(register).collect();
    let keys = locks.iter().map(Lock::key).chain(registrations.iter().map(|here| here.key()));
    await_renewal(&store, &keys.map(|key| key.as_str()).collect::<Vec<_>>());
    assert!(locks.iter().all(Lock::is_held));
}

#[test]
fn a_guard_refuses_no_renewal() {
    let store = any_store();
    let here = crate::support::register(&store, "/app/replicas/1", "10.0.0.1:80", TTL);
    let lock = acquire(&store, "/job");
    let _guard = store.guard("/app", |_| Ok(())).wait().unwrap();
    await_renewal(&store, &[here.key(), lock.key()]);
}

#[test]
fn a_full_tree_refuses_no_renewal_and_no_release() {
    let store = any_store_with(Store::builder().tree_bytes(1 << 20));
    let lock = acquire(&store, "/job");
    let full = (0..100).find_map(|n| store.set(format!("/data/{n}"), vec![0_u8; 100_000]).err());
    assert!(matches!(full, Some(Error::NoSpace { .. })), "{full:?}");
    await_renewal(&store, &[lock.key()]);
    lock.release().wait().unwrap();
    assert!(store.get("/job").is_err());
}

#[test]
fn a_registration_survives_threads_that_set_it() {
    let store = any_store();
    let here = crate::support::register(&store, "/web/1", "starting", TTL);
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| (0..50).for_each(|n| here.set(n).wait().unwrap()));
        }
    });
    await_renewal(&store, &[here.key()]);
    assert_eq!(store.get(here.key()).unwrap().parse(), Some(49));
    assert_eq!(here.lost().wait_timeout(Duration::ZERO).unwrap(), None);
}

/// A process that restarts registers the same key with the same value, perhaps before the old process has
/// exited.
#[test]
fn a_registration_leaves_its_key_to_a_successor_with_the_same_value() {
    let store = any_store();
    let register = || crate::support::register(&store, "/web/1", "10.0.0.1:80", TIMEOUT);
    let (old, _new) = (register(), register());
    let node = store.get("/web/1").unwrap();
    assert!(matches!(old.set("stopping").wait(), Err(Error::LeaseLost { .. })));
    drop(old);
    store.set("/last", "").unwrap();
    assert_eq!(store.get("/web/1").unwrap().created(), node.created());
}

#[test]
fn waiting_puts_do_not_time_out_one_after_the_other() {
    let view = Store::in_memory().view();
    let now = Now {
        time: Time::default(),
        root: view.root().clone(),
        index: view.index(),
        cluster: Default::default(),
        is_mirror: false,
    };
    let (mut ledger, lease, mut outputs) = (Ledger::new(1 << 20), LeaseId(0), Vec::new());
    ledger.step(&now, Input::Open(lease, LeaseKind::Registration, TTL), &mut outputs);
    for call in (0..100).map(CallId) {
        let key = Target::Key(Key::parse("/web/1").unwrap());
        ledger.step(&now, Input::Put(lease, call, key, Vec::new()), &mut outputs);
    }
    let (mut timeouts, mut failures) = (0, 0);
    while let Some(output) = outputs.pop() {
        match output {
            Output::Write(write, _) => {
                timeouts += 1;
                let error = Error::Unavailable { may_have_applied: false, cause: Arc::new(Error::NoLeader) };
                ledger.step(&now, Input::Response(write, Err(error)), &mut outputs);
            }
            Output::Done(_, Err(Error::Unavailable { .. })) => failures += 1,
            output => panic!("{output:?}"),
        }
    }
    assert_eq!((timeouts, failures), (2, 100));
}

#[test]
fn a_release_that_finds_the_queue_full_is_retried() {
    let directory = crate::support::directory();
    let store = Store::builder().dir(directory.path()).queue_bytes(1_000).open().unwrap();
    for _ in 0..3 {
        // The last release is visible before its writes have left the small queue.
        let mut lock = None;
        wait_until("the queue has space", || {
            lock = store.lock("/jobs/a").ttl(Duration::from_secs(900)).acquire().wait().ok();
            lock.is_some()
        });
        let writes: Vec<_> = (0..1_000).map(|n| store.put("/n").value(n).submit()).collect();
        drop(lock);
        writes.into_iter().for_each(|write| drop(write.wait()));
        wait_until("the lock is released", || store.get("/jobs").is_err());
    }
}
