//! Entries with a TTL, in the cases that the model does not reach.

use std::time::Duration;

use spinney::{Error, Node, Store};

use super::{Counter, DIR, Format, HOUR, counter, deadline, increment};
use crate::any_store;
use crate::support::{backup_of, directory, retry_while_locked, wait_until};

#[test]
fn an_entry_that_expires_during_an_update_is_not_brought_back() {
    for format in Format::ALL {
        let store = any_store();
        let table = format.open::<Counter>(&store, DIR).with_ttl(HOUR);
        table.insert("a", &counter(1)).wait().unwrap();

        let mut seen = Vec::new();
        let update = store.transact(|txn| {
            let count = txn.update(&table, "a", |entry| entry.is_some().then(|| increment(entry)))?;
            if count.is_some() {
                store.put("/routes/a").ttl(Duration::from_millis(1)).refresh().send()?;
                wait_until("the entry expires", || store.get("/routes/a").is_err());
            }
            seen.push(count);
            Ok::<_, Error>(())
        });
        update.wait().unwrap();
        assert_eq!((seen, table.get("a").unwrap()), (vec![Some(2), None], None));
    }
}

/// A new TTL on a directory fails no condition, so only the tree can know the deadline.
#[test]
fn an_update_keeps_a_renewal_that_comes_after_its_read() {
    for format in Format::ALL {
        let store = any_store();
        let table = format.open(&store, DIR).with_ttl(HOUR);
        table.insert("a", &counter(1)).wait().unwrap();

        let mut renewed = None;
        let update = store.transact(|txn| {
            renewed.get_or_insert_with(|| store.put("/routes/a").ttl(2 * HOUR).refresh().send().unwrap());
            txn.update(&table, "a", increment)
        });
        assert_eq!(update.wait().unwrap(), 2);
        assert_eq!(deadline(&store, &table, "a"), renewed.unwrap().node.deadline());
    }
}

#[test]
fn an_updated_entry_still_expires() {
    for format in Format::ALL {
        let table = format.open::<Counter>(&any_store(), DIR).with_ttl(Duration::from_millis(100));
        table.insert("a", &counter(1)).wait().unwrap();
        wait_until("the entry expires while it is updated", || {
            table.update("a", |entry| entry.is_some().then(|| increment(entry))).wait().unwrap().is_none()
        });
    }
}

#[test]
fn a_kept_deadline_outlasts_a_restart_and_a_restore() {
    for format in Format::ALL {
        let [original, restored] = [directory(), directory()];
        let store = Store::open(original.path()).unwrap();
        let table = format.open(&store, DIR).with_ttl(HOUR);
        table.insert("a", &counter(1)).wait().unwrap();
        let first = deadline(&store, &table, "a");
        table.update("a", increment).wait().unwrap();
        Store::restore(&backup_of(&store)[..], restored.path()).unwrap();
        drop((table, store));

        for path in [original.path(), restored.path()] {
            let store = retry_while_locked(|| Store::open(path)).unwrap();
            let table = format.open(&store, DIR).with_ttl(2 * HOUR);
            let before = deadline(&store, &table, "a");
            assert!(before == first || path == restored.path());
            assert_eq!(table.update("a", increment).wait().unwrap(), 3);
            assert_eq!(deadline(&store, &table, "a"), before);
            assert!(before.unwrap().since(store.now()).abs_diff(HOUR) < HOUR / 4);
        }
    }
}

#[test]
fn an_update_refuses_to_drop_the_ttl_of_a_field() {
    let store = any_store();
    let table = store.table(DIR).unwrap().with_ttl(HOUR);
    table.insert("a", &counter(1)).wait().unwrap();
    store.put("/routes/a/note").value("soon gone").ttl(HOUR / 2).send().unwrap();
    let refused = table.update("a", increment).wait();
    assert!(matches!(refused, Err(Error::Refused { key, .. }) if key == "/routes/a/note"));
}

#[test]
fn a_guard_refuses_a_new_deadline() {
    let store = any_store();
    let table = store.table(DIR).unwrap().with_ttl(HOUR);
    table.insert("a", &counter(1)).wait().unwrap();
    let _guard = store.guard(DIR, |_: Option<&Node>| Ok::<(), String>(())).wait().unwrap();

    assert!(matches!(table.insert("b", &counter(1)).wait(), Err(Error::Refused { .. })));
    table.update("a", increment).wait().unwrap();
    assert!(table.remove("a").wait().unwrap());
}
