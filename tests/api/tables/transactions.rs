//! The rules of `Store::transact` that the model does not reach: limits, nested tables, guards, panics and turns.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::task::{Context, Waker};
use std::thread;

use spinney::{Error, Node, Store, Table, TableTransaction};

use super::{DIR, Format};
use crate::any_store;

fn add_one(txn: &mut TableTransaction, table: &Table<u32>, name: &str) -> Result<(), Error> {
    txn.update(table, name, |count| *count.get_or_insert(0) += 1)
}

#[test]
fn each_kind_of_read_conflicts_with_a_write_that_changes_its_result() {
    type Read = fn(&mut TableTransaction, &Table<u32>) -> Result<usize, Error>;
    let reads: [Read; 4] = [
        |txn, table| Ok(txn.get(table, "a")?.iter().count()),
        |txn, table| Ok(txn.range(table, ..)?.count()),
        |txn, table| txn.update(table, "a", |entry| entry.iter().count()),
        |txn, table| txn.remove(table, "a").map(usize::from),
    ];
    for (number, read) in reads.into_iter().enumerate() {
        let store = any_store();
        let (table, results) = (store.table::<u32>(DIR).unwrap(), store.table("/results").unwrap());
        let mut rival = Some(table.insert("a", &1));
        let copy = store.transact(|txn| {
            let found = read(txn, &table)?;
            rival.take().map(|rival| rival.wait()).transpose()?;
            txn.insert(&results, "found", &found)
        });
        copy.wait().unwrap();
        assert_eq!(results.get("found").unwrap(), Some(1), "read {number}");
    }
}

#[test]
fn threads_cannot_exceed_a_quota_and_a_removal_takes_the_nested_table() {
    let store = any_store();
    let owners = store.table::<()>("/keys").unwrap();
    let keys = Format::Json.open::<u32>(&store, &owners.key("a/b").unwrap());

    let add = |name: usize| {
        let add = store.transact(|txn| match txn.range(&keys, ..)?.count() {
            3.. => Ok(false),
            _ => txn.insert(&keys, &name.to_string(), &1).map(|()| true),
        });
        add.wait().unwrap()
    };
    let added = thread::scope(|scope| {
        let threads = Vec::from_iter((0..8).map(|name| scope.spawn(move || add(name))));
        threads.into_iter().map(|thread| usize::from(thread.join().unwrap())).sum::<usize>()
    });
    assert_eq!((added, keys.iter().unwrap().count()), (3, 3));

    let replace = store.transact(|txn| {
        assert!(txn.remove(&owners, "a/b")?);
        assert_eq!(txn.range(&keys, ..)?.count(), 0);
        txn.insert(&keys, "only", &2)?;
        Ok::<_, Error>(txn.range(&owners, ..)?.count())
    });
    assert_eq!(replace.wait().unwrap(), 1);
    assert_eq!(Vec::from_iter(keys.iter().unwrap().flatten()), [("only".to_owned(), 2)]);
}

#[test]
fn too_many_writes_or_reads_name_the_option_and_change_nothing() {
    let store = Store::builder().transaction_bytes(1_024).open().unwrap();
    let table = store.table::<u32>(DIR).unwrap();
    let read_many =
        |txn: &mut TableTransaction| (0..200).try_for_each(|n| txn.get(&table, &n.to_string()).map(drop));
    let index = store.index();

    let endless =
        store.transact(|txn| (0..1_000_000).try_for_each(|n| txn.insert(&table, &n.to_string(), &n)));
    let after_reads = store.transact(|txn| read_many(txn).and_then(|()| txn.insert(&table, "a", &1)));
    for error in [endless.wait().unwrap_err(), after_reads.wait().unwrap_err()] {
        assert!(
            matches!(error, Error::TooLarge { setting: "transaction_bytes", actual: ..10_000, .. }),
            "{error}"
        );
    }
    store.transact(read_many).wait().unwrap();
    assert_eq!(store.index(), index);

    // The condition of a range includes those of its entries.
    let after_range = store.transact(|txn| {
        read_many(txn)?;
        let count = txn.range(&table, ..)?.count();
        txn.insert(&table, "a", &(count as u32))
    });
    after_range.wait().unwrap();
}

#[test]
fn a_table_of_another_store_is_refused() {
    let (store, other) = (Store::in_memory(), Store::in_memory());
    let foreign = other.table(DIR).unwrap();
    let refused = store.transact(|txn| add_one(txn, &foreign, "a")).wait();
    assert!(matches!(refused, Err(Error::InvalidRequest { .. })));
    assert!(store.get(DIR).is_err() && other.get(DIR).is_err());
}

#[test]
fn a_guard_sees_and_refuses_a_transaction_as_a_whole() {
    let store = any_store();
    let (guarded, other) = (store.table(DIR).unwrap(), store.table("/other").unwrap());
    let is_even = |dir: Option<&Node>| match dir.map_or(0, |dir| dir.children().count()) % 2 {
        0 => Ok(()),
        _ => Err("entries come in pairs".to_owned()),
    };
    let _guard = store.guard(DIR, is_even).wait().unwrap();

    let add = |names: &[&str]| {
        let add = store.transact(|txn| {
            add_one(txn, &other, "count")?;
            names.iter().try_for_each(|name| add_one(txn, &guarded, name))
        });
        add.wait()
    };
    assert!(matches!(add(&["a"]), Err(Error::Refused { .. })));
    add(&["a", "b"]).unwrap();
    assert_eq!(other.get("count").unwrap(), Some(1));
}

/// Returns a closure that loses its first run, so that it has the turn for `"hot"` when it calls `in_turn`.
fn with_turn(
    table: &Table<u32>,
    mut in_turn: impl FnMut(),
) -> impl FnMut(&mut TableTransaction) -> Result<(), Error> {
    let mut runs = 0;
    move |txn| {
        add_one(txn, table, "hot")?;
        runs += 1;
        match runs {
            1 => super::as_rival(|| table.insert("hot", &10).wait())?,
            2 => in_turn(),
            _ => {}
        }
        Ok(())
    }
}

/// Counts the runs of an update of `"hot"`. It runs twice if it finds that another caller has the turn.
fn runs_of_an_update(store: &Store, table: &Table<u32>) -> usize {
    let mut runs = 0;
    let update = store.transact(|txn| {
        runs += 1;
        add_one(txn, table, "hot")
    });
    update.wait().unwrap();
    runs
}

#[test]
fn a_panic_writes_nothing_and_ends_the_turn() {
    let store = any_store();
    let table = store.table(DIR).unwrap();
    let mut transaction = store.transact(with_turn(&table, || std::panic::resume_unwind(Box::new(()))));
    let mut context = Context::from_waker(Waker::noop());
    crate::support::wait_until("the closure panics", || {
        catch_unwind(AssertUnwindSafe(|| Pin::new(&mut transaction).poll(&mut context))).is_err()
    });
    assert_eq!((runs_of_an_update(&store, &table), table.get("hot").unwrap()), (1, Some(11)));
}

#[test]
fn a_caller_that_is_dropped_in_the_queue_writes_nothing_and_holds_up_nobody() {
    let store = Store::in_memory();
    let table = store.table(DIR).unwrap();
    let mut queued = store.transact(|txn| add_one(txn, &table, "hot"));
    let mut is_queued = false;
    let queue =
        || is_queued = Pin::new(&mut queued).poll(&mut Context::from_waker(Waker::noop())).is_pending();
    store.transact(with_turn(&table, queue)).wait().unwrap();
    assert!(is_queued);

    // The turn has passed to the queued caller.
    drop(queued);
    assert_eq!((runs_of_an_update(&store, &table), table.get("hot").unwrap()), (1, Some(12)));
}

#[test]
fn a_closure_that_has_the_turn_can_wait_for_a_rival() {
    let store = any_store();
    let table = store.table(DIR).unwrap();
    store
        .transact(with_turn(&table, || assert_eq!(super::as_rival(|| runs_of_an_update(&store, &table)), 2)))
        .wait()
        .unwrap();
    assert_eq!(table.get("hot").unwrap(), Some(12));
}

#[test]
fn a_task_can_own_a_transaction_that_borrows() {
    fn assert_send(_: impl Future + Send) {}
    let store = Store::in_memory();
    let table = store.table(DIR).unwrap();
    assert_send(async { store.transact(|txn| add_one(txn, &table, "a")).await });
    assert_eq!(table.get("a").unwrap(), None, "a transaction starts only when it is awaited");
}

#[test]
fn a_direct_write_inside_a_closure_is_refused() {
    let store = any_store();
    let table = store.table::<u32>(DIR).unwrap();
    let writes = store.transact(|_| {
        let results = [
            table.insert("a", &1).wait(),
            table.update("a", |_| ()).wait(),
            table.remove("a").wait().map(drop),
        ];
        Ok::<_, Error>(results)
    });
    assert!(writes.wait().unwrap().iter().all(|result| matches!(result, Err(Error::InvalidRequest { .. }))));
}

#[test]
fn a_direct_read_inside_a_closure_takes_part_unlike_a_peek() {
    for (is_peek, expected) in [(false, 1), (true, 0)] {
        let store = any_store();
        let (table, results) = (store.table::<u32>(DIR).unwrap(), store.table("/results").unwrap());
        let mut rival = Some(table.insert("a", &1));
        let copy = store.transact(|txn| {
            let count = if is_peek { txn.peek(&table, ..)? } else { table.iter()? }.count();
            rival.take().map(|rival| rival.wait()).transpose()?;
            txn.insert(&results, "count", &count)?;
            assert!(results.get("count").is_err(), "the read would miss the write");
            Ok::<_, Error>(())
        });
        copy.wait().unwrap();
        assert_eq!(results.get("count").unwrap(), Some(expected));
    }
}

#[test]
fn a_plain_read_inside_a_closure_takes_part_unlike_that_of_a_view() {
    type Read = fn(&Store) -> bool;
    let reads: [(Read, bool); 6] = [
        (|store| store.get("/flags/frozen").is_ok(), true),
        (|store| store.get("flags/frozen/").is_ok(), true),
        (|store| store.get_as::<bool>("/flags/frozen").unwrap().is_some(), true),
        (|store| store.list("/flags").is_ok(), true),
        (|store| store.view().get("/flags/frozen").is_ok(), false),
        (|store| store.get_latest("/flags/frozen").is_ok(), false),
    ];
    for (is_frozen, takes_part) in reads {
        let store = any_store();
        let results = store.table(DIR).unwrap();
        let mut is_first_run = true;
        let copy = store.transact(|txn| {
            let seen = is_frozen(&store);
            if std::mem::take(&mut is_first_run) {
                super::as_rival(|| store.set("/flags/frozen", true))?;
                assert_eq!(is_frozen(&store), !takes_part, "a run reads one state of the store");
            }
            txn.insert(&results, "seen", &seen)
        });
        copy.wait().unwrap();
        assert_eq!(results.get("seen").unwrap(), Some(takes_part));
    }
}

#[test]
fn a_closure_does_not_conflict_with_its_own_plain_write() {
    let store = any_store();
    let results = store.table(DIR).unwrap();
    let count_runs = store.transact(|txn| {
        let runs = store.get_as::<u32>("/runs")?.unwrap_or(0) + 1;
        store.set("/runs", runs)?;
        assert_eq!(store.get_as("/runs")?, Some(runs));

        // The reads of other keys still take part.
        if store.get("/flags/frozen").is_err() {
            super::as_rival(|| store.set("/flags/frozen", true))?;
        }
        txn.insert(&results, "runs", &runs)
    });
    count_runs.wait().unwrap();
    assert_eq!(results.get("runs").unwrap(), Some(2));
}

/// The callers take turns, so some runs see a prediction.
#[test]
fn contended_closures_that_read_with_get_lose_no_increment() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let table = store.table::<u32>(DIR).unwrap();
    let key = table.key("count").unwrap();
    let increment = || {
        let call = store.transact(|txn| {
            let count = store.get_as::<u32>(&key)?.unwrap_or(0);
            txn.insert(&table, "count", &(count + 1))
        });
        call.wait().unwrap();
    };
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| (0..10).for_each(|_| increment()));
        }
    });
    assert_eq!(table.get("count").unwrap(), Some(80));
}

#[test]
fn a_reader_that_loses_against_inserts_keeps_no_update_from_its_turn() {
    let store = Store::in_memory();
    let (table, totals) = (store.table::<u32>(DIR).unwrap(), store.table("/totals").unwrap());
    let mut runs = 0;
    let report = store.transact(|txn| {
        let count = txn.range(&table, ..)?.count();
        runs += 1;
        if runs == 6 {
            assert!(super::as_rival(|| runs_of_an_update(&store, &table)) <= 2);
        } else if runs < 6 {
            super::as_rival(|| table.insert("newest", &runs).wait())?;
        }
        txn.insert(&totals, "count", &count)
    });
    report.wait().unwrap();
    assert_eq!(totals.get("count").unwrap(), Some(2));
}
