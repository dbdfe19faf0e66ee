//! Expiry of keys: automatic, in order, never early, and the same after a restart.

#[cfg(target_os = "linux")]
use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crate::support::{
    NEW_STORE_INDEX, Random, directory, quick_and_long, retry_while_locked, small_builder, wait_until,
};
#[cfg(target_os = "linux")]
use crate::support::{in_own_process, store_threads};
use spinney::{Action, Change, Error, Event, Store, Timestamp, Watch};

const LONG: Duration = Duration::from_secs(3600);

fn millis(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Returns the next change. It must be an expiry that is not earlier than the node's deadline.
fn next_expiry(watch: &Watch) -> Arc<Change> {
    match watch.recv_timeout(Duration::from_secs(30)) {
        Ok(Event::Change(change)) => {
            assert_eq!(change.action, Action::Expire);
            let deadline = deadline_of(&change);
            assert!(deadline <= change.time, "{change:?} is early by {:?}", deadline.since(change.time));
            change
        }
        other => panic!("{other:?}"),
    }
}

fn deadline_of(expired: &Change) -> Timestamp {
    expired.prev_node.as_ref().unwrap().deadline().unwrap()
}

#[test]
fn keys_expire_in_order_of_deadline_and_age_and_never_early() {
    let store = Store::in_memory();
    let mut random = Random::new(7);
    let mut expected = Vec::new();
    for n in 0..300 {
        // No key expires before the last one is written, also on a busy machine.
        let ttl = millis(2000 + random.below(700));
        let change = store.put(format!("/{n}")).value(n).ttl(ttl).send().unwrap();
        let deadline = change.node.deadline().unwrap();
        assert_eq!(deadline, change.time.after(ttl));
        expected.push((deadline, change.node.created(), change.key().to_string()));
    }
    let watch = store.watch("/").recursive().buffer(1000).since(NEW_STORE_INDEX + 301).start().unwrap();
    expected.sort();
    for (deadline, created, key) in expected {
        let change = next_expiry(&watch);
        assert_eq!(*change.key(), *key, "created at {created}");
        assert_eq!(deadline_of(&change), deadline);
        assert!(change.node.value().is_empty(), "an expired node has no value");
        assert!(store.get(&key).is_err(), "the node is removed before the event is sent");
    }
    assert_eq!(
        (store.status().timers, store.status().files, store.index().get()),
        (0, 0, NEW_STORE_INDEX + 600)
    );
}

fn readers_see_many_keys_expire_in_order(many: u64) {
    let store = Store::in_memory();
    let key = |n: u64| format!("/many/{n}");
    // All nodes have the same deadline, so they expire in the order of their age.
    let transaction =
        (0..many).fold(store.txn(), |txn, n| txn.put(key(n), |put| put.value("v").ttl(millis(700))));
    // The watch starts first: on a busy machine, the transaction may take longer than the TTL.
    let base = store.index().get() + many;
    let watch = store.watch("/many").recursive().since(base + 1).buffer(many as usize).start().unwrap();
    let deadline = transaction.commit().unwrap()[0].node.deadline().unwrap();
    wait_until("the deadline is near", || deadline.since(store.now()) < millis(50));
    let mut gone = 0;
    while gone < many {
        let view = store.view();
        let left = many - (view.index().get() - base);
        assert!(left <= many - gone, "no expired node reappears");
        gone = many - left;
        assert_eq!(view.list("/many").unwrap().len() as u64, left);
        assert!(gone == 0 || view.get(key(gone - 1)).is_err());
        assert!(left == 0 || view.get(key(gone)).is_ok());
    }
    for n in 0..many {
        assert_eq!(*next_expiry(&watch).key(), *key(n));
    }
    assert!(watch.try_recv().is_err(), "each node has one event");
}

quick_and_long!(readers_see_many_keys_expire_in_order, 4_000, 20_000);

#[test]
fn an_expired_lock_is_free_for_the_next_command() {
    let store = Store::in_memory();
    let take = |holder: usize| store.put("/lock").value(holder).ttl(millis(20)).if_absent().send();
    let mut held = take(0).unwrap();
    let mut holders = 1;
    while holders < 15 {
        match take(holders) {
            Ok(taken) => {
                assert!(held.node.deadline().unwrap() <= taken.time, "the lock has two holders");
                assert!(taken.index() > held.index().next(), "the expiry has an index of its own");
                holders += 1;
                held = taken;
            }
            // The write was refused at a log time before the deadline. A refusal after the deadline would be
            // a bug.
            Err(Error::KeyExists { .. }) => {
                let view = store.view();
                assert!(view.get("/lock").is_err() || view.time() < held.node.deadline().unwrap());
            }
            Err(other) => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_lock_has_one_holder_at_a_time() {
    let store = Store::in_memory();
    thread::scope(|scope| {
        for holder in 0..4 {
            let store = &store;
            scope.spawn(move || {
                let mut held = 0;
                while held < 5 {
                    let taken = store.put("/lock").value(holder).ttl(millis(15)).if_absent().send();
                    held += usize::from(taken.is_ok());
                    thread::yield_now();
                }
            });
        }
    });
    let watch = store.watch("/lock").since(1).start().unwrap();
    let changes: Vec<_> = watch.try_iter().filter_map(|event| event.change().cloned()).collect();
    let mut held_until = None;
    for change in changes {
        match change.action {
            Action::Create => {
                assert!(held_until.is_none(), "the lock has two holders");
                held_until = change.node.deadline();
            }
            Action::Expire => assert!(change.time >= held_until.take().unwrap()),
            other => panic!("{other}"),
        }
    }
}

#[test]
fn keys_that_were_due_while_closed_expire_once_after_opening() {
    let directory = directory();
    let mut random = Random::new(3);
    let open = || retry_while_locked(|| small_builder().dir(directory.path()).open()).unwrap();
    let store = open();
    store.put("/later").value(1).ttl(LONG).send().unwrap();
    // In one transaction, so that a slow disk lets no key expire before the last one is written.
    let transaction = (0..100).fold(store.txn(), |txn, n| {
        txn.put(format!("/{n}"), |put| put.value(n).ttl(millis(1500 + random.below(200))))
    });
    let changes = transaction.commit().unwrap();
    let index = changes.last().unwrap().index();
    let mut expected: Vec<_> = changes
        .iter()
        .map(|change| (change.node.deadline().unwrap(), change.node.created(), change.key().to_string()))
        .collect();
    drop(store);
    thread::sleep(millis(1800));

    expected.sort();
    let store = open();
    let watch = store.watch("/").recursive().since(index.next()).buffer(500).start().unwrap();
    for (_, _, key) in &expected {
        let change = next_expiry(&watch);
        assert_eq!(*change.key(), **key);
    }
    assert_eq!(store.index().get(), index.get() + expected.len() as u64);
    assert!(watch.try_recv().is_err(), "each node has one event");
    let left = store.view();
    drop(store);

    let again = open();
    assert_eq!(again.index(), left.index(), "no node expires twice");
    assert!(left.diff(&again.view()).is_empty());
    let watch = again.watch("/").recursive().since(index.next()).buffer(500).start().unwrap();
    let expired: Vec<_> = watch.try_iter().map(|event| event.change().unwrap().key().to_string()).collect();
    assert_eq!(expired, expected.into_iter().map(|(_, _, key)| key).collect::<Vec<_>>());
    assert_eq!(again.get("/later").unwrap().deadline(), left.get("/later").unwrap().deadline());
}

#[test]
fn refreshing_renews_the_ttl_without_an_event() {
    let store = Store::in_memory();
    let ttl = millis(2000);
    store.put("/kept").value("v").ttl(ttl).send().unwrap();
    store.put("/left").value("v").ttl(ttl).send().unwrap();
    let watch = store.watch("/").recursive().start().unwrap();
    let mut deadline = store.get("/kept").unwrap().deadline().unwrap();
    for _ in 0..5 {
        thread::sleep(millis(50));
        let refreshed = store.put("/kept").refresh().ttl(ttl).send().unwrap();
        let next = refreshed.node.deadline().unwrap();
        assert!(next > deadline);
        deadline = next;
    }
    assert_eq!(store.get("/kept").unwrap().text(), Some("v"), "the value is unchanged");
    assert_eq!(next_expiry(&watch).key(), "/left", "refreshes have no event");
    let expired = next_expiry(&watch);
    assert_eq!(expired.key(), "/kept", "without further refreshes, the node expires");
    assert_eq!(deadline_of(&expired), deadline);
}

#[test]
fn a_write_replaces_the_ttl() {
    let store = Store::in_memory();
    for key in ["/longer", "/never", "/gone", "/short"] {
        store.put(key).value(1).ttl(millis(2000)).send().unwrap();
    }
    store.put("/longer").value(2).ttl(LONG).send().unwrap();
    store.set("/never", 2).unwrap();
    store.delete("/gone").unwrap();
    store.put("/dir").dir().ttl(millis(2000)).send().unwrap();
    store.set("/dir/below/file", 1).unwrap();
    let watch = store.watch("/").recursive().start().unwrap();
    assert_eq!(next_expiry(&watch).key(), "/short");
    let directory = next_expiry(&watch);
    assert!(directory.key() == "/dir" && store.get("/dir/below/file").is_err());
    thread::sleep(millis(300));
    assert!(watch.try_recv().is_err());
    assert_eq!(store.list("/").unwrap().len(), 2);
}

/// Number of times that each of the store's threads has gone to sleep.
#[cfg(target_os = "linux")]
fn sleeps() -> BTreeMap<u32, u64> {
    let count = |id: u32| {
        let status = std::fs::read_to_string(format!("/proc/self/task/{id}/status")).ok()?;
        let line = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?;
        line.trim().parse().ok()
    };
    store_threads().into_iter().filter_map(|(id, _)| Some((id, count(id)?))).collect()
}

/// Runs in a process of its own, because the stores of other tests have busy threads.
#[cfg(target_os = "linux")]
#[test]
#[ignore = "long"]
fn an_idle_store_does_not_wake_up() {
    if !in_own_process() {
        return;
    }
    let directory = directory();
    let store = small_builder().dir(directory.path()).open().unwrap();
    let watches: Vec<_> = (0..100).map(|n| store.watch(format!("/{n}")).start().unwrap()).collect();
    for ttl in [None, Some(LONG * 24 * 30)] {
        for n in 0..200 {
            let put = store.put(format!("/{n}")).value([0; 500]);
            let put = if let Some(ttl) = ttl { put.ttl(ttl) } else { put };
            put.submit().wait().unwrap();
        }
        wait_until("the store's threads run", || sleeps().len() >= 2);
        // First, the background work of the writes has to end.
        let is_idle = || {
            let before = sleeps();
            thread::sleep(millis(1500));
            before == sleeps()
        };
        assert!((0..10).any(|_| is_idle()), "an idle store wakes up: {:?}", store_threads());
    }
    drop(watches);
}

#[cfg(target_os = "linux")]
#[test]
fn threads_are_named_after_the_store() {
    if !in_own_process() {
        return;
    }
    let directory = directory();
    let _store = small_builder().dir(directory.path()).open().unwrap();
    let runs = |name| store_threads().into_iter().any(|(_, thread)| thread == name);
    wait_until("the store's threads", || runs("spinney") && runs("spinney-log"));
}
