//! Directories with several bad keys: what the guard of settings accepts in them, and what a dry run lists.

use std::collections::BTreeMap;

use serde::Deserialize;
use spinney::settings::{Live, Secret, SettingsBuilder};
use spinney::{Error, Store};

use crate::any_store;

#[derive(Deserialize)]
#[expect(dead_code, reason = "only serde reads most fields")]
struct App {
    db: Db,
    pin: Option<Secret<u32>>,
    #[serde(default)]
    shards: BTreeMap<String, Db>,
    workers: u32,
}

#[derive(Deserialize)]
#[expect(dead_code, reason = "only serde reads the fields")]
struct Db {
    pool: u32,
    port: u16,
    url: String,
}

fn settings(store: &Store) -> SettingsBuilder<App> {
    store.settings("/app").check(|app: &App| if app.workers > 0 { Ok(()) } else { Err("no workers") })
}

fn write(store: &Store, values: &[(&str, &str)]) -> Result<(), Error> {
    values
        .iter()
        .fold(store.txn(), |txn, (path, value)| txn.set(format!("/app/{path}"), *value))
        .commit()
        .map(drop)
}

fn good_store() -> Store {
    let store = any_store();
    write(&store, &[("db/pool", "20"), ("db/port", "5432"), ("db/url", "db"), ("workers", "4")]).unwrap();
    store
}

/// Returns a store whose guard has started after `corrupt`.
fn guard_after(corrupt: impl FnOnce(&Store)) -> (Store, Live<App>) {
    let store = good_store();
    drop(settings(&store).start().wait().unwrap());
    corrupt(&store);
    let app = settings(&store).guard().start().wait().unwrap();
    assert!(app.problem().is_some());
    (store, app)
}

#[track_caller]
fn refused_key<T>(result: Result<T, Error>) -> String {
    match result.map(drop) {
        Err(Error::Refused { key, .. }) => key.to_string(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_guard_refuses_new_mistakes_and_accepts_a_repair_in_steps() {
    let (store, app) = guard_after(|store| write(store, &[("db/pool", "2O"), ("db/port", "pg")]).unwrap());
    assert_eq!(refused_key(store.set("/app/workers", "many")), "/app/workers");
    assert_eq!(refused_key(store.delete("/app/workers")), "/app/workers");
    assert_eq!(refused_key(store.set("/app/db/port", "postgres")), "/app/db/port");
    assert_eq!(refused_key(store.set("/app/shards/a/pool", 1)), "/app/shards/a/port");
    assert_eq!(refused_key(store.set("/app/workers", 0)), "/app");

    store.set("/app/workers", 8).unwrap();
    store.set("/app/db/port", 5433).unwrap();
    app.applied(store.set("/app/db/pool", 21).unwrap().index()).wait().unwrap();
    assert_eq!(app.load().workers, 8);
}

#[test]
fn a_struct_that_is_missing_or_incomplete_can_be_filled_key_by_key() {
    let (store, app) = guard_after(|store| {
        store
            .txn()
            .remove("/app/db", |delete| delete.recursive())
            .set("/app/shards/a/url", "a")
            .commit()
            .unwrap();
    });
    for path in ["shards/a/pool", "db/url", "db/pool", "shards/a/port", "db/port"] {
        assert_eq!(refused_key(store.set("/app/workers", "many")), "/app/workers", "before {path}");
        write(&store, &[(path, "1")]).unwrap();
    }
    app.applied(store.index()).wait().unwrap();
    assert_eq!(app.problem(), None);
}

#[test]
fn a_bad_field_does_not_hide_that_an_edit_makes_its_struct_invalid() {
    #[derive(Deserialize)]
    #[serde(try_from = "BTreeMap<String, u32>")]
    struct Range;

    impl TryFrom<BTreeMap<String, u32>> for Range {
        type Error = &'static str;

        fn try_from(fields: BTreeMap<String, u32>) -> Result<Self, Self::Error> {
            if fields["min"] <= fields["max"] { Ok(Self) } else { Err("min is above max") }
        }
    }

    let store = any_store();
    write(&store, &[("min", "1"), ("max", "5"), ("step", "1")]).unwrap();
    drop(store.settings::<Range>("/app").start().wait().unwrap());
    store.set("/app/step", "one").unwrap();
    let _range = store.settings::<Range>("/app").guard().start().wait().unwrap();
    assert_eq!(refused_key(store.set("/app/min", 9)), "/app");
    store.set("/app/min", 2).unwrap();
}

#[cfg(feature = "settings-file")]
#[test]
fn no_item_of_the_file_fills_a_gap_in_a_list_of_the_store() {
    let (store, directory) = (any_store(), crate::support::directory());
    let file = directory.path().join("app.json");
    std::fs::write(&file, r#"{"hosts": ["localhost"]}"#).unwrap();
    store.txn().write("/app/hosts", &["db1", "db2", "db3"]).commit().unwrap();
    let parse = |text: &str| serde_json::from_str::<serde_json::Value>(text);
    let settings = store.settings::<BTreeMap<String, Vec<String>>>("/app");
    let app = settings.file(&file, parse).guard().start().wait().unwrap();

    app.applied(store.delete("/app/hosts/0").unwrap().index()).wait().unwrap();
    assert_eq!(app.load()["hosts"], ["db2", "db3"]);

    // Deleting the whole list is the way to return to that of the file, and single items can then be added to it.
    store.remove("/app/hosts").recursive().send().unwrap();
    app.applied(store.set("/app/hosts/1", "db4").unwrap().index()).wait().unwrap();
    assert_eq!(app.load()["hosts"], ["localhost", "db4"]);
}

#[test]
fn a_dry_run_lists_the_bad_keys_without_secrets_and_writes_nothing() {
    let store = good_store();
    let dry_run = || settings(&store).dry_run().wait().unwrap();
    assert_eq!(dry_run(), []);
    store.set("/app/workers", 0).unwrap();
    assert_eq!(dry_run()[0].to_string(), "/app: no workers");

    write(&store, &[("db/pool", "2O"), ("db/port", "pg"), ("pin", "hunter2"), ("workers", "many")]).unwrap();
    let index = store.index();
    let problems = dry_run();
    let keys: Vec<_> = problems.iter().map(|problem| problem.key.as_str()).collect();
    assert_eq!(keys, ["/app/db/pool", "/app/db/port", "/app/pin", "/app/workers"]);
    assert!(!format!("{problems:?}").contains("hunter2"));
    assert_eq!(store.latest().wait().unwrap().index(), index);
}

#[test]
fn a_dry_run_lists_32_keys_at_most() {
    let store = any_store();
    store.txn().write("/limits", &vec!["many"; 40]).commit().unwrap();
    assert_eq!(store.settings::<Vec<u32>>("/limits").dry_run().wait().unwrap().len(), 32);
}

#[test]
fn a_guard_refuses_a_bad_value_however_many_keys_are_bad_already() {
    let (store, _app) = guard_after(|store| {
        for shard in 0..100 {
            store.set(format!("/app/shards/s{shard:02}/pool"), "many").unwrap();
        }
    });
    assert_eq!(refused_key(store.set("/app/workers", "many")), "/app/workers");
    assert_eq!(refused_key(store.set("/app/shards/s99/port", "pg")), "/app/shards/s99/port");
    assert_eq!(refused_key(store.set("/app/shards/s99/pool", "more")), "/app/shards/s99/pool");
    store.set("/app/shards/s99/pool", 5).unwrap();
    store.set("/app/workers", 5).unwrap();
}

#[test]
fn beside_many_bad_keys_a_guard_reads_a_value_with_the_tag_beside_it() {
    #[derive(Deserialize)]
    #[serde(tag = "kind")]
    #[expect(dead_code, reason = "only serde reads the fields")]
    enum Sink {
        File { target: Option<String> },
        Port { target: Option<u16> },
    }

    #[derive(Deserialize)]
    #[expect(dead_code, reason = "only serde reads the fields")]
    struct Logging {
        #[serde(default)]
        limits: BTreeMap<String, u32>,
        sink: Sink,
    }

    let store = any_store();
    store.set("/app/sink/kind", "Port").unwrap();
    drop(store.settings::<Logging>("/app").start().wait().unwrap());
    for limit in 0..100 {
        store.set(format!("/app/limits/l{limit:02}"), "many").unwrap();
    }
    store.set("/app/sink/kind", "File").unwrap();

    // The last good values have the other variant, for which the path is no port.
    let _logging = store.settings::<Logging>("/app").guard().start().wait().unwrap();
    store.set("/app/sink/target", "/var/log/app").unwrap();
}
