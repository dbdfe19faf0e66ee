//! Guards: bad edits are refused on every write path, also if they are made concurrently.

use std::thread;
use std::time::Duration;

use crossbeam_channel::{Sender, bounded};
use spinney::settings::Guard;
use spinney::{Error, Node, Store};

use crate::any_store;
use crate::support::{Random, wait_until};

/// Refuses a directory whose values have a sum over 100.
fn check(dir: Option<&Node>) -> Result<(), String> {
    let sum: u32 = dir.into_iter().flat_map(Node::descendants).filter_map(|node| node.parse::<u32>()).sum();
    if sum > 100 { Err(format!("the sum is {sum}")) } else { Ok(()) }
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, Error>, expected: &str) {
    let Err(Error::Refused { key, reason }) = &result else { panic!("{result:?}") };
    assert_eq!((key.as_str(), reason.as_str()), ("/quota", expected));
}

#[test]
fn every_way_to_write_is_checked() {
    let store = any_store();
    let guard = store.guard("/quota", check).wait().unwrap();
    store.set("/quota/a", 60).unwrap();
    let sum = "the sum is 110";
    assert_refused(store.set("/quota/b", 50), sum);
    assert_refused(store.put("/quota/b").value(50).submit().wait(), sum);
    assert_refused(store.create_in_order("/quota/queue", 50), sum);
    assert_refused(store.txn().set("/other", 1).set("/quota/b", 50).commit(), sum);
    assert_refused(store.txn().set("/quota/b", 50).submit().wait(), sum);
    assert_refused(store.txn().set("/quota/b", 50).advance_index(1_000).commit(), sum);
    assert_refused(store.txn().set("/quota/b", 50).dry_run().wait(), sum);
    assert!(store.get("/other").is_err() && store.list("/quota").unwrap().len() == 1);

    // The errors and results of other writes stay the same.
    assert!(matches!(store.delete("/quota/b"), Err(Error::KeyNotFound { .. })));
    assert!(matches!(store.put("/quota/a").value(1).if_absent().send(), Err(Error::KeyExists { .. })));
    let failed = store.txn().check("/quota").absent().set("/quota/a", 1).commit();
    assert!(matches!(failed, Err(Error::CompareFailed { key, .. }) if key == "/quota"));
    let change = store.put("/quota/a").value(50).if_value(60).send().unwrap();
    assert_eq!(change.prev_node.as_ref().and_then(|node| node.parse()), Some(60));
    store.set("/quota/b", 50).unwrap();
    store.remove("/quota").recursive().send().unwrap();
    drop(guard);
    store.set("/quota/b", 500).unwrap();
}

#[test]
fn a_bad_directory_can_be_repaired_step_by_step() {
    let store = any_store();
    store.txn().set("/quota/a", 200).set("/quota/b", 200).commit().unwrap();
    let _guard = store.guard("/quota", check).wait().unwrap();
    store.set("/quota/a", 10).unwrap();
    store.set("/quota/b", 10).unwrap();
    assert_refused(store.set("/quota/b", 100), "the sum is 110");
}

#[test]
fn an_expiry_cannot_change_a_guarded_directory() {
    let store = any_store();
    let _guard = store.guard("/top/quota", check).wait().unwrap();
    let ttl = Duration::from_secs(5);
    let refused = store.put("/top/quota/a").value(1).ttl(ttl).send().unwrap_err();
    assert!(refused.to_string().contains("cannot have a TTL"), "{refused}");
    assert!(store.put("/top").dir().ttl(ttl).send().is_err());
    store.put("/top/other").value(1).ttl(ttl).send().unwrap();
}

#[test]
fn a_check_that_panics_or_writes_refuses_the_edit() {
    let store = any_store();
    let weak = store.downgrade();
    let _guard = store
        .guard("/quota", move |dir| {
            assert!(dir.is_none_or(|dir| dir.children().count() < 2), "on purpose");
            match weak.upgrade().map(|store| store.set("/quota/x", 1)) {
                Some(Err(Error::InvalidRequest { .. })) => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .wait()
        .unwrap();
    store.set("/quota/a", 1).unwrap();
    assert_refused(store.set("/quota/b", 1), "the check panicked");
    store.set("/quota/a", 2).unwrap();
}

#[test]
fn guarded_writes_of_a_thread_keep_their_order() {
    let store = any_store();
    let _guard = store.guard("/quota", check).wait().unwrap();
    for n in 0..100 {
        let submitted: Vec<_> = (0..n % 4).map(|_| store.put("/quota/a").value(1).submit()).collect();
        store.set("/quota/a", 2).unwrap();
        assert!(submitted.iter().all(|write| write.is_done()));
        assert_eq!(store.get("/quota/a").unwrap().parse(), Some(2));
    }
}

/// Guards `/quota` with a [`check`] that blocks until the sender is dropped.
fn blocked_guard(store: &Store) -> (Guard, Sender<()>) {
    let (release, released) = bounded(0);
    let blocked_check = move |dir: Option<&Node>| {
        if dir.is_some() {
            let _ = released.recv();
        }
        check(dir)
    };
    (store.guard("/quota", blocked_check).wait().unwrap(), release)
}

#[test]
fn writes_keep_their_order_when_the_guard_is_dropped() {
    let store = any_store();
    let (guard, release) = blocked_guard(&store);
    let first = store.put("/quota/a").value(1).submit();
    let refused = store.put("/quota/a").value(101).submit();
    drop(guard);
    let last = store.put("/quota/a").value(200).submit();

    // A write that had bypassed the guard's queue would be done after this write.
    store.set("/other", 1).unwrap();
    drop(release);

    first.wait().unwrap();
    last.wait().unwrap();
    assert_eq!(store.get("/quota/a").unwrap().parse(), Some(200));
    assert_refused(refused.wait(), "the sum is 101");
}

#[test]
fn a_new_guard_lets_no_write_overtake_the_queue_of_a_closing_store() {
    let store = Store::in_memory();
    thread::scope(|scope| {
        let (guard, _release) = blocked_guard(&store);
        let _queued = store.put("/quota/a").value(1).submit();
        scope.spawn(|| store.close());
        wait_until("the store refuses writes", || store.put("/quota/a").value(1).submit().is_done());

        drop(guard);
        let _new_guard = store.guard("/quota", check).wait();
        let result = store.set("/quota/a", 2);
        assert!(matches!(result, Err(Error::Closed)), "{result:?}");
    });
}

/// Otherwise the queue would never empty under load, and the directory would stay at one write per fsync.
#[test]
#[cfg(feature = "testing")]
fn a_write_after_a_dropped_guard_leaves_the_queue_before_its_fsync() {
    use spinney::testing::internals::{FaultyDisk, Syncs};

    let directory = tempfile::tempdir().unwrap();
    let disk = FaultyDisk::open(directory.path()).unwrap();
    let store = spinney::internals::open_on(std::sync::Arc::new(disk.clone()), Store::builder()).unwrap();
    let _other_guard = store.guard("/other", check).wait().unwrap();
    let (guard, release) = blocked_guard(&store);
    disk.set_syncs(Syncs::Blocked);

    let _refused = store.put("/quota/a").value(101).submit();
    drop(guard);
    let unguarded = store.put("/quota/a").value(200).submit();
    drop(release);
    let next_in_queue = store.put("/other/a").value(101).submit().wait_timeout(Duration::from_secs(30));
    let was_acknowledged = unguarded.is_done();
    disk.set_syncs(Syncs::Normal);

    assert!(matches!(next_in_queue, Ok(Err(Error::Refused { .. }))), "{next_in_queue:?}");
    assert!(!was_acknowledged);
    unguarded.wait().unwrap();
}

#[test]
fn edits_at_the_same_time_cannot_store_a_bad_combination() {
    let store = any_store();
    let _guard = store.guard("/quota", check).wait().unwrap();
    let watch = store.watch("/quota").recursive().start().unwrap();
    thread::scope(|scope| {
        for seed in 1..=4 {
            let store = &store;
            scope.spawn(move || {
                let mut random = Random::new(seed);
                for _ in 0..50 {
                    match store.set(format!("/quota/{}", random.below(6)), random.below(60)) {
                        Ok(_) | Err(Error::Refused { .. }) => {}
                        Err(error) => panic!("{error}"),
                    }
                }
            });
        }
    });
    let mut values = std::collections::BTreeMap::new();
    for event in watch.try_iter() {
        let change = event.change().unwrap();
        values.insert(change.key().clone(), change.node.parse::<u32>().unwrap());
        assert!(values.values().sum::<u32>() <= 100, "{values:?}");
    }
    assert!(values.len() == 6);
}

#[test]
fn the_affected_guards_run_once_each_in_the_order_in_which_they_were_added() {
    let store = Store::in_memory();
    store.set("/a/x/y/key", 1).unwrap();
    let (sender, calls) = crossbeam_channel::unbounded();
    let _guards = ["/z", "/a/x/y", "/a/x.old", "/a", "/b", "/z", "/"].map(|dir| {
        let sender = sender.clone();
        store.guard(dir, move |_| sender.send(dir).map_err(|error| error.to_string())).wait().unwrap()
    });

    store.txn().remove("/a/x", |delete| delete.recursive()).set("/z/1", 1).set("/z/2", 2).commit().unwrap();
    assert_eq!(Vec::from_iter(calls.try_iter()), ["/z", "/a/x/y", "/a", "/z", "/"]);
}

#[test]
fn a_guard_checks_the_pushes_of_a_queue_and_lets_its_workers_work() {
    for dir in ["/shop/mail", "/shop"] {
        let store = any_store();
        let queue = store.queue::<u32>("/shop/mail").unwrap();
        let claim = || queue.claim().wait_timeout(Duration::from_secs(60)).unwrap().unwrap();
        (1..=3).for_each(|number| queue.push(&number).wait().unwrap());
        let running = claim();
        let _guard = store.guard(dir, check).wait().unwrap();

        assert!(matches!(queue.push(&101).wait(), Err(Error::Refused { .. })));
        queue.task(&4).id("a/b").group("g").push().wait().unwrap();
        store.transact(|txn| txn.finish(&running)).wait().unwrap();

        claim().release().wait().unwrap();
        drop(claim());
        let held = claim();
        assert_eq!((*held.task(), held.attempts()), (2, 2));
        store.transact(|txn| txn.retry(&held, Duration::from_hours(1))).wait().unwrap();
        let held = claim();
        store.transact(|txn| txn.fail(&held, "no")).wait().unwrap();
        assert!(queue.retry(held.id()).wait().unwrap());

        let held = claim();
        let refused = store.transact(|txn| txn.finish(&held).and_then(|()| txn.push(&queue, &101))).wait();
        assert!(matches!(refused, Err(Error::Refused { .. })), "{refused:?}");
        let with_ttl = store.put("/shop/mail/workers/mine").ttl(Duration::from_hours(1)).send();
        assert!(matches!(with_ttl, Err(Error::Refused { .. })), "{with_ttl:?}");
    }
}

#[test]
fn a_guard_that_refuses_everything_ends_no_claim() {
    let store = Store::in_memory();
    let queue = store.queue::<u32>("/mail").unwrap().with_claim_ttl(Duration::from_secs(3));
    queue.push(&1).wait().unwrap();
    let _guard = store.guard("/mail", |_| Err("frozen".to_owned())).wait().unwrap();

    let held = queue.claim().wait().unwrap();
    let is_renewed = |worker: &Node| worker.modified() > worker.created();
    wait_until("the claim is renewed", || {
        store.get(held.lock().key()).is_ok_and(|worker| is_renewed(&worker))
    });
    held.release().wait().unwrap();
    assert_eq!(queue.counts().unwrap().ready, 1);
}

#[test]
fn busy_workers_fail_no_guarded_write() {
    let store = any_store();
    let queue = store.queue::<u32>("/mail").unwrap();
    let _guard = store.guard("/mail", check).wait().unwrap();
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for _ in 0..25 {
                    queue.push(&0).wait().unwrap();
                    let held = queue.claim().wait().unwrap();
                    store.transact(|txn| txn.finish(&held)).wait().unwrap();
                }
            });
        }
    });
    assert!(queue.is_empty());
}
