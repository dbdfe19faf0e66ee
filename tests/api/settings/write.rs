//! Typed values as operations of a transaction.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use spinney::settings::Secret;
use spinney::{Error, Store};

use crate::any_store;

#[derive(Clone, Serialize)]
struct App {
    greeting: String,
    limits: BTreeMap<String, u32>,
    hosts: Vec<String>,
    mode: Mode,
    note: Option<String>,
    password: Secret<String>,
}

#[derive(Clone, Serialize)]
enum Mode {
    Off,
    Rate(u32),
    Window { size: u8 },
}

fn app() -> App {
    App {
        greeting: "hello".to_owned(),
        limits: BTreeMap::from([("free".to_owned(), 1), ("a/b".to_owned(), 2)]),
        hosts: vec!["a".to_owned(), "b".to_owned()],
        mode: Mode::Rate(5),
        note: Some(String::new()),
        password: Secret::new("hunter2".to_owned()),
    }
}

/// Writes `app`, and returns the changes.
fn write(store: &Store, app: &App) -> Vec<String> {
    let changes = store.txn().write("/app", app).commit().unwrap();
    changes.iter().map(|change| format!("{} {}", change.action, change.key())).collect()
}

#[test]
fn only_the_differences_are_written() {
    let store = any_store();
    let mut app = app();
    assert_eq!(write(&store, &app).len(), 8);
    assert_eq!(store.get("/app/password").unwrap().text(), Some("hunter2"));
    store.put("/app/limits/free").value(1).ttl(Duration::from_secs(900)).send().unwrap();
    store.set("/app/limits/_hidden", 1).unwrap();
    assert!(write(&store, &app).is_empty());

    app.limits.insert("new".to_owned(), 3);
    app.limits.remove("a/b");
    assert_eq!(write(&store, &app), ["delete /app/limits/a%2Fb", "set /app/limits/new"]);
    assert!(store.get("/app/limits/free").unwrap().deadline().is_some(), "an unchanged key keeps its TTL");
    assert!(store.get("/app/limits/_hidden").is_ok());
    app.hosts.push("c".to_owned());
    assert_eq!(write(&store, &app), ["set /app/hosts/2"]);
    app.mode = Mode::Window { size: 3 };
    assert_eq!(write(&store, &app), ["delete /app/mode/Rate", "set /app/mode/Window/size"]);
    app.mode = Mode::Off;
    assert_eq!(write(&store, &app), ["delete /app/mode", "set /app/mode"]);
    app.note = None;
    assert_eq!(write(&store, &app), ["delete /app/note"]);
    store.set("/app/unknown/key", 1).unwrap();
    assert_eq!(write(&store, &app), ["delete /app/unknown"]);

    store.txn().write("/app/mode", &None::<u8>).write("/none", &None::<u8>).commit().unwrap();
    assert!(store.get("/app/mode").is_err());
}

#[test]
fn a_value_is_written_after_the_operations_before_it() {
    let store = any_store();
    write(&store, &app());
    let txn = store.txn().set("/app/typo", 1).delete("/app/greeting").write("/app", &app());
    let changes = txn.set("/other", 1).commit().unwrap();
    let keys: Vec<_> = changes.iter().map(|change| change.key().as_str()).collect();
    assert_eq!(keys, ["/app/typo", "/app/greeting", "/app/greeting", "/app/typo", "/other"]);
    assert!(write(&store, &app()).is_empty());
}

#[test]
fn a_write_of_another_client_is_not_lost() {
    let store = any_store();
    write(&store, &app());
    let late = store.txn().write("/app", &App { mode: Mode::Off, ..app() });
    store.set("/app/limits/paid", 7).unwrap();
    assert!(matches!(late.commit(), Err(Error::CompareFailed { key, .. }) if key == "/app"));
    assert!(store.get("/app/mode/Rate").is_ok());
}

#[test]
fn values_that_could_not_be_read_again_are_refused() {
    let store = any_store();
    let refused = |txn: spinney::Transaction<'_>| txn.commit().unwrap_err().to_string();
    let redacted = App { password: Secret::new("[secret]".to_owned()), ..app() };
    let reason =
        "refused: /app/password: [secret] stands for a value that was hidden: write the value itself";
    assert_eq!(refused(store.txn().write("/app", &redacted)), reason);
    let list = refused(store.txn().write("/list", &[Some(1), None]));
    assert_eq!(list, "refused: /list: a list cannot contain `None`");
    assert!(matches!(store.txn().write("/\0", &1).commit(), Err(Error::InvalidKey { .. })));
    assert!(store.get("/app").is_err());
}

#[test]
fn values_that_the_keys_cannot_express_are_refused_with_their_key() {
    #[derive(Serialize)]
    struct Flat {
        port: u16,
        #[serde(flatten)]
        rest: BTreeMap<&'static str, u16>,
    }
    let store = any_store();
    let refused = |txn: spinney::Transaction<'_>| txn.commit().unwrap_err().to_string();
    let twice = refused(store.txn().write("/app", &Flat { port: 80, rest: [("port", 81)].into() }));
    assert_eq!(twice, "refused: /app/port: two different values have this key");
    let nested = refused(store.txn().write("/app", &BTreeMap::from([("a", Some(None::<u8>))])));
    assert_eq!(nested, "refused: /app/a: `Some(None)` would be read as `None`");
    let null = refused(store.txn().write("/app", &serde_json::json!({"hosts": ["a", null]})));
    assert_eq!(null, "refused: /app/hosts: a list cannot contain `null`");
}

#[test]
fn a_transaction_shows_its_keys_but_no_secret() {
    let store = any_store();
    let shown = format!("{:?}", store.txn().write("/app", &app()).check("/other"));
    assert!(shown.contains("/app/password") && !shown.contains("hunter2"), "{shown}");
}

#[test]
fn locks_and_registrations_are_not_deleted() {
    let (store, ttl) = (any_store(), Duration::from_secs(600));
    let lock = store.lock("/app/jobs/nightly").ttl(ttl).acquire().wait().unwrap();
    let _here = crate::support::register(&store, "/app/hosts/web-1", "10.0.0.1", ttl);
    store.set("/app/jobs/last", "yesterday").unwrap();
    store.txn().write("/app", &BTreeMap::from([("rate", 1)])).commit().unwrap();
    assert!(store.get(lock.key()).is_ok() && store.get("/app/jobs/last").is_err());

    let hosts = store.settings::<BTreeMap<String, String>>("/app/hosts").start().wait().unwrap();
    for refused in [
        hosts.update(BTreeMap::clear).wait().unwrap_err(),
        store.txn().write("/app/hosts", &1).commit().unwrap_err(),
    ] {
        assert!(matches!(&refused, Error::Refused { key, .. } if key == "/app/hosts/web-1"), "{refused}");
    }
    assert!(store.get("/app/hosts/web-1").is_ok());
}

#[test]
fn a_write_sees_earlier_operations_that_depend_on_other_keys() {
    let store = crate::any_store();
    let value = serde_json::json!({"port": 80});
    store.txn().set("/all/app/port", 80).set("/all/other", 1).commit().unwrap();

    // The parent can be deleted only because its other child is deleted too.
    let emptied = store.txn().delete("/all/other").remove("/all/app", |delete| delete.recursive());
    emptied.remove("/all", |delete| delete.dir()).write("/all/app", &value).commit().unwrap();
    assert_eq!(store.get("/all/app/port").unwrap().parse(), Some(80));

    // The name of the key that the write has to delete depends on the number of earlier changes.
    let store = spinney::Store::in_memory();
    let queued = store.txn().set("/other", 1).put("/app", |put| put.value(1).in_order());
    queued.write("/app", &value).commit().unwrap();
    assert_eq!(store.list("/app").unwrap().len(), 1);
}
