//! Edits: which writes count, and how far `edits`, `history`, `get_at` and `revert` reach.

mod model;
mod queues;
mod quiet;
mod undo;

use std::time::Duration;

use spinney::{Error, Index, NOTE_BYTES_MAX, Store};

use crate::any_store_with;
use crate::support::{backup_of, directory, edited, retry_while_locked, wait_until};

const TTL: Duration = Duration::from_secs(900);

fn text_at(store: &Store, key: &str, index: Index) -> Option<String> {
    store.get_at(key, index).unwrap().map(|node| node.text().unwrap().to_owned())
}

fn notes(store: &Store, key: &str) -> Vec<String> {
    store.edits(key).wait().unwrap().into_iter().map(|edit| edit.note.unwrap_or_default()).collect()
}

#[test]
fn locks_registrations_keys_with_a_ttl_and_settings_records_push_out_no_edit() {
    let store = any_store_with(Store::builder().history(5).edits(2));
    let good = store.txn().set("/app/port", 80).note("good").commit().unwrap()[0].index();
    store.txn().set("/app/port", 81).note("bad").commit().unwrap();
    for _ in 0..20 {
        store.lock("/app/lock").acquire().wait().unwrap().release().wait().unwrap();
        store.put("/app/web").value("up").ttl(TTL).send().unwrap();
        store.put("/app/web").ttl(TTL).refresh().send().unwrap();
        store.delete("/app/web").unwrap();
        drop(store.settings::<u16>("/app/port").start().wait().unwrap());
    }
    assert_eq!(notes(&store, "/"), ["good", "bad", "", ""], "the last two are those of /app/web");
    let ports: Vec<u16> =
        edited(&store, "/app/port").iter().filter_map(|one| one.node.parse::<u16>()).collect();
    assert_eq!(ports, [80, 81]);
    assert_eq!(text_at(&store, "/app/port", good).as_deref(), Some("80"));
    store.revert_with_note("/app", good, "back").wait().unwrap();
    assert_eq!(store.get("/app/port").unwrap().text(), Some("80"));
    assert_eq!(notes(&store, "/app/port"), ["bad", "back"]);
}

#[test]
fn a_transaction_is_one_edit_with_the_changes_of_the_key() {
    let store = any_store_with(Store::builder());
    let before = store.set("/other", 0).unwrap().index();
    let changes =
        store.txn().set("/app/a", 1).set("/app/b", 2).set("/other", 3).note("why").commit().unwrap();
    assert!(store.txn().check("/other").is(0).set("/app/a", 9).note("refused").commit().is_err());
    let [edit] = &store.edits("/app").wait().unwrap()[..] else { panic!("one edit") };
    assert_eq!((edit.previous, edit.index, edit.time), (before, changes[2].index(), changes[0].time));
    assert_eq!((&edit.changes[..], edit.note.as_deref()), (&changes[..2], Some("why")));
}

#[test]
fn a_note_has_a_limit_and_passes_a_guard() {
    let store = any_store_with(Store::builder());
    let _guard = store.guard("/app", |_| Ok::<(), String>(())).wait().unwrap();
    let longest = "x".repeat(NOTE_BYTES_MAX);
    let first = store.txn().set("/app/a", 1).note(&longest).commit().unwrap()[0].index();
    let too_long = format!("{longest}x");
    let refused = store.txn().set("/app/a", 2).note(&too_long).commit();
    assert!(matches!(refused, Err(Error::InvalidRequest { .. })), "{refused:?}");
    assert!(store.revert_with_note("/app", first, &too_long).wait().is_err());
    assert_eq!(notes(&store, "/app"), [longest]);
}

#[test]
fn a_refresh_that_gives_a_permanent_key_a_ttl_is_an_edit_and_can_be_undone() {
    // The earlier content comes from the history of watchers if there is one, and otherwise from the edits.
    for history in [100, 0] {
        let store = Store::builder().history(history).open().unwrap();
        let keys = ["/app/set", "/app/updated", "/app/deleted", "/app/dir"];
        for key in ["/app/set", "/app/updated", "/app/deleted", "/app/dir/file"] {
            store.set(key, "kept").unwrap();
        }
        let good = store.index();

        // The second round only renews the TTLs, which is no edit.
        for _ in 0..2 {
            store.put("/app/set").ttl(TTL).refresh().send().unwrap();
            store.put("/app/updated").ttl(TTL).refresh().if_exists().send().unwrap();
            store.put("/app/deleted").ttl(TTL).refresh().if_value("kept").send().unwrap();
            store.put("/app/dir").dir().ttl(TTL).refresh().if_exists().send().unwrap();
        }
        store.remove("/app/deleted").send().unwrap();
        let edits = store.edits("/app").wait().unwrap();
        assert_eq!(edits.iter().filter(|edit| edit.index > good).count(), keys.len());

        store.revert("/app", good).wait().unwrap();
        for key in keys {
            assert_eq!(store.get_at(key, good).unwrap().unwrap().deadline(), None, "{key}");
            assert_eq!(store.get(key).unwrap().deadline(), None, "{key}");
        }
        assert_eq!(store.get("/app/deleted").unwrap().text(), Some("kept"));
    }
}

#[test]
fn a_revert_restores_keys_with_a_ttl_from_the_history_and_from_the_edits() {
    for history in [100, 0] {
        let store = Store::builder().history(history).open().unwrap();
        for key in ["/app/swapped", "/app/deleted"] {
            store.put(key).value("good").ttl(TTL).send().unwrap();
        }
        let good = store.set("/app/port", 80).unwrap().index();
        store.put("/app/swapped").value("bad").if_value("good").ttl(TTL).send().unwrap();
        store.delete("/app/deleted").unwrap();
        store.put("/app/port").value(81).ttl(TTL).send().unwrap();
        store.put("/app/new/login").value("ann").ttl(TTL).send().unwrap();
        store.put("/app/web").value("up").ttl(TTL).send().unwrap();
        store.put("/app/web").ttl(TTL).refresh().send().unwrap();
        assert_eq!(store.get_at("/app", good).unwrap().unwrap().descendants().count(), 3);

        store.revert("/app", good).wait().unwrap();
        let app = store.get("/app").unwrap();
        let files = Vec::from_iter(
            app.descendants().map(|node| (node.name(), node.text().unwrap(), node.deadline().is_some())),
        );
        assert_eq!(
            files,
            [
                ("deleted", "good", true),
                ("port", "80", false),
                ("swapped", "good", true),
                ("web", "up", true)
            ]
        );
    }
}

#[test]
fn an_expiry_and_a_renewal_are_no_edits_and_a_revert_revives_nothing() {
    let store = Store::builder().history(0).open().unwrap();
    let txn = store.txn().put("/app/dir", |put| put.dir().ttl(TTL)).put("/app/web", |put| put.ttl(TTL));
    txn.put("/app/login", |put| put.value("ann").ttl(Duration::from_millis(1))).commit().unwrap();
    let written = store.edits("/app").wait().unwrap();
    store.put("/app/dir").dir().if_exists().ttl(TTL).send().unwrap();
    store.put("/app/web").ttl(TTL).send().unwrap();
    wait_until("the expiry", || store.get("/app/login").is_err());

    assert_eq!(store.edits("/app").wait().unwrap(), written);
    assert_eq!(text_at(&store, "/app/login", written[0].index).as_deref(), Some("ann"));
    assert!(store.revert("/app", written[0].index).wait().unwrap().is_empty());
}

#[test]
fn deleting_an_empty_directory_with_a_check_of_its_index_is_an_edit() {
    let store = Store::in_memory();
    let created = store.put("/empty").dir().send().unwrap().index();
    store.txn().check("/empty").at(created).remove("/empty", |delete| delete.dir()).commit().unwrap();
    assert_eq!(store.edits("/empty").wait().unwrap().len(), 2);
}

#[test]
fn a_directory_beyond_the_byte_limit_loses_only_its_own_history() {
    let store = Store::builder().history(0).history_bytes(40_000).open().unwrap();
    (0..5).for_each(|n| drop(store.set(format!("/large/{n}"), "x".repeat(5_000)).unwrap()));
    let before = store.set("/app", 1).unwrap().index();
    store.set("/app", 2).unwrap();
    let deleted = store.remove("/large").recursive().send().unwrap().index();
    assert_eq!(text_at(&store, "/app", before).as_deref(), Some("1"));
    assert!(
        matches!(store.get_at("/large", before), Err(Error::HistoryGone { oldest }) if oldest == deleted)
    );
    assert_eq!(store.edits("/large").wait().unwrap().len(), 4, "the first two are dropped");
}

#[test]
fn edits_survive_restarts_snapshots_backups_and_imports() {
    let (data, restored) = (directory(), directory());
    let open = |path| retry_while_locked(|| Store::builder().dir(path).history(1).open()).unwrap();
    let store = open(data.path());
    // Several blocks of a snapshot.
    let value = "x".repeat(100_000);
    let good = store.txn().set("/app/db/url", value.as_str()).set("/app/_key", 1).note("first").commit();
    let good = good.unwrap()[1].index();
    store.remove("/app").recursive().send().unwrap();
    store.txn().set("/other", 1).advance_index(1_000).note("import").commit().unwrap();
    let edits = store.edits("/").wait().unwrap();
    assert_eq!(notes(&store, "/"), ["first", "", "import"]);
    let check = |store: &Store| {
        assert!(store.edits("/").wait().unwrap() == edits);
        assert!(text_at(store, "/app/db/url", good).as_ref() == Some(&value));
    };
    drop(store);
    let store = open(data.path());
    check(&store);
    store.snapshot().unwrap();
    drop(store);
    let store = open(data.path());
    check(&store);

    let backup = backup_of(&store);
    Store::restore(&backup[..], restored.path()).unwrap();
    let store = open(restored.path());
    check(&store);
    store.revert("/app", good).wait().unwrap();
    assert_eq!(store.get("/app/_key").unwrap().text(), Some("1"));
}

#[cfg(feature = "cluster")]
#[test]
fn a_backup_has_the_name_of_a_store_without_a_cluster() {
    let (store, restored) = (Store::builder().member("old").open().unwrap(), directory());
    store.set("/a", 1).unwrap();
    let backup = backup_of(&store);
    Store::restore(&backup[..], restored.path()).unwrap();
    let store = retry_while_locked(|| Store::builder().dir(restored.path()).member("new").open()).unwrap();
    store.set("/a", 2).unwrap();
    let edits = store.edits("/a").wait().unwrap();
    let authors: Vec<_> = edits.iter().map(|edit| edit.author.as_ref().unwrap().to_string()).collect();
    assert_eq!(authors, ["member old", "member new"]);
}

#[test]
fn a_revert_that_exceeds_a_transaction_is_made_in_parts() {
    let store = any_store_with(Store::builder().transaction_bytes(1_000));
    for number in 0..40 {
        store.set(format!("/app/{}/{number}", number % 3), "x".repeat(100)).unwrap();
    }
    let good = store.set("/app/larger-than-a-transaction", "x".repeat(2_000)).unwrap().index();
    let content = || {
        let app = store.get("/app").unwrap();
        Vec::from_iter(app.descendants().map(|node| (node.key().clone(), node.value().to_vec())))
    };
    let before = content();
    store.remove("/app").recursive().send().unwrap();
    store.set("/app/1", "a file in place of a directory").unwrap();

    // A guard that would refuse a late part refuses the whole revert.
    let guard = store.guard("/app/2", |dir| if dir.is_some() { Err("retired".to_owned()) } else { Ok(()) });
    let guard = guard.wait().unwrap();
    assert!(matches!(store.revert("/app", good).wait(), Err(Error::Refused { .. })));
    assert_eq!(content().len(), 1);
    drop(guard);

    assert_eq!(store.revert_with_note("/app", good, "back").wait().unwrap().len(), 45);
    assert!(content() == before);
    assert!(notes(&store, "/app").iter().filter(|note| *note == "back").count() > 4);
}

#[test]
fn an_expired_directory_stays_gone() {
    for history in [100, 0] {
        let store = Store::builder().history(history).open().unwrap();
        store.set("/app/dir/port", 80).unwrap();
        let doomed =
            store.put("/app/dir").dir().if_exists().ttl(Duration::from_millis(1)).send().unwrap().index();
        wait_until("the directory expires", || store.get("/app/dir").is_err());

        assert!(store.revert("/app", doomed).wait().unwrap().is_empty());
        assert!(store.revert("/app/dir", doomed).wait().unwrap().is_empty());

        // Before it got its TTL, the directory was permanent.
        store.revert("/app/dir", doomed.get() - 1).wait().unwrap();
        assert_eq!(store.get("/app/dir/port").unwrap().text(), Some("80"));
    }
}

#[test]
fn a_busy_directory_does_not_push_other_edits_out_of_the_history() {
    let data = crate::support::directory();
    let open = || {
        Store::builder()
            .dir(data.path())
            .durability(spinney::Durability::Process)
            .edits(1_000)
            .history(10)
            .open()
    };
    let store = open().unwrap();
    let good = store.set("/app/pool", 20).unwrap().index();
    store.set("/app/pool", 2).unwrap();
    let first_count = store.set("/app/counters/0", 0).unwrap().index();
    (1..1_500).for_each(|count| drop(store.set(format!("/app/counters/{}", count % 200), count).unwrap()));
    store.snapshot().unwrap();
    drop(store);

    let store = crate::support::retry_while_locked(open).unwrap();
    assert_eq!(store.edits("/app/pool").wait().unwrap().len(), 2);
    store.revert("/app/pool", good).wait().unwrap();
    assert_eq!(store.get_as("/app/pool").unwrap(), Some(20));
    for key in ["/app/counters/0", "/app"] {
        assert!(matches!(store.get_at(key, first_count), Err(spinney::Error::HistoryGone { .. })));
    }
}

#[test]
fn a_key_that_ends_in_an_empty_name_replaces_and_removes_no_directory() {
    let store = Store::in_memory();
    store.set("/users/ann/role", "admin").unwrap();
    for key in ["/users/", "/users/.", "/users/ann/.."] {
        assert!(store.remove(key).recursive().send().is_err());
        assert!(store.txn().write(key, &["x"]).commit().is_err());
    }
    assert!(store.get("/users/ann/role").is_ok());
}
