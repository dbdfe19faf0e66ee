//! No work in tables, queues or keys with a TTL pushes out the edits of a quiet directory.

use spinney::{Builder, Durability, Error, Index, Store};

use super::TTL;
use super::queues::work;
use super::undo::last_edit;
use crate::support::{directory, retry_while_locked};

/// The smallest log that spares edits.
const EDITS: usize = 1_000;

fn builder() -> Builder {
    Store::builder().edits(EDITS).history(10).history_bytes(8 << 20)
}

/// Makes a good and a bad edit of a plain key, of a table and of a key with a TTL. Returns the index between them.
fn edit_quiet_keys(store: &Store) -> Index {
    let write = |value: u32| {
        store.set("/shop/app/port", value).unwrap();
        store.table::<u32>("/shop/plans").unwrap().insert("basic", &value).wait().unwrap();
        store.put("/shop/team/invitation").value(value).ttl(TTL).send().unwrap().index()
    };
    let good = write(1);
    write(2);
    good
}

fn undo_quiet_edits(store: &Store) {
    for key in ["/shop/app/port", "/shop/plans/basic", "/shop/team/invitation"] {
        assert_eq!(store.edits(key).wait().unwrap().len(), 2, "{key}");
        store.undo(&last_edit(store, key)).wait().unwrap();
        assert_eq!(store.get_as(key).unwrap(), Some(1), "{key}");
    }
}

/// Runs `step` with ascending numbers, with a snapshot and a restart in the middle.
fn quiet_edits_outlast(steps: usize, step: impl Fn(&Store, usize)) {
    let data = directory();
    let open =
        || retry_while_locked(|| builder().dir(data.path()).durability(Durability::Process).open()).unwrap();
    let store = open();
    let good = edit_quiet_keys(&store);
    (0..steps * 2 / 3).for_each(|number| step(&store, number));
    store.snapshot().unwrap();
    step(&store, steps);
    let edits = store.edits("/").wait().unwrap();
    drop(store);

    let store = open();
    assert!(store.edits("/").wait().unwrap() == edits);
    (steps * 2 / 3..steps).for_each(|number| step(&store, number));
    assert!(store.edits("/").wait().unwrap().len() <= EDITS * 11 / 10 + 2);
    assert_eq!(store.get_at("/shop/app/port", good).unwrap().unwrap().text(), Some("1"));
    undo_quiet_edits(&store);
}

fn insert(store: &Store, table: &str, name: usize, value: String) {
    store.table::<String>(table).unwrap().insert(&name.to_string(), &value).wait().unwrap();
}

#[test]
fn transactions_over_many_directories() {
    quiet_edits_outlast(1_800, |store, number| {
        let tables =
            [0, 7, 13].map(|offset| store.table::<usize>(format!("/t{}", (number + offset) % 40)).unwrap());
        let name = number.to_string();
        store
            .transact(|txn| tables.iter().try_for_each(|table| txn.insert(table, &name, &number)))
            .wait()
            .unwrap();
    });
}

#[test]
fn child_tables_in_thousands_of_directories() {
    quiet_edits_outlast(2_400, |store, number| {
        insert(store, &format!("/shop/users/{number}/orders"), 0, String::new())
    });
}

#[test]
fn keys_with_a_ttl_at_the_top_level_and_beside_the_quiet_directories() {
    quiet_edits_outlast(2_400, |store, number| {
        store.put(format!("{}/s{number}", ["", "/shop"][number % 2])).ttl(TTL).send().unwrap();
    });
}

#[test]
fn large_values() {
    quiet_edits_outlast(90, |store, number| {
        insert(store, "/shop/images", 0, format!("{number}{}", "x".repeat(60_000)))
    });
}

#[test]
fn large_transactions() {
    quiet_edits_outlast(45, |store, number| {
        let table = store.table::<(u8, u8)>("/shop/pairs").unwrap();
        let names = || (0..50).map(|entry| format!("{number}-{entry}"));
        store.transact(|txn| names().try_for_each(|name| txn.insert(&table, &name, &(1, 2)))).wait().unwrap();
    });
}

#[test]
fn a_table_that_was_busy_keeps_its_last_edits() {
    let store = builder().open().unwrap();
    (0..1_300).for_each(|number| insert(&store, "/plans", number, String::new()));
    (0..2_400).for_each(|number| insert(&store, "/orders", number, String::new()));
    store.undo(&last_edit(&store, "/plans/1299")).wait().unwrap();
}

#[test]
fn work_in_ever_new_top_level_directories_leaves_all_plain_edits() {
    let store = builder().open().unwrap();
    (0..EDITS).for_each(|number| drop(store.set(format!("/app/{number}"), 1).unwrap()));
    (0..2_400).for_each(|number| insert(&store, &format!("/tenant{number}"), 0, String::new()));
    let edits = store.edits("/app").wait().unwrap();
    assert_eq!(edits.len(), EDITS);
    store.undo(&edits[0]).wait().unwrap();
}

#[test]
fn a_parent_is_reverted_after_many_tasks_but_the_queue_is_not() {
    let store = builder().open().unwrap();
    let (queue, sent) = (store.queue::<u32>("/shop/mail").unwrap(), store.table::<u32>("/sent").unwrap());
    let structs = store.queue::<(u8, u8)>("/shop/pairs").unwrap();
    let good = edit_quiet_keys(&store);
    for number in 0..400 {
        queue.push(&number).wait().unwrap();
        sent.insert("last", &work(&store, &queue)).wait().unwrap();
        structs.push(&(1, 2)).wait().unwrap();
    }

    assert!(matches!(store.revert("/shop/mail", good).wait(), Err(Error::HistoryGone { .. })));
    assert!(matches!(store.get_at("/shop", good), Err(Error::HistoryGone { .. })));
    assert_eq!(store.revert("/shop", good).wait().unwrap().len(), 3);
    assert_eq!((store.get_as("/shop/app/port").unwrap(), structs.len()), (Some(1), 400));
}

#[test]
fn a_revert_restores_what_it_knows_after_many_keys_with_a_ttl() {
    let store = builder().open().unwrap();
    let login = |number: usize| store.put(format!("/shop/team/{number}")).ttl(TTL);
    (0..300).for_each(|number| drop(login(number).value(0).send().unwrap()));
    let good = edit_quiet_keys(&store);
    (300..2_400).for_each(|number| drop(login(number).send().unwrap()));
    assert_eq!(store.revert("/shop", good).wait().unwrap().len(), 3);
    assert_eq!(store.get_as("/shop/team/invitation").unwrap(), Some(1));
    assert!(store.get("/shop/team/0").is_ok());

    // These keys are known to have been edited, but their old values are forgotten.
    let good = store.index();
    store.set("/shop/app/port", 2).unwrap();
    (1..2_400).for_each(|number| drop(login(number % 300).value(number).if_exists().send().unwrap()));
    assert!(matches!(store.revert("/shop", good).wait(), Err(Error::HistoryGone { .. })));
    assert_eq!(store.get_as("/shop/app/port").unwrap(), Some(2), "a refused revert changes nothing");
    assert_eq!(store.revert("/shop/app", good).wait().unwrap().len(), 1);
}

#[test]
fn a_revert_is_refused_if_it_has_forgotten_what_a_plain_set_has_replaced() {
    let store = builder().open().unwrap();
    let set =
        |number: usize, value| store.put(format!("/app/{number}")).value(value).ttl(TTL).send().unwrap();
    let good = (0..300).map(|number| set(number, 0).index()).max().unwrap();
    (1..2_400).for_each(|number| drop(set(number % 300, number)));
    assert!(matches!(store.revert("/app", good).wait(), Err(Error::HistoryGone { .. })));
}

#[test]
fn settings_start_with_their_last_values_long_after_a_required_key_has_expired() {
    #[derive(serde::Deserialize)]
    struct App {
        port: u16,
    }
    let store = Store::builder().history(5).open().unwrap();
    let port = || store.put("/app/port").value(80);
    store.set("/app/name", "web").unwrap();
    port().ttl(TTL).send().unwrap();
    let running = store.settings::<App>("/app").start().wait().unwrap();
    port().ttl(std::time::Duration::from_millis(1)).send().unwrap();
    crate::support::wait_until("the settings miss their key", || running.problem().is_some());
    store.latest().wait().unwrap();
    (0..50).for_each(|number| drop(store.set("/other", number).unwrap()));

    assert_eq!(store.settings::<App>("/app").start().wait().unwrap().load().port, 80);
}
