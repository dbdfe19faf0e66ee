//! Writes that are in flight together. A blocked disk keeps them in flight, so no test depends on timing.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use spinney::testing::Cluster;
use spinney::testing::internals::Syncs;
use spinney::{Error, Store, Table};

use super::{DIR, HOUR, Started, counter, increment};
use crate::support::cluster::start_cluster;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Plan {
    /// Stored as a file.
    Free,
    /// Stored as a directory.
    Paid { seats: u32 },
}

fn one_member() -> (Cluster, Store) {
    let cluster = start_cluster(1, |builder| builder.request_timeout(Duration::from_secs(120)));
    let store = cluster.store(0);
    store.set("/ready", 1).unwrap();
    (cluster, store)
}

fn while_blocked<R>(cluster: &Cluster, start: impl FnOnce() -> R) -> R {
    cluster.disk(0).set_syncs(Syncs::Blocked);
    let started = start();
    cluster.disk(0).set_syncs(Syncs::Normal);
    started
}

fn created(store: &Store, table: &Table<Plan>, name: &str) -> spinney::Index {
    store.get(table.key(name).unwrap()).unwrap().created()
}

#[test]
fn a_feed_of_files_and_directories_keeps_its_order() {
    let (cluster, store) = one_member();
    let plans = store.table(DIR).unwrap();
    let (inserts, removal, last) = while_blocked(&cluster, || {
        let feed = [Plan::Paid { seats: 1 }, Plan::Paid { seats: 2 }, Plan::Free, Plan::Paid { seats: 3 }];
        let inserts = ["removed", "kept"]
            .map(|name| feed.each_ref().map(|plan| Started::new(plans.insert(name, plan))));
        (inserts, Started::new(plans.remove("removed")), Started::new(plans.insert("last", &Plan::Free)))
    });

    inserts.into_iter().flatten().chain([last]).for_each(|insert| insert.wait().unwrap());
    assert!(removal.wait().unwrap());
    assert_eq!(
        [plans.get("removed").unwrap(), plans.get("kept").unwrap()],
        [None, Some(Plan::Paid { seats: 3 })]
    );
    assert!(created(&store, &plans, "kept") < created(&store, &plans, "last"));
}

#[test]
fn an_insert_that_another_writer_surprises_does_not_undo_a_removal() {
    let (cluster, store) = one_member();
    let plans = store.table(DIR).unwrap();
    let (insert, removal) = while_blocked(&cluster, || {
        drop(store.put("/routes/a/Paid/seats").value(1).submit());
        (Started::new(plans.insert("a", &Plan::Free)), Started::new(plans.remove("a")))
    });

    insert.wait().unwrap();
    assert!(removal.wait().unwrap());
    assert_eq!(plans.get("a").unwrap(), None);
}

#[test]
fn an_insert_into_a_child_table_does_not_survive_the_later_removal_of_its_parent() {
    let (cluster, store) = one_member();
    let (parents, children) = (store.table::<()>(DIR).unwrap(), store.table("/routes/acme").unwrap());
    let (insert, removal) = while_blocked(&cluster, || {
        drop(store.put("/routes/acme/a/Paid/seats").value(1).submit());
        (Started::new(children.insert("a", &Plan::Free)), Started::new(parents.remove("acme")))
    });

    insert.wait().unwrap();
    assert!(removal.wait().unwrap() && store.get("/routes/acme").is_err());
}

#[test]
fn a_burst_keeps_its_order_while_another_writer_creates_and_removes_its_entries() {
    let (cluster, store) = one_member();
    let plans = store.table(DIR).unwrap();
    plans.insert("removed", &Plan::Paid { seats: 1 }).wait().unwrap();
    let names = ["first", "created", "removed", "last"];
    let inserts = while_blocked(&cluster, || {
        drop(
            store
                .txn()
                .set("/routes/created/x", 1)
                .remove("/routes/removed", |delete| delete.recursive())
                .submit(),
        );
        names.map(|name| Started::new(plans.insert(name, &Plan::Paid { seats: 2 })))
    });

    inserts.into_iter().for_each(|insert| insert.wait().unwrap());
    assert!(names.is_sorted_by_key(|name| created(&store, &plans, name)));
    assert_eq!(store.get("/routes/created").unwrap().descendants_with_hidden().count(), 2);
}

#[test]
fn a_burst_keeps_its_order_if_its_first_entry_expires() {
    let (cluster, store) = one_member();
    let plans = store.table(DIR).unwrap().with_ttl(HOUR);
    plans.insert("first", &Plan::Paid { seats: 1 }).wait().unwrap();
    let names = ["first", "last"];
    let inserts = while_blocked(&cluster, || {
        drop(store.put("/routes/first").ttl(Duration::ZERO).refresh().submit());
        names.map(|name| Started::new(plans.insert(name, &Plan::Paid { seats: 2 })))
    });

    inserts.into_iter().for_each(|insert| insert.wait().unwrap());
    assert!(names.is_sorted_by_key(|name| created(&store, &plans, name)));
}

#[test]
fn a_burst_of_updates_takes_linear_work() {
    const CALLERS: usize = 40;
    let (cluster, store) = one_member();
    cluster.slow_disk(0, Duration::from_millis(5));
    let table = store.table(DIR).unwrap();
    table.insert("hot", &counter(0)).wait().unwrap();

    let runs = Arc::new(AtomicUsize::new(0));
    thread::scope(|scope| {
        for _ in 0..CALLERS {
            let runs = Arc::clone(&runs);
            let update = table.update("hot", move |entry| {
                runs.fetch_add(1, Ordering::Relaxed);
                increment(entry)
            });
            scope.spawn(|| update.wait().unwrap());
        }
    });
    assert_eq!(table.get("hot").unwrap(), Some(counter(CALLERS as u32)));
    // Each caller runs once to find the conflict, and once in its turn. Without turns, it would be 20 times.
    assert!(runs.load(Ordering::Relaxed) <= 4 * CALLERS, "{runs:?}");
}

#[test]
fn a_caller_that_waits_for_its_turn_times_out_without_a_write() {
    let cluster = start_cluster(1, |builder| builder.request_timeout(Duration::from_millis(300)));
    let store = cluster.store(0);
    let table = store.table::<u32>(DIR).unwrap();

    // The outer closure has the turn in its second run, and keeps it for longer than the timeout.
    let mut waited = None;
    crate::support::wait_until("a caller waits for its turn", || {
        let mut runs = 0;
        let _ = store
            .transact(|txn| {
                txn.update(&table, "hot", |count| *count.get_or_insert(0) += 1)?;
                runs += 1;
                match runs {
                    1 => super::as_rival(|| table.insert("hot", &0).wait())?,
                    2 => {
                        waited =
                            Some(super::as_rival(|| table.update("hot", |count| *count = Some(99)).wait()))
                    }
                    _ => {}
                }
                Ok::<_, Error>(())
            })
            .wait();
        waited.is_some()
    });
    assert!(matches!(waited, Some(Err(Error::Unavailable { may_have_applied: false, .. }))), "{waited:?}");
    assert_ne!(table.get("hot").unwrap(), Some(99));
}

#[cfg(all(feature = "connect", feature = "http"))]
#[test]
fn an_insert_that_a_mirror_sends_over_an_unknown_entry_undoes_no_later_removal() {
    let cluster = start_cluster(1, |builder| builder);
    let mirror = cluster.mirror().unwrap();
    let (member, store) = (cluster.store(0), mirror.store());
    mirror.freeze(Duration::from_millis(300));
    member.set("/routes/a/0", 1).unwrap();

    let insert = super::Started::new(store.table(DIR).unwrap().insert("a", &vec![2]));
    store.remove(DIR).recursive().send().unwrap();
    insert.wait().unwrap();
    assert!(member.get_latest("/routes/a").is_err());
}

#[test]
#[ignore = "long"]
fn a_member_that_is_cut_off_serves_registrations_but_no_overdue_entry() {
    let cluster = start_cluster(3, |builder| builder);
    let store = cluster.store(0);
    let table = store.table::<u32>(DIR).unwrap();
    let ttl = Duration::from_secs(1);
    crate::support::wait_until("both entries are written before they expire", || {
        let renewed = store.txn().put("/routes/renewed", |put| put.value(1).ttl(ttl));
        let renewed = renewed.put("/routes/renewed", |put| put.if_exists().ttl(ttl).refresh());
        let is_written = renewed.put("/routes/login", |put| put.value(1).ttl(ttl)).commit().is_ok();
        cluster.isolate(&[0]);
        std::thread::sleep(ttl / 10);
        let is_done = is_written && store.get("/routes/login").is_ok();
        if !is_done {
            cluster.heal();
        }
        is_done
    });
    crate::support::wait_until("the login is overdue", || table.get("login").is_err());
    assert_eq!(table.get("renewed").unwrap(), Some(1));
    assert_eq!(table.iter().unwrap().filter(Result::is_err).count(), 1);

    // Nor does such a member claim that a backup is whole, or that its writes are stored.
    assert!(store.backup(Vec::new()).is_err());
    drop(store.put("/order").submit());
    store.backup_stale(Vec::new()).unwrap();
    assert!(store.shutdown().wait().is_err());
}
