//! `SettingsBuilder::first_values` fills in what is new, and leaves alone what anyone has chosen.

use std::collections::BTreeMap;
use std::sync::Once;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use spinney::settings::{Live, Secret};
use spinney::{Error, Store};

use super::variables::has_variables;
use crate::{any_store, any_store_with};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct App {
    workers: u32,
    banner: Option<String>,
    limits: BTreeMap<String, u32>,
    pool: Pool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Pool {
    min: u32,
    max: u32,
}

fn first() -> App {
    let limits = BTreeMap::from([("free".to_owned(), 100)]);
    App { workers: 4, banner: Some("hello".to_owned()), limits, pool: Pool { min: 1, max: 9 } }
}

pub(super) fn start<T: Serialize + DeserializeOwned + Send + Sync + 'static>(
    store: &Store,
    first: T,
) -> Result<Live<T>, Error> {
    store.settings("/app").first_values(first).start().wait()
}

#[track_caller]
pub(super) fn assert_unreadable<T>(result: Result<Live<T>, Error>, expected: &str) {
    assert!(matches!(&result, Err(Error::Unreadable { key, .. }) if key == expected), "{result:?}");
}

#[test]
fn a_restart_keeps_edits_and_deletions() {
    // This must not depend on the store remembering the deletions.
    let store = any_store_with(Store::builder().edits(0));
    assert_eq!(*start(&store, first()).unwrap().load(), first());

    store.txn().set("/app/workers", 8).delete("/app/banner").delete("/app/limits/free").commit().unwrap();
    let edited = App { workers: 8, banner: None, limits: BTreeMap::new(), ..first() };
    assert_eq!(*start(&store, first()).unwrap().load(), edited);
}

#[test]
fn a_directory_that_was_used_without_a_record_gets_only_the_required_fields() {
    let store = any_store();
    store.txn().set("/app/workers", 8).set("/app/pool/min", 2).commit().unwrap();
    let _old_version = store.settings::<serde_json::Value>("/app").guard().start().wait().unwrap();

    assert_eq!(store.settings("/app").first_values(first()).dry_run().wait().unwrap(), []);
    assert!(store.get_latest("/app/limits").is_err(), "a dry run writes nothing");

    let expected = App { workers: 8, banner: None, pool: Pool { min: 2, max: 9 }, ..first() };
    assert_eq!(*start(&store, first()).unwrap().load(), expected);
}

#[test]
fn running_settings_write_nothing_into_a_directory_that_is_being_refilled() {
    #[derive(Serialize, Deserialize)]
    struct Pool {
        port: u16,
        #[serde(default)]
        hosts: Vec<u8>,
    }
    let store = any_store();
    let pool =
        store.settings("/app").first_values(Pool { port: 1, hosts: vec![1, 2] }).start().wait().unwrap();
    store.remove("/app").recursive().send().unwrap();
    for (key, value) in [("/app/port", 2), ("/app/port", 3), ("/app/hosts/0", 9)] {
        pool.applied(store.set(key, value).unwrap().index()).wait().unwrap();
    }
    assert_eq!(pool.load().hosts, [9]);
}

#[test]
fn a_renamed_or_moved_field_is_not_reset() {
    for old_key in ["/app/threads", "/app/pool/workers"] {
        let store = any_store();
        store.set(old_key, 8).unwrap();

        let message = start(&store, first()).unwrap_err().to_string();
        assert!(message.contains(old_key) && message.contains("/app/workers"), "{message}");
        let problems = store.settings("/app").first_values(first()).dry_run().wait().unwrap();
        assert!(problems[0].reason.contains("may have been renamed"), "{problems:?}");
        assert_eq!(store.list("/app").unwrap().len(), 1);

        store.txn().set("/app/workers", 8).delete(old_key).commit().unwrap();
        assert_eq!(start(&store, first()).unwrap().load().workers, 8);
    }
}

#[test]
fn the_loser_of_a_race_takes_the_values_of_the_winner() {
    let store = any_store();
    let winning = App { workers: 5, banner: None, ..first() };

    // The check runs just before the write, so the other replica gets in at the worst moment.
    let other_store = store.clone();
    let other_values = winning.clone();
    let once = Once::new();
    let check = move |_: &App| {
        once.call_once(|| drop(start(&other_store, other_values.clone()).unwrap()));
        Ok::<(), String>(())
    };
    let loser = store.settings("/app").first_values(first()).check(check).start().wait().unwrap();
    assert_eq!(*loser.load(), winning);
    assert_eq!(store.edits("/app").wait().unwrap().len(), 1);
}

#[test]
fn a_deleted_required_key_is_a_bad_edit() {
    let store = any_store();
    let running = start(&store, first()).unwrap();
    running.update(|app| app.workers = 64).wait().unwrap();
    store.delete("/app/workers").unwrap();

    let restarted = start(&store, first()).unwrap();
    assert_eq!(restarted.load().workers, 64);
    assert_eq!(restarted.problem().unwrap().key, "/app/workers");
}

#[test]
fn a_deleted_key_does_not_return_together_with_a_new_field() {
    let store = any_store();
    store.set("/app/workers", 64).unwrap();
    store.delete("/app/workers").unwrap();
    assert_unreadable(start(&store, first()), "/app/workers");
    assert_eq!(store.list("/app").unwrap(), []);
}

#[test]
fn a_deleted_optional_directory_stays_away() {
    let store = any_store();
    assert_eq!(*start(&store, first().limits).unwrap().load(), first().limits);
    store.remove("/app").recursive().send().unwrap();
    assert!(start(&store, first().limits).unwrap().load().is_empty());
}

#[test]
fn a_single_value_is_written_and_an_item_of_a_list_is_not_completed() {
    assert_eq!(*start(&any_store(), 7).unwrap().load(), 7);

    let store = any_store();
    store.set("/app/0/min", 50).unwrap();
    assert_unreadable(start(&store, vec![first().pool]), "/app/0/max");
}

#[test]
fn errors_reach_the_caller_and_nothing_is_written() {
    let store = any_store();
    let refusing = store.settings("/app").first_values(first()).check(|_| Err("too few workers"));
    assert_unreadable(refusing.start().wait(), "/app");
    assert!(matches!(start(&store, vec![None::<u32>]), Err(Error::Refused { .. })));
    assert!(matches!(start(&store, Some(None::<u32>)), Err(Error::Refused { .. })));

    // A failed write is no error, because the values apply all the same.
    let guard = store.guard("/app", |app| if app.is_some() { Err("frozen".to_owned()) } else { Ok(()) });
    let guard = guard.wait().unwrap();
    assert_eq!(*start(&store, first().limits).unwrap().load(), first().limits);
    assert!(store.get_latest("/app").is_err());
    drop(guard);

    let store = any_store();
    store.set("/app/workers", "many").unwrap();
    assert_unreadable(start(&store, first()), "/app/workers");
    assert_eq!(store.list("/app").unwrap().len(), 1);
}

#[test]
fn a_secret_is_stored_unless_it_is_empty() {
    #[derive(Serialize, Deserialize)]
    struct Secrets {
        cookie_key: Secret<String>,
        password: Secret<String>,
    }
    let secrets = || Secrets { cookie_key: Secret::new("random".to_owned()), password: Secret::default() };

    let store = any_store();
    assert_unreadable(start(&store, secrets()), "/app/password");

    store.set("/app/password", "hunter2").unwrap();
    let active = start(&store, secrets()).unwrap().load();
    assert_eq!(active.cookie_key.expose(), "random");
    assert_eq!(active.password.expose(), "hunter2");
}

#[test]
fn variables_are_neither_hidden_nor_copied() {
    if !has_variables(&[("POD__POOL__MAX", "20"), ("APP__WORKERS", "2")]) {
        return;
    }
    let store = any_store();
    let settings =
        store.settings("/app").first_values(first()).environment("APP").environment_defaults("POD");
    let expected = App { workers: 2, pool: Pool { min: 1, max: 20 }, ..first() };
    assert_eq!(*settings.start().wait().unwrap().load(), expected);
    assert_eq!(store.get("/app/workers").unwrap().parse(), Some(4));
    assert!(store.get("/app/pool/max").is_err());
}

#[test]
fn a_refusal_names_the_layer_that_is_wrong() {
    if !has_variables(&[("APP__WORKERS", "many")]) {
        return;
    }
    let store = any_store();
    let error = store.settings("/app").first_values(first()).environment("APP").start().wait().unwrap_err();
    assert!(error.to_string().ends_with("correct the environment variable APP__WORKERS"), "{error}");

    store.set("/app/workers", "many").unwrap();
    let error = start(&store, first()).unwrap_err();
    assert!(error.to_string().contains("correct /app/workers in the store; if no server runs"), "{error}");
}

#[cfg(feature = "settings-file")]
#[test]
fn the_file_is_neither_hidden_nor_copied() {
    let directory = crate::support::directory();
    let path = directory.path().join("app.json");
    std::fs::write(&path, r#"{"workers": 2, "pool": {"max": 20}}"#).unwrap();
    let parse = |text: &str| serde_json::from_str::<serde_json::Value>(text);

    let store = any_store();
    let app = store.settings("/app").first_values(first()).file(&path, parse).start().wait().unwrap();
    assert_eq!(*app.load(), App { workers: 2, pool: Pool { min: 1, max: 20 }, ..first() });
    assert!(store.get("/app/workers").is_err() && store.get("/app/pool/max").is_err());
}
