//! `SettingsBuilder::defaults`.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use spinney::settings::{Origin, Secret};

use super::{App, Net, assert_contains, with_defaults};
use crate::any_store;
use crate::support::wait_until;

#[test]
fn defaults_are_never_stored_and_return_when_a_key_is_deleted() {
    let store = any_store();
    let app = with_defaults(&store).guard().start().wait().unwrap();
    assert_eq!(*app.load(), App::default());
    assert!(store.get("/app").is_err());

    app.update(|app| app.net.port = 81).wait().unwrap();
    assert_eq!(app.load().net, Net { host: "localhost".into(), port: 81 });
    assert_eq!(store.get_as("/app").unwrap(), Some(json!({"net": {"port": "81"}})));
    assert_eq!(app.origin("net/host"), Origin::Default);

    store.delete("/app/net/port").unwrap();
    wait_until("the key is reset", || *app.load() == App::default());
}

#[test]
fn partial_defaults_are_merged() {
    let store = any_store();
    let app = with_defaults(&store).defaults(json!({"net": {"port": 9}})).start().wait().unwrap();
    assert_eq!(app.load().net, Net { host: "localhost".into(), port: 9 });

    let error = with_defaults(&store).defaults(json!({"workers": "many"})).start().wait().unwrap_err();
    assert_contains(&error, "cannot read /app/workers: ");
    assert_contains(&error, " (the defaults)");
}

#[test]
fn a_release_can_remove_one_field_and_add_another() {
    #[derive(Serialize, Deserialize)]
    struct Later {
        label: String,
    }
    let store = any_store();
    with_defaults(&store).start().wait().unwrap().update(|app| app.workers = 3).wait().unwrap();
    let later =
        store.settings::<Later>("/app").defaults(Later { label: "new".into() }).start().wait().unwrap();
    assert_eq!(later.load().label, "new");
    assert_eq!(later.unknown(), ["/app/workers"]);
}

#[test]
fn a_default_follows_the_alias_in_the_store() {
    let store = any_store();
    store.txn().set("/app/threads", 5).set("/app/network/port", 81).commit().unwrap();
    let app = with_defaults(&store).start().wait().unwrap();
    assert_eq!((app.load().workers, app.load().net.port), (5, 81));

    app.update(|app| (app.workers, app.net.host) = (6, "far".into())).wait().unwrap();
    assert_eq!((app.load().workers, &app.load().net), (6, &Net { host: "far".into(), port: 81 }));
}

#[test]
fn a_default_follows_an_alias_under_flatten() {
    #[derive(Deserialize)]
    struct Outer {
        #[serde(flatten)]
        app: App,
    }
    let store = any_store();
    store.txn().set("/app/threads", 5).set("/app/network/port", 81).commit().unwrap();
    let outer = store.settings::<Outer>("/app").defaults(App::default()).start().wait().unwrap();
    assert_eq!((outer.load().app.workers, outer.load().app.net.port), (5, 81));
}

#[test]
fn an_empty_secret_is_no_default() {
    #[derive(Default, Serialize, Deserialize)]
    struct Login {
        password: Secret<String>,
    }
    let error = any_store().settings::<Login>("/app").defaults(Login::default()).start().wait().unwrap_err();
    assert_contains(error, "/app/password: the key is missing");
}

#[test]
fn an_update_can_empty_a_default_list_but_not_remove_a_default() {
    let store = any_store();
    let app = with_defaults(&store).start().wait().unwrap();
    let reason = "this value cannot be removed, because the program's defaults contain it";
    assert_contains(app.update(|app| app.banner = None).wait().unwrap_err(), reason);
    assert_contains(app.update(|app| app.limits.clear()).wait().unwrap_err(), reason);

    app.update(|app| app.hosts.clear()).wait().unwrap();
    assert!(app.load().hosts.is_empty());
}

#[test]
fn no_default_item_fills_a_gap_in_a_stored_list() {
    let store = any_store();
    let app = with_defaults(&store).guard().start().wait().unwrap();
    app.update(|app| app.hosts = vec!["x".into(), "y".into()]).wait().unwrap();
    app.applied(store.delete("/app/hosts/0").unwrap().index()).wait().unwrap();
    assert_eq!(app.load().hosts, ["y"]);
}

#[test]
fn first_values_that_0_11_has_stored_are_ordinary_keys() {
    const RECORD: &str = "/app/_first_values";
    let record = "format 1\nset current 0 /\nset current 0 /banner\nset current 0 /workers\n";
    let store = any_store();
    store.txn().set("/app/workers", 7).set(RECORD, record).commit().unwrap();

    // An operator has deleted `banner`, so the record lists it, but the default applies.
    let app = with_defaults(&store).guard().start().wait().unwrap();
    assert_eq!(*app.load(), App { workers: 7, ..App::default() });
    assert!(matches!(app.origin("workers"), Origin::Store(_)));
    let all = store.settings::<Value>("/app").start().wait().unwrap();
    assert_eq!(*all.load(), json!({"workers": 7}));

    // A replica of 0.11 adds a field, and needs its record to outlast the updates of the others.
    let record =
        "format 1\nset current 0 /\nset current 0 /banner\nset current 0 /limits\nset current 0 /workers\n";
    store.txn().set("/app/limits/free", 5).set(RECORD, record).commit().unwrap();
    app.update(|app| app.workers = 8).wait().unwrap();
    assert_eq!(*app.load(), App { workers: 8, limits: [("free".into(), 5)].into(), ..App::default() });
    assert_eq!(store.get(RECORD).unwrap().text(), Some(record));
    assert!(app.unknown().is_empty() && app.problem().is_none());
    assert_eq!(store.status().warnings, [""; 0]);

    app.applied(store.delete("/app/workers").unwrap().index()).wait().unwrap();
    assert_eq!(app.load().workers, App::default().workers);
}
