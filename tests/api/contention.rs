//! Closures of transactions and updates that compete for the same keys. `src/engine/pipeline/tests/` has the models.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Waker};
use std::thread;
use std::time::Duration;

use crossbeam_channel::bounded;
use serde::{Deserialize, Serialize};
use spinney::{Error, Store, Table, TableEvent, TableTransaction};

use crate::any_store;
use crate::support::{directory, wait_until};

type Numbers = BTreeMap<String, u32>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Account {
    cents: i64,
    notes: Vec<String>,
}

fn add_one(txn: &mut TableTransaction, table: &Table<u32>) -> Result<u32, Error> {
    txn.update(table, "hot", |count| *count.insert(count.unwrap_or(0) + 1))
}

/// A mirror does not know the guards of its member, so it predicts writes that the test can hold up and refuse there.
#[cfg(all(feature = "connect", feature = "http", feature = "testing"))]
mod behind_a_refused_write {
    use std::sync::atomic::AtomicUsize;

    use crossbeam_channel::Sender;
    use spinney::testing::{Cluster, Mirror};

    use super::*;

    const PENDING: u32 = 50;
    const QUEUE_BYTES: usize = 10_000;

    /// The entry has the value 1, and a write of [`PENDING`] is in flight. Its caller has gone away, which must fail nobody.
    struct Scene {
        store: Store,
        table: Table<u32>,
        verdict: Sender<bool>,
        _parts: (spinney::settings::Guard, Mirror, Cluster),
    }

    /// Polls `call` until its closure has run `count` times, and it waits for a write.
    fn poll_runs(call: &mut (impl Future + Unpin), runs: &AtomicUsize, count: usize) {
        wait_until("the closure has run", || {
            assert!(Pin::new(&mut *call).poll(&mut Context::from_waker(Waker::noop())).is_pending());
            runs.load(Ordering::SeqCst) >= count
        });
    }

    impl Scene {
        fn new() -> Self {
            let scene = Self::before_the_write();
            scene.send_write(|_| Ok(()));
            scene
        }

        fn before_the_write() -> Self {
            const TIMEOUT: Duration = Duration::from_secs(120);
            let cluster =
                crate::support::cluster::start_cluster(1, |builder| builder.request_timeout(TIMEOUT));
            let mirror = cluster
                .mirror_with(|connector| connector.request_timeout(TIMEOUT).queue_bytes(QUEUE_BYTES))
                .unwrap();
            let (store, member) = (mirror.store(), cluster.store(0));
            let table = store.table::<u32>("/counts").unwrap();

            let (verdict, received) = bounded(1);
            let decided = std::sync::OnceLock::new();
            let check = move |dir: Option<&spinney::Node>| {
                let is_pending = dir
                    .and_then(|dir| dir.children().find(|node| node.name() == "hot")?.parse())
                    == Some(PENDING);
                let passes = !is_pending || *decided.get_or_init(|| received.recv().unwrap_or(true));
                if passes { Ok(()) } else { Err("refused".to_owned()) }
            };
            let guard = member.guard("/counts", check).wait().unwrap();
            Self { store, table, verdict, _parts: (guard, mirror, cluster) }
        }

        /// Sends the write of [`PENDING`], in one transaction with `other_writes`.
        fn send_write(&self, other_writes: impl Fn(&mut TableTransaction) -> Result<(), Error>) {
            let Self { store, table, .. } = self;
            // The first run conflicts, which makes the key contended.
            let runs = AtomicUsize::new(0);
            let mut write = store.transact(|txn| {
                txn.get(table, "hot")?;
                if runs.fetch_add(1, Ordering::SeqCst) == 0 {
                    store.set("/counts/hot", 1)?;
                }
                other_writes(txn)?;
                txn.insert(table, "hot", &PENDING)
            });
            poll_runs(&mut write, &runs, 2);
        }
    }

    #[test]
    fn a_closure_with_nothing_to_write_waits_for_a_write_that_is_linked_at_another_key() {
        for (passes, expected) in [(true, 1), (false, 2)] {
            let scene = Scene::before_the_write();
            let Scene { store, table, verdict, _parts } = &scene;
            scene.send_write(|txn| txn.insert(table, "first", &1));

            // On committed data, it conflicts at `first`. On the prediction, it has nothing to write.
            let runs = AtomicUsize::new(0);
            let mut call = store.transact(|txn| {
                runs.fetch_add(1, Ordering::SeqCst);
                let first = txn.get(table, "first")?;
                txn.get(table, "hot")?;
                if first.is_none() { txn.insert(table, "first", &2) } else { Ok(()) }
            });
            poll_runs(&mut call, &runs, 2);
            assert_eq!(runs.load(Ordering::SeqCst), 2);

            verdict.send(passes).unwrap();
            call.wait().unwrap();
            assert_eq!(table.get("first").unwrap(), Some(expected));
        }
    }

    #[test]
    fn a_closure_commits_no_reaction_to_a_file_that_is_only_predicted() {
        let scene = Scene::before_the_write();
        let Scene { store, table, verdict, _parts } = &scene;
        let (parent, child) = (store.table::<u32>("/a").unwrap(), store.table::<u32>("/a/b").unwrap());
        scene.send_write(|txn| txn.insert(&parent, "b", &1));

        let runs = AtomicUsize::new(0);
        let mut call = store.transact(|txn| {
            let has_failed = txn.get(&child, "c").is_err();
            // The first run conflicts. The second reads the prediction, but no entry that would confirm it.
            if runs.fetch_add(1, Ordering::SeqCst) == 0 {
                txn.get(table, "hot")?;
            }
            txn.insert(table, "failed", &u32::from(has_failed))
        });
        poll_runs(&mut call, &runs, 2);

        verdict.send(false).unwrap();
        call.wait().unwrap();
        assert_eq!(table.get("failed").unwrap(), Some(0));
    }

    #[test]
    fn a_closure_commits_no_reaction_to_the_predicted_end_of_a_claim() {
        for passes in [true, false] {
            let scene = Scene::before_the_write();
            let Scene { store, table, verdict, _parts } = &scene;
            let queue = store.queue::<u32>("/jobs").unwrap();
            queue.push(&7).wait().unwrap();
            let claim = queue.claim().wait().unwrap();
            scene.send_write(|txn| txn.finish(&claim));

            let runs = AtomicUsize::new(0);
            let mut call = store.transact(|txn| {
                txn.get(table, "lost")?;
                // The first run conflicts. The second reads the prediction, but no entry that would confirm it.
                if runs.fetch_add(1, Ordering::SeqCst) == 0 {
                    txn.get(table, "hot")?;
                }
                let is_lost = txn.check_held(claim.lock()).is_err();
                txn.insert(table, "lost", &u32::from(is_lost))
            });
            poll_runs(&mut call, &runs, 2);

            verdict.send(passes).unwrap();
            call.wait().unwrap();
            assert_eq!(table.get("lost").unwrap(), Some(passes.into()));
        }
    }

    #[test]
    fn a_closure_runs_on_the_write_in_flight_and_again_if_that_fails() {
        for (passes, expected) in [(true, [PENDING].as_slice()), (false, &[PENDING, 1])] {
            let Scene { store, table, verdict, _parts } = &Scene::new();
            let (runs, mut seen) = (AtomicUsize::new(0), Vec::new());
            let mut call = store.transact(|txn| {
                seen.extend(txn.get(table, "hot")?);
                runs.fetch_add(1, Ordering::SeqCst);
                add_one(txn, table)
            });
            poll_runs(&mut call, &runs, 1);

            verdict.send(passes).unwrap();
            assert_eq!(call.wait().unwrap(), expected.last().unwrap() + 1);
            assert_eq!(seen, expected);
        }
    }

    #[test]
    fn a_closure_that_has_read_something_else_first_keeps_its_view_for_that_run() {
        for first in ["txn.get", "txn.peek", "table.get", "store.get"] {
            let Scene { store, table, verdict, _parts } = &Scene::new();
            let (runs, mut seen) = (AtomicUsize::new(0), Vec::new());
            let mut call = store.transact(|txn| {
                match first {
                    "txn.get" => drop(txn.get(table, "other")?),
                    "txn.peek" => drop(txn.peek(table, ..)?),
                    "table.get" => drop(table.get("other")?),
                    _ => drop(store.get("/counts/other")),
                }
                seen.extend(txn.get(table, "hot")?);
                runs.fetch_add(1, Ordering::SeqCst);
                add_one(txn, table)
            });
            poll_runs(&mut call, &runs, 2);

            verdict.send(true).unwrap();
            assert_eq!((call.wait().unwrap(), seen), (PENDING + 1, vec![1, PENDING]), "{first}");
        }
    }

    #[test]
    fn a_plain_read_after_a_plain_write_commits_only_what_it_has_seen() {
        let Scene { store, table, verdict, _parts } = &Scene::new();
        let runs = AtomicUsize::new(0);
        let mut copy = store.transact(|txn| {
            runs.fetch_add(1, Ordering::SeqCst);
            txn.get(table, "hot")?;
            drop(store.put("/elsewhere").value(1).submit());
            txn.insert(table, "later", &store.get("/counts/hot")?.parse().unwrap())
        });
        poll_runs(&mut copy, &runs, 1);

        verdict.send(true).unwrap();
        copy.wait().unwrap();
        assert_eq!(table.get("later").unwrap(), Some(PENDING));
    }

    #[test]
    fn the_turn_of_one_key_does_not_pass_the_queue_of_another() {
        let Scene { store, table, verdict, _parts } = &Scene::new();
        let others = &store.table::<u32>("/others").unwrap();
        let ((has_turn, turn_began), (end_turn, may_end)) = (bounded(2), bounded::<()>(0));

        // The first run conflicts, so the second has the turn.
        let mut is_first_run = true;
        let holder = store.transact(move |txn| {
            let count = add_one(txn, others)?;
            if std::mem::take(&mut is_first_run) {
                store.set("/others/hot", 10)?;
            } else {
                has_turn.send(()).unwrap();
                _ = may_end.recv();
            }
            Ok::<_, Error>(count)
        });
        thread::scope(|scope| {
            let holder = scope.spawn(move || holder.wait());
            turn_began.recv().unwrap();
            verdict.send(true).unwrap();
            wait_until("the write is committed", || table.get("hot").unwrap() == Some(PENDING));

            // The key stays contended for a moment, and its turn is free.
            let runs = AtomicUsize::new(0);
            let mut latecomer = store.transact(|txn| {
                runs.fetch_add(1, Ordering::SeqCst);
                txn.get(table, "hot")?;
                add_one(txn, others)
            });
            poll_runs(&mut latecomer, &runs, 1);

            drop(end_turn);
            assert_eq!((holder.join().unwrap().unwrap(), latecomer.wait().unwrap()), (11, 12));
        });
    }

    #[test]
    fn a_write_that_a_full_queue_refuses_does_not_hide_the_one_in_flight() {
        let Scene { store, table, verdict, _parts } = &Scene::new();
        let in_flight = store.put("/counts/hot").value(60).submit();
        // Outside the guarded directory, this write could pass the others, and free the queue.
        let filler = store.put("/counts/other").value("x".repeat(QUEUE_BYTES)).submit();
        assert!(matches!(store.put("/counts/hot").value(70).submit().wait(), Err(Error::Busy)));

        let mut seen = Vec::new();
        let call = store.transact(|txn| {
            seen.extend(txn.get(table, "hot")?);
            add_one(txn, table)
        });
        assert!(matches!(call.wait(), Err(Error::Busy)));
        assert_eq!(seen, [60]);

        verdict.send(true).unwrap();
        in_flight.wait().and(filler.wait()).unwrap();
    }

    #[test]
    fn no_error_result_panic_or_peek_shows_the_value_that_is_never_committed() {
        for ending in ["error", "result", "panic"] {
            let Scene { store, table, verdict, _parts } = &Scene::new();
            let (runs, mut peeked) = (AtomicUsize::new(0), Vec::new());
            let mut call = store.transact(|txn| {
                runs.fetch_add(1, Ordering::SeqCst);
                let count = txn.get(table, "hot")?;
                peeked.extend(txn.peek(table, ..)?.map(|entry| entry.unwrap().1));
                match (count, ending) {
                    (Some(PENDING), "error") => Err(Error::Busy),
                    (Some(PENDING), "result") => Ok(PENDING),
                    (Some(PENDING), _) => std::panic::resume_unwind(Box::new(())),
                    _ => add_one(txn, table),
                }
            });
            // The first run has taken a free turn, and the third has queued for it.
            poll_runs(&mut call, &runs, 3);

            verdict.send(false).unwrap();
            assert_eq!((call.wait().unwrap(), peeked), (2, vec![1; 4]), "{ending}");
        }
    }
}

#[test]
fn no_closure_sees_a_value_that_a_guard_of_its_store_refuses() {
    let store = any_store();
    let table = store.table::<u32>("/counts").unwrap();
    let is_positive =
        |dir: Option<&spinney::Node>| match dir.and_then(|dir| dir.children().next()?.parse::<u32>()) {
            Some(0) => Err("zero".to_owned()),
            _ => Ok(()),
        };
    let _guard = store.guard("/counts", is_positive).wait().unwrap();
    let saw_zero = AtomicBool::new(false);
    let increment = || {
        store
            .transact(|txn| add_one(txn, &table).map(|count| saw_zero.fetch_or(count == 1, Ordering::SeqCst)))
            .wait()
            .unwrap();
    };

    table.insert("hot", &1).wait().unwrap();
    let write_zero = |_| drop(store.put("/counts/hot").value(0).submit().wait().unwrap_err());
    beside_a_writer(write_zero, || {
        thread::scope(|scope| (0..4).for_each(|_| drop(scope.spawn(|| (0..25).for_each(|_| increment())))))
    });
    assert_eq!((table.get("hot").unwrap(), saw_zero.into_inner()), (Some(101), false));
}

#[test]
fn each_contended_increment_has_a_result_and_a_change_of_its_own() {
    const THREADS: u32 = 8;
    const CALLS: u32 = 25;
    let dir = directory();
    for store in [any_store(), Store::open(dir.path()).unwrap()] {
        let table = store.table::<u32>("/counts").unwrap();
        let mut changes = table.changes().unwrap();
        let increments =
            || Vec::from_iter((0..CALLS).map(|_| store.transact(|txn| add_one(txn, &table)).wait().unwrap()));
        let mut results = thread::scope(|scope| {
            let threads = Vec::from_iter((0..THREADS).map(|_| scope.spawn(increments)));
            Vec::from_iter(threads.into_iter().flat_map(|thread| thread.join().unwrap()))
        });
        results.sort_unstable();
        assert_eq!(results, Vec::from_iter(1..=THREADS * CALLS));

        assert!(matches!(changes.recv().unwrap(), TableEvent::Resync(_)));
        for count in results {
            let TableEvent::Change { new, .. } = changes.recv().unwrap() else {
                panic!("a change is missing")
            };
            assert_eq!(new.unwrap(), Some(count));
        }
    }
}

/// Moves money between three accounts, from `threads` threads of each store. No closure may see money missing.
fn transfer_concurrently(stores: &[Store], threads: usize) {
    let accounts = |store: &Store| store.table::<Account>("/accounts").unwrap();
    accounts(&stores[0]).insert("0", &Account { cents: 5, notes: Vec::new() }).wait().unwrap();
    let saw_half = AtomicBool::new(false);
    let transfer = |store: &Store, from: usize| {
        let accounts = accounts(store);
        store
            .transact(|txn| {
                let total =
                    txn.range(&accounts, ..)?.map(|entry| Ok(entry?.1.cents)).sum::<Result<i64, Error>>()?;
                saw_half.fetch_or(total != 5, Ordering::SeqCst);
                if txn.get(&accounts, &(from % 3).to_string())?.is_none_or(|account| account.cents == 0) {
                    return Ok(());
                }
                for (name, change) in [(from % 3, -1), ((from + 1) % 3, 1)] {
                    txn.update(&accounts, &name.to_string(), |account| {
                        account.get_or_insert_default().cents += change
                    })?;
                }
                Ok::<_, Error>(())
            })
            .wait()
    };
    thread::scope(|scope| {
        for (number, store) in stores.iter().cycle().take(threads * stores.len()).enumerate() {
            scope.spawn(move || (0..20).for_each(|round| transfer(store, number + round).unwrap()));
        }
    });

    stores[0].latest().wait().unwrap();
    let balances = Vec::from_iter(accounts(&stores[0]).iter().unwrap().map(|entry| entry.unwrap().1.cents));
    assert!(
        !saw_half.into_inner()
            && balances.iter().sum::<i64>() == 5
            && balances.iter().all(|cents| *cents >= 0)
    );
}

#[test]
fn contended_transfers_stay_serializable() {
    let dir = directory();
    transfer_concurrently(&[Store::open(dir.path()).unwrap()], 8);
}

#[cfg(all(feature = "connect", feature = "http", feature = "testing"))]
#[test]
#[ignore = "long"]
fn members_and_a_mirror_all_get_their_turn() {
    use std::sync::atomic::AtomicUsize;

    const TIMEOUT: Duration = Duration::from_secs(60);
    let cluster = crate::support::cluster::start_cluster(3, |builder| builder.request_timeout(TIMEOUT));
    let mut mirror = None;
    wait_until("the mirror connects", || {
        mirror = cluster.mirror_with(|connector| connector.request_timeout(TIMEOUT)).ok();
        mirror.is_some()
    });
    let stores = [cluster.store(0), cluster.store(1), cluster.store(2), mirror.as_ref().unwrap().store()];
    transfer_concurrently(&stores, 3);

    // No caller pauses until the callers of each store have succeeded often.
    let counts = [const { AtomicUsize::new(0) }; 4];
    thread::scope(|scope| {
        for (store, count) in stores.iter().zip(&counts).cycle().take(16) {
            let (table, counts) = (store.table::<u32>("/counts").unwrap(), &counts);
            scope.spawn(move || {
                while counts.iter().any(|count| count.load(Ordering::SeqCst) < 40) {
                    store.transact(|txn| add_one(txn, &table)).wait().unwrap();
                    count.fetch_add(1, Ordering::SeqCst);
                }
            });
        }
    });
    let total = counts.map(AtomicUsize::into_inner).iter().sum::<usize>();
    assert_eq!(stores[0].get_latest("/counts/hot").unwrap().parse(), Some(total));
}

/// Runs `work` while another thread calls `write` without a pause.
fn beside_a_writer<R: Send>(mut write: impl FnMut(u32), work: impl FnOnce() -> R + Send) -> R {
    thread::scope(|scope| {
        let working = scope.spawn(work);
        (0..u32::MAX).take_while(|_| !working.is_finished()).for_each(&mut write);
        working.join().unwrap()
    })
}

#[test]
fn closures_of_a_millisecond_succeed_beside_a_writer_whose_writes_keep_their_order() {
    let dir = directory();
    for (store, is_guarded) in
        [(any_store(), false), (Store::open(dir.path()).unwrap(), false), (any_store(), true)]
    {
        let settings = store.settings::<Numbers>("/app");
        let app = if is_guarded { settings.guard() } else { settings }.start().wait().unwrap();
        let table = store.table::<u32>("/app").unwrap();
        let write = |value| {
            let writes =
                ["/app/a", "/other", "/app/b", "/other"].map(|key| store.put(key).value(value).submit());
            let indexes = writes.map(|write| write.wait().unwrap().index());
            assert!(is_guarded || indexes.is_sorted(), "{indexes:?}");
        };
        beside_a_writer(write, || {
            for _ in 0..3 {
                let update = app.update(|app| {
                    thread::sleep(Duration::from_millis(1));
                    *app.entry("hot".to_owned()).or_default() += 1;
                });
                update.wait().unwrap();
                let transaction = store.transact(|txn| {
                    txn.get(&table, "a")?;
                    thread::sleep(Duration::from_millis(1));
                    add_one(txn, &table)
                });
                transaction.wait().unwrap();
            }
        });
        assert_eq!(table.get("hot").unwrap(), Some(6));
    }
}

#[test]
fn a_closure_succeeds_beside_a_writer_with_more_writes_in_flight_than_a_chain_holds() {
    // Without a limit, the writer would outrun the store, until each commit waits for a full queue.
    const IN_FLIGHT_MAX: usize = 2_000;
    let dir = directory();
    let store = Store::open(dir.path()).unwrap();
    let table = store.table::<u32>("/counts").unwrap();
    let copy = || {
        store
            .transact(|txn| {
                let value = txn.get(&table, "hot")?;
                thread::sleep(Duration::from_millis(1));
                txn.insert(&table, "copy", &value.unwrap_or(0))
            })
            .wait()
    };
    let mut in_flight = VecDeque::new();
    let write = |value| {
        in_flight.push_back(store.put("/counts/hot").value(value).submit());
        if in_flight.len() > IN_FLIGHT_MAX {
            in_flight.pop_front().unwrap().wait().unwrap();
        }
    };
    beside_a_writer(write, || (0..3).try_for_each(|_| copy())).unwrap();
}

#[test]
fn a_blocked_closure_holds_up_no_write() {
    let store = any_store();
    let app = store.settings::<Numbers>("/app").start().wait().unwrap();
    let ((enter, entered), (release, released)) = (bounded(0), bounded(0));
    let edit = move |app: &mut Numbers| {
        _ = enter.send(());
        _ = released.recv();
        app.insert("edited".to_owned(), 1);
    };
    thread::scope(|scope| {
        let update = scope.spawn(|| app.update(edit).wait());
        // The later runs have a turn, and hold the directory.
        for value in 0..4 {
            entered.recv().unwrap();
            store.set("/other", value).unwrap();
            store.set("/app/rival", value).unwrap();
            release.send(()).unwrap();
        }
        drop((entered, release));
        update.join().unwrap().unwrap();
    });
    assert_eq!((app.load()["rival"], app.load()["edited"]), (3, 1));
}

#[test]
fn a_blocked_closure_that_has_taken_a_free_turn_holds_up_no_other() {
    let store = any_store();
    let table = store.table::<u32>("/counts").unwrap();
    let mut is_first_run = true;
    let conflicting = store.transact(|txn| {
        add_one(txn, &table)?;
        if std::mem::take(&mut is_first_run) { store.set("/counts/hot", 10).map(drop) } else { Ok(()) }
    });
    conflicting.wait().unwrap();

    let ((enter, entered), (release, released)) = (bounded(0), bounded::<()>(0));
    let blocked = store.transact(|txn| {
        let count = add_one(txn, &table);
        _ = enter.send(());
        _ = released.recv();
        count
    });
    thread::scope(|scope| {
        let blocked = scope.spawn(move || blocked.wait());
        entered.recv().unwrap();
        assert_eq!(store.transact(|txn| add_one(txn, &table)).wait().unwrap(), 12);
        assert_eq!(table.update("hot", |count| *count.insert(count.unwrap() + 1)).wait().unwrap(), 13);
        drop((entered, release));
        assert_eq!(blocked.join().unwrap().unwrap(), 14);
    });
}

#[test]
#[ignore = "long"]
fn a_slow_closure_gives_up_beside_a_writer_that_never_pauses_and_says_why() {
    let store = Store::in_memory();
    let table = store.table::<u32>("/counts").unwrap();
    let slow = |_: &mut Option<u32>| thread::sleep(Duration::from_millis(100));
    let is_defeated = |txn: &mut TableTransaction| {
        let before = store.index();
        txn.update(&table, "hot", slow)?;
        wait_until("the writer has written", || store.index() > before.next());
        txn.insert(&table, "copy", &1)
    };
    let result = beside_a_writer(
        |value| drop(store.set("/counts/hot", value).unwrap()),
        || store.transact(is_defeated).wait(),
    );
    assert!(
        matches!(&result, Err(error @ Error::Contended) if error.to_string().contains("under a millisecond"))
    );
}

#[test]
fn entries_that_are_too_large_for_a_chain_are_updated_one_after_the_other() {
    let dir = directory();
    let store = Store::builder().dir(dir.path()).transaction_bytes(4_096).open().unwrap();
    let table = store.table::<String>("/texts").unwrap();
    table.insert("hot", &"x".repeat(3_000)).wait().unwrap();
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                (0..10).for_each(|_| {
                    table.update("hot", |text| text.as_mut().unwrap().push('y')).wait().unwrap()
                })
            });
        }
    });
    assert_eq!(table.get("hot").unwrap().unwrap().len(), 3_040);
}

#[test]
fn an_update_waits_for_its_turn_before_its_first_run() {
    let dir = directory();
    let store = Store::open(dir.path()).unwrap();
    let table = store.table::<u32>("/counts").unwrap();
    let ((has_turn, turn_began), (end_turn, may_end)) = (bounded(1), bounded::<()>(0));

    // The first run conflicts, so the second has the turn.
    let mut is_first_run = true;
    let holder = store.transact(|txn| {
        let count = add_one(txn, &table)?;
        if std::mem::take(&mut is_first_run) {
            store.set("/counts/hot", 10)?;
        } else {
            has_turn.send(()).unwrap();
            _ = may_end.recv();
        }
        Ok::<_, Error>(count)
    });

    thread::scope(|scope| {
        let holder = scope.spawn(move || holder.wait());
        turn_began.recv().unwrap();
        let (saw, seen) = bounded(10);
        let mut add = table.update("hot", move |count| {
            saw.send(count.unwrap()).unwrap();
            *count.insert(count.unwrap() + 1)
        });
        let mut look = table.update("hot", |count| count.unwrap());
        for call in [&mut add, &mut look] {
            assert!(Pin::new(call).poll(&mut Context::from_waker(Waker::noop())).is_pending());
        }

        drop(end_turn);
        assert_eq!((holder.join().unwrap().unwrap(), add.wait().unwrap()), (11, 12));
        assert_eq!(look.wait().unwrap(), 12);
        assert_eq!(Vec::from_iter(seen.try_iter()), [11]);
    });
}
