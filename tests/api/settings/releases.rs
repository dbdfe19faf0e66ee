//! First values over several releases of a type: fields are added, removed and renamed.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use spinney::Store;
use spinney::settings::{Origin, Secret};

use super::first_values::{assert_unreadable, start};
use crate::support::wait_until;
use crate::{any_store, any_store_with};

macro_rules! types {
    ($($item:item)*) => { $(#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)] $item)* };
}

types! {
    struct Plain { workers: u32 }
    struct WithTls { workers: u32, #[serde(default)] tls: bool }
    struct WithRetries { workers: u32, retries: u8 }
}

const WITH_TLS: WithTls = WithTls { workers: 4, tls: true };
const WITH_RETRIES: WithRetries = WithRetries { workers: 4, retries: 3 };

#[test]
fn setting_the_secret_that_the_first_start_asks_for_loses_no_first_value() {
    types! {
        struct Earlier { limit: Option<u32> }
        struct App { limit: Option<u32>, #[serde(default)] databases: BTreeMap<String, Database> }
        struct Database { password: Secret<String>, #[serde(default)] tls: bool }
    }
    let app = |password: &str| {
        let database = |password: &str| Database { password: password.to_owned().into(), tls: true };
        App {
            limit: Some(10),
            databases: [("main".into(), database(password)), ("demo".into(), database("demo"))].into(),
        }
    };
    for is_first_release in [true, false] {
        let store = any_store();
        if !is_first_release {
            start(&store, Earlier { limit: Some(10) }).unwrap();
        }
        assert_unreadable(start(&store, app("")), "/app/databases/main/password");

        store.set("/app/databases/main/password", "hunter2").unwrap();
        assert_eq!(*start(&store, app("")).unwrap().load(), app("hunter2"));
    }
}

#[test]
fn a_new_field_with_a_default_gets_its_first_value_once() {
    let store = any_store_with(Store::builder().edits(0));
    start(&store, Plain { workers: 4 }).unwrap();
    assert!(start(&store, WITH_TLS).unwrap().load().tls);

    store.delete("/app/tls").unwrap();
    start(&store, Plain { workers: 4 }).unwrap();
    assert!(!start(&store, WITH_TLS).unwrap().load().tls);
}

#[test]
fn a_release_that_starts_after_a_typo_has_the_last_good_values_and_its_first_ones() {
    let store = any_store();
    let _running = start(&store, Plain { workers: 4 }).unwrap();
    store.set("/app/workers", "4O").unwrap();
    let started = start(&store, WITH_TLS).unwrap();
    assert_eq!(*started.load(), WITH_TLS);
    assert_eq!(started.problem().unwrap().key, "/app/workers");
    assert_eq!(start(&store, Plain { workers: 1 }).unwrap().load().workers, 4);
}

#[test]
fn a_field_that_never_had_a_value_gets_one_when_it_becomes_required() {
    types! { struct Optional { workers: u32, retries: Option<u8> } }
    let store = any_store();
    start(&store, Optional { workers: 4, retries: None }).unwrap();
    assert_eq!(start(&store, Optional { workers: 4, retries: Some(1) }).unwrap().load().retries, None);
    assert_eq!(*start(&store, WITH_RETRIES).unwrap().load(), WITH_RETRIES);
}

#[test]
fn leftover_keys_do_not_stop_a_new_field_and_the_record_keeps_its_format() {
    let store = any_store();
    start(&store, WITH_TLS).unwrap();
    start(&store, Plain { workers: 4 }).unwrap();
    store.txn().set("/app/workers", 8).set("/app/wrokers", 9).commit().unwrap();
    assert_eq!(*start(&store, WITH_RETRIES).unwrap().load(), WithRetries { workers: 8, retries: 3 });

    let record = store.get("/app/_first_values").unwrap();
    let expected =
        "format 1\nset current 0 /\nset current 0 /retries\nset former 0 /tls\nset current 0 /workers\n";
    assert_eq!(record.text(), Some(expected));
    start(&store, WITH_RETRIES).unwrap();
    assert_eq!(store.get("/app/_first_values").unwrap().modified(), record.modified());

    store.set("/app/_first_values", "format 2").unwrap();
    start(&store, WITH_RETRIES).unwrap();
    assert_eq!(store.get("/app/_first_values").unwrap().text(), Some("format 2"));
}

#[test]
fn a_lock_does_not_stop_a_new_field() {
    let store = any_store();
    store.set("/app/workers", 8).unwrap();
    let _leader = store.lock("/app/leader").acquire().wait().unwrap();
    assert_eq!(*start(&store, WITH_RETRIES).unwrap().load(), WithRetries { workers: 8, retries: 3 });
}

#[test]
fn a_rename_stops_the_start_until_the_value_is_copied() {
    fn check<T: Clone + Serialize + DeserializeOwned + Send + Sync + 'static>(renamed: T) {
        let store = any_store();
        start(&store, Old::Pool { workers: 4, limit: 10 }).unwrap();
        store.set("/app/limit", 5_000).unwrap();

        let problems = store.settings("/app").first_values(renamed.clone()).dry_run().wait().unwrap();
        let message = start(&store, renamed.clone()).unwrap_err().to_string();
        assert!(message.contains("/app/limit") && message.contains(&problems[0].reason), "{message}");
        assert!(store.get_latest("/app/rate").is_err());

        store.set("/app/rate", 5_000).unwrap();
        assert_eq!(serde_json::json!(*start(&store, renamed).unwrap().load())["rate"], 5_000);
    }
    types! {
        #[serde(tag = "kind")] enum Old { Pool { workers: u32, limit: u32 } }
        #[serde(tag = "kind")] enum Tagged { Pool { workers: u32, rate: u32, added: u32 } }
        struct Flattened { rate: u32, #[serde(flatten)] plain: Plain }
        struct WithDefault { #[serde(default)] rate: u32 }
        struct Skipped { #[serde(skip_serializing_if = "Option::is_none")] rate: Option<u32> }
    }
    check(Tagged::Pool { workers: 4, rate: 10, added: 1 });
    check(Flattened { rate: 10, plain: Plain { workers: 4 } });
    check(WithDefault { rate: 10 });
    check(Skipped { rate: None });
}

#[test]
fn removing_the_newest_field_stops_no_later_release() {
    let store = any_store();
    start(&store, Plain { workers: 4 }).unwrap();
    start(&store, WITH_TLS).unwrap();
    start(&store, Plain { workers: 4 }).unwrap();
    assert_eq!(*start(&store, WITH_RETRIES).unwrap().load(), WITH_RETRIES);
}

#[test]
fn records_of_version_0_5_are_read_and_corrupt_ones_replaced() {
    let listed = "format 1\nset current 0 /\nset current 1 /tls\nset current 0 /workers\n";
    for (record, tls) in [(listed, false), ("\n", true), ("yes, please", true)] {
        let store = any_store();
        store.txn().set("/app/workers", 8).set("/app/_first_values", record).commit().unwrap();
        assert_eq!(*start(&store, WITH_TLS).unwrap().load(), WithTls { workers: 8, tls });
        assert!(store.get_latest("/app/_first_values").unwrap().text().unwrap().contains(" /tls\n"));
    }
}

#[test]
fn a_revert_to_before_a_deploy_keeps_the_first_value() {
    for has_earlier_release in [true, false] {
        let store = any_store();
        let good = store.set("/app/workers", 20).unwrap().index();
        let good = if has_earlier_release {
            start(&store, Plain { workers: 4 }).unwrap().load().index()
        } else {
            good
        };
        store.set("/app/workers", 5_000).unwrap();
        let app = start(&store, WITH_TLS).unwrap();

        store.revert("/app", good).wait().unwrap();
        wait_until("the revert is active", || app.load().workers == 20);
        assert!(app.load().tls);
        assert!(start(&store, WITH_TLS).unwrap().load().tls);
    }
}

#[test]
fn an_update_can_remove_a_first_value_that_is_not_stored() {
    types! { struct WithBanner { workers: u32, banner: Option<String> } }
    let store = any_store();
    let before = start(&store, Plain { workers: 4 }).unwrap().load().index();
    let app = start(&store, WithBanner { workers: 4, banner: Some("hello".into()) }).unwrap();
    store.revert("/app", before).wait().unwrap();
    wait_until("the revert is active", || app.origin("banner") == Origin::FirstValue);

    app.update(|app| app.banner = None).wait().unwrap();
    assert_eq!(app.load().banner, None);
}

#[test]
fn programs_that_shared_a_directory_without_a_record_keep_running() {
    let store = any_store();
    store.txn().set("/app/workers", 4).set("/app/retries", 3).commit().unwrap();
    let _old_version = store.settings::<Plain>("/app").guard().start().wait().unwrap();
    for _ in 0..2 {
        assert_eq!(*start(&store, WITH_RETRIES).unwrap().load(), WITH_RETRIES);
        assert_eq!(store.settings("/app").first_values(WITH_TLS).dry_run().wait().unwrap(), []);
        assert!(!start(&store, WITH_TLS).unwrap().load().tls);
    }
}

#[test]
fn a_rename_within_one_type_is_noticed_after_an_upgrade() {
    let store = any_store();
    store.set("/app/limit", 5_000).unwrap();
    let _old_version = store.settings::<serde_json::Value>("/app").guard().start().wait().unwrap();

    // A block is no part of a type's name, so these two types have the same name.
    {
        types! { struct App { limit: Option<u32> } }
        start(&store, App { limit: Some(10) }).unwrap();
    }
    types! { struct App { rate: Option<u32> } }
    assert_unreadable(start(&store, App { rate: Some(10) }), "/app/rate");
}

#[test]
fn the_advice_about_a_possible_rename_works_beside_a_guard() {
    let store = any_store();
    let _running = store.settings("/app").first_values(WITH_RETRIES).guard().start().wait().unwrap();
    let message = start(&store, WITH_TLS).unwrap_err().to_string();
    assert!(message.ends_with("copy the value to the new key, or delete the old key"), "{message}");

    store.set("/app/tls", "true").unwrap();
    assert_eq!(*start(&store, WITH_TLS).unwrap().load(), WITH_TLS);
}

#[test]
fn a_reader_that_starts_right_after_the_secret_is_set_costs_no_first_value() {
    types! { struct App { password: Secret<String>, limit: Option<u32>, #[serde(default)] tls: bool } }
    let first = || App { password: Secret::default(), limit: None, tls: true };
    for directory_exists in [false, true] {
        let store = any_store();
        if directory_exists {
            store.set("/app/limit", 10).unwrap();
        }
        let message = start(&store, first()).unwrap_err().to_string();
        assert!(message.contains("`spinney import /app FILE --data-dir DIR`"), "{message}");
        assert!(!message.contains("previous version"), "{message}");

        store.set("/app/password", "hunter2").unwrap();
        let _reader = store.settings::<App>("/app").guard().start().wait().unwrap();
        assert!(start(&store, first()).unwrap().load().tls);
    }
}

#[test]
fn an_alias_keeps_the_old_key() {
    types! {
        struct Aliased { #[serde(alias = "workers")] threads: u32, tls: Option<bool> }
        struct Renamed { threads: u32, tls: Option<bool> }
    }
    let store = any_store();
    start(&store, Plain { workers: 8 }).unwrap();
    let active = start(&store, Aliased { threads: 4, tls: Some(true) }).unwrap().load();
    assert_eq!(*active, Aliased { threads: 8, tls: Some(true) });
    assert_unreadable(start(&store, Renamed { threads: 4, tls: None }), "/app/threads");
}

#[test]
fn a_new_field_changes_no_choice_of_an_operator() {
    types! {
        struct App<T> { off: Option<T>, map: BTreeMap<String, T>, plain: Result<T, u8>, untagged: Either<T> }
        #[serde(untagged)] enum Either<T> { Pool(T), File { path: String } }
    }
    fn first<T: Clone>(pool: T) -> App<T> {
        let map = [("kept".to_owned(), pool.clone()), ("deleted".to_owned(), pool.clone())].into();
        App { off: Some(pool.clone()), map, plain: Ok(pool.clone()), untagged: Either::Pool(pool) }
    }
    fn edited<T>(pool: T) -> App<T> {
        let untagged = Either::File { path: "a".to_owned() };
        App { off: None, map: [("kept".to_owned(), pool)].into(), plain: Err(1), untagged }
    }
    let store = any_store();
    start(&store, first(Plain { workers: 4 })).unwrap();
    store.txn().write("/app", &edited(Plain { workers: 4 })).commit().unwrap();
    assert_eq!(*start(&store, first(WITH_TLS)).unwrap().load(), edited(WITH_TLS));
    assert!(store.get("/app/untagged/tls").is_err());
}

#[test]
fn a_deleted_directory_starts_afresh_only_on_request() {
    let store = any_store();
    let running = start(&store, WITH_TLS).unwrap();
    running.update(|app| app.workers = 64).wait().unwrap();
    store.remove("/app").recursive().send().unwrap();
    assert_eq!(start(&store, WITH_TLS).unwrap().load().workers, 64);
    assert!(store.get_latest("/app").is_err());

    store.set("/app/_first_values", "").unwrap();
    assert_eq!(*start(&store, WITH_TLS).unwrap().load(), WITH_TLS);
}
