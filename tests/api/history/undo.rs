//! `undo` takes back one edit, and leaves all other keys alone.

use std::time::Duration;

use spinney::{Edit, Error, Store};

use super::TTL;
use crate::support::wait_until;
use crate::{any_store, any_store_with};

pub(super) fn last_edit(store: &Store, key: &str) -> Edit {
    store.edits(key).wait().unwrap().pop().unwrap()
}

/// Lists all keys, as `/file=value` or `/directory/`.
pub(super) fn content(store: &Store) -> Vec<String> {
    let view = store.latest().wait().unwrap();
    let nodes = view.root().descendants_with_hidden().filter(|node| !node.key().starts_with("/_spinney"));
    let describe = |node: &spinney::Node| {
        if node.is_dir() {
            format!("{}/", node.key())
        } else {
            format!("{}={}", node.key(), node.text().unwrap())
        }
    };
    nodes.map(describe).collect()
}

pub(super) fn assert_conflict(store: &Store, edit: &Edit, expected: &str) {
    let before = content(store);
    let refused = store.undo(edit).wait();
    assert!(matches!(&refused, Err(Error::CompareFailed { key, .. }) if key == expected), "{refused:?}");
    assert_eq!(content(store), before);
}

#[test]
fn a_rename_is_undone_as_a_whole_and_later_edits_of_other_keys_stay() {
    let store = any_store();
    store.txn().set("/team/a", 1).set("/team/_b", 2).set("/other/x", 1).commit().unwrap();
    store.txn().set("/crew/a", 1).remove("/team", |delete| delete.recursive()).commit().unwrap();
    let rename = last_edit(&store, "/crew");
    store.txn().set("/other/x", 2).set("/other/y", 3).commit().unwrap();

    store.undo_with_note(&rename, "back").wait().unwrap();
    assert_eq!(content(&store), ["/other/", "/other/x=2", "/other/y=3", "/team/", "/team/_b=2", "/team/a=1"]);

    let undo = last_edit(&store, "/team");
    assert_eq!(undo.note.as_deref(), Some("back"));
    store.undo(&undo).wait().unwrap();
    assert_eq!(content(&store), ["/crew/", "/crew/a=1", "/other/", "/other/x=2", "/other/y=3"]);
}

#[test]
fn directories_that_the_edit_created_go_unless_other_keys_are_in_them() {
    let store = any_store();
    store.put("/old").dir().send().unwrap();
    store.txn().set("/old/db/url", 1).set("/new/db/url", 1).commit().unwrap();
    let edit = last_edit(&store, "/");
    store.set("/new/port", 80).unwrap();
    store.undo(&edit).wait().unwrap();
    assert_eq!(content(&store), ["/new/", "/new/port=80", "/old/"]);
}

#[test]
fn a_file_and_a_directory_that_replaced_each_other_change_back() {
    let store = any_store();
    store.txn().set("/file", 1).set("/dir/a", 2).commit().unwrap();
    let before = content(&store);
    let txn = store.txn().delete("/file").set("/file/a", 3).set("/dir/new", 4);
    txn.remove("/dir", |delete| delete.recursive()).set("/dir", 5).commit().unwrap();
    let edit = last_edit(&store, "/");

    store.put("/file/web").value("up").ttl(TTL).send().unwrap();
    assert_conflict(&store, &edit, "/file");
    store.delete("/file/web").unwrap();
    store.undo(&edit).wait().unwrap();
    assert_eq!(content(&store), before);
}

#[test]
fn a_later_edit_of_one_of_the_keys_refuses_the_whole_undo() {
    let store = any_store();
    store.txn().set("/app/a", 1).set("/app/b", 1).commit().unwrap();
    let edit = last_edit(&store, "/");
    store.set("/app/b", 2).unwrap();
    assert_conflict(&store, &edit, "/app/b");

    store.delete("/app/a").unwrap();
    let edit = last_edit(&store, "/");
    store.set("/app/a", 2).unwrap();
    assert_conflict(&store, &edit, "/app/a");

    store.delete("/app/a").unwrap();
    let edit = last_edit(&store, "/");
    store.remove("/app").recursive().send().unwrap();
    assert_conflict(&store, &edit, "/app");
}

#[test]
fn edits_are_undone_from_the_newest_to_the_oldest() {
    let store = any_store();
    let rename = |from: &str, to: &str| {
        store.txn().set(format!("{to}/db/size"), 3).remove(from, |delete| delete.recursive())
    };
    let steps = [
        store.txn().set("/team/db/size", 1),
        store.txn().set("/team/db/size", 2).set("/team/lead", "ann"),
        store.txn().put("/team/db/size", |put| put.value(3).ttl(TTL)).delete("/team/lead"),
        rename("/team", "/crew"),
        rename("/crew", "/squad"),
        store.txn().remove("/squad", |delete| delete.recursive()).set("/squad/new/a", 1),
        store
            .txn()
            .set("/squad/brief/deep/a", 1)
            .remove("/squad/brief", |delete| delete.recursive())
            .set("/squad/brief", 2),
        store.txn().set("/brief/a", 1).set("/other", 1).remove("/brief", |delete| delete.recursive()),
        store.txn().put("/made", |put| put.dir()).remove("/made", |delete| delete.dir()).delete("/other"),
    ];
    let done = steps.map(|step| {
        let before = content(&store);
        step.commit().unwrap();
        (before, last_edit(&store, "/"))
    });
    for (before, edit) in done.into_iter().rev() {
        store.undo(&edit).wait().unwrap();
        assert_eq!(content(&store), before);
    }
}

#[test]
fn keys_with_a_ttl_are_part_of_an_edit_and_keep_their_deadlines() {
    let store = any_store();
    store
        .txn()
        .set("/team/lead", "ann")
        .put("/team/invitation", |put| put.value("bob").ttl(TTL))
        .commit()
        .unwrap();
    let before = content(&store);
    let deadline = || store.get("/team/invitation").unwrap().deadline().unwrap();
    let first = deadline();

    let long = TTL * 100;
    for edit in [
        store.txn().delete("/team/lead").delete("/team/invitation"),
        store.txn().put("/team/invitation", |put| put.value("eve").if_value("bob").ttl(long)),
        store.txn().put("/crew/invitation", |put| put.ttl(long)).remove("/team", |delete| delete.recursive()),
    ] {
        edit.commit().unwrap();
        store.undo(&last_edit(&store, "/")).wait().unwrap();
        assert_eq!(content(&store), before);
        assert!(deadline().since(first).max(first.since(deadline())) < TTL / 10);
    }
}

#[test]
fn a_key_that_a_process_has_taken_over_returns_only_when_the_process_has_ended() {
    let store = Store::in_memory();
    store.set("/app/web", "data").unwrap();
    let lease = store.lease(TTL).wait().unwrap();
    lease.put("/app/web", "held").wait().unwrap();
    let takeover = last_edit(&store, "/");
    assert_conflict(&store, &takeover, "/app/web");

    lease.revoke().wait().unwrap();
    store.undo(&takeover).wait().unwrap();
    assert_eq!(content(&store), ["/app/", "/app/web=data"]);
}

#[test]
fn an_undo_restores_many_entries_without_any_earlier_state() {
    // No earlier state of the table can be rebuilt, so the undo cannot replay the history for each directory.
    let store = Store::builder().history(0).edits(1).open().unwrap();
    let keys = || (0..300).map(|number| format!("/frames/{number}"));
    keys().fold(store.txn(), |txn, key| txn.set(format!("{key}/scene"), "intro")).commit().unwrap();
    let before = content(&store);
    keys().fold(store.txn(), |txn, key| txn.remove(key, |delete| delete.recursive())).commit().unwrap();
    let removal = last_edit(&store, "/");
    let other = store.table::<u8>("/frames/other").unwrap();
    for _ in 0..2 {
        other.insert("a", &1).wait().unwrap();
    }
    assert!(matches!(store.get_at("/frames/0", removal.previous), Err(Error::HistoryGone { .. })));

    store.undo(&removal).wait().unwrap();
    assert!(content(&store).starts_with(&before));
}

#[test]
fn a_deleted_directory_returns_beside_new_registrations_and_without_its_locks() {
    let store = any_store();
    store.set("/app/port", 80).unwrap();
    store.put("/app/token").value("t").ttl(TTL).send().unwrap();
    let _lock = store.lock("/app/lock").acquire().wait().unwrap();
    store.remove("/app").recursive().send().unwrap();
    let edit = last_edit(&store, "/");
    store.put("/app/web").value("up").ttl(TTL).send().unwrap();

    store.undo(&edit).wait().unwrap();
    assert_eq!(content(&store), ["/app/", "/app/port=80", "/app/token=t", "/app/web=up"]);
    assert!(store.get("/app/token").unwrap().ttl_at(store.now()).is_some());
}

#[test]
fn nothing_returns_that_has_expired() {
    let store = any_store();
    let short = Duration::from_secs(1);
    let mut txn = store.txn().set("/app/port", 80).put("/app/login", |put| put.value("ann").ttl(short));
    for dir in ["/app/session", "/emptied", "/expired"] {
        txn = txn.put(dir, |put| put.dir().ttl(short)).set(format!("{dir}/user"), "ann");
    }
    let deletes = [txn.submit(), store.txn().delete("/emptied/user").submit()];
    store.remove("/app").recursive().send().unwrap();
    drop(deletes);
    wait_until("the expiry", || content(&store).is_empty());

    let deleted_key = last_edit(&store, "/emptied/user");
    assert_conflict(&store, &deleted_key, "/emptied");
    let expiry = store.undo(&last_edit(&store, "/expired")).wait();
    assert!(matches!(expiry, Err(Error::InvalidRequest { .. })), "{expiry:?}");
    store.undo(&last_edit(&store, "/app")).wait().unwrap();
    assert_eq!(content(&store), ["/app/", "/app/port=80"]);
}

#[test]
fn an_undo_that_can_restore_nothing_fails() {
    let store = Store::in_memory();
    let logins = store.table::<(u8, u8)>("/logins").unwrap().with_ttl(Duration::from_secs(2));
    for name in ["ann", "bob"] {
        logins.insert(name, &(1, 2)).wait().unwrap();
    }
    logins.remove("ann").wait().unwrap();
    let removal = last_edit(&store, "/logins/ann");
    wait_until("the expiry", || logins.get("bob").unwrap().is_none());
    assert!(matches!(store.undo(&removal).wait(), Err(Error::InvalidRequest { .. })));
}

#[test]
fn the_marks_of_secrets_outlast_the_edit_that_wrote_them() {
    let store = any_store();
    let tokens = store.table::<spinney::settings::Secret<String>>("/tokens").unwrap();
    for name in ["first", "second"] {
        tokens.insert(name, &name.to_owned().into()).wait().unwrap();
    }
    store.undo(&last_edit(&store, "/tokens/first")).wait().unwrap();
    assert_eq!(
        content(&store),
        ["/tokens/", "/tokens/_secrets/", "/tokens/_secrets/*=", "/tokens/second=second"]
    );
}

#[test]
fn a_ttl_is_taken_back() {
    let store = Store::in_memory();
    store.set("/app/port", 80).unwrap();
    store.put("/app").dir().if_exists().ttl(TTL).send().unwrap();
    store.undo(&last_edit(&store, "/")).wait().unwrap();
    store.put("/app/port").ttl(TTL).refresh().send().unwrap();
    store.undo(&last_edit(&store, "/")).wait().unwrap();

    assert_eq!(content(&store), ["/app/", "/app/port=80"]);
    for key in ["/app", "/app/port"] {
        assert_eq!(store.get(key).unwrap().ttl_at(store.now()), None);
    }
}

#[test]
fn a_guard_checks_an_undo() {
    let store = any_store_with(Store::builder());
    store.set("/app/port", 80).unwrap();
    let edit = last_edit(&store, "/");
    let guard = store.guard("/app", |dir| dir.map(drop).ok_or("no port".to_owned()));
    let _guard = guard.wait().unwrap();
    assert!(matches!(store.undo(&edit).wait(), Err(Error::Refused { .. })));
}

#[test]
fn a_large_undo_takes_several_transactions_and_a_forgotten_edit_is_refused() {
    let store = Store::builder().transaction_bytes(4 << 10).edits(50).open().unwrap();
    (0..20).for_each(|n| drop(store.set(format!("/app/{n}"), "x".repeat(1_000)).unwrap()));
    let before = content(&store);
    store.remove("/app").recursive().send().unwrap();
    let edit = last_edit(&store, "/");
    store.undo(&edit).wait().unwrap();
    assert_eq!(content(&store), before);

    (0..50).for_each(|n| drop(store.set("/app/0", n).unwrap()));
    assert!(matches!(store.undo(&edit).wait(), Err(Error::HistoryGone { .. })));
}
