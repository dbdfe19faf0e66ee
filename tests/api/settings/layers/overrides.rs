//! `SettingsBuilder::override_value`.

use serde_json::json;
use spinney::settings::Origin;
use spinney::{Error, Store};

use super::{App, assert_contains, with_defaults};
use crate::any_store;

#[test]
fn an_override_replaces_a_whole_value_and_cannot_be_updated() {
    let store = any_store();
    store.txn().set("/app/network/port", 81).set("/app/limits/paid", 2).commit().unwrap();
    let settings = with_defaults(&store)
        .override_value("net/port", Some(1))
        .override_value("/net/port", Some(82))
        .override_value("net/port", None::<u16>)
        .override_value("limits", Some(json!({"Trial": 3})))
        .override_value("banner", Some(None::<String>));
    let app = settings.start().wait().unwrap();
    assert_eq!((app.load().net.port, &app.load().banner), (82, &None));
    assert_eq!(app.load().limits, [("Trial".into(), 3)].into());
    assert_eq!(app.origin("net/port"), Origin::Override);

    let reason = "an override replaces this value in this process";
    assert_contains(app.update(|app| app.net.port = 83).wait().unwrap_err(), reason);
    assert_contains(app.update(|app| app.limits.clear()).wait().unwrap_err(), reason);
    app.update(|app| app.workers = 3).wait().unwrap();
    let stored = json!({"limits": {"paid": "2"}, "network": {"port": "81"}, "workers": "3"});
    assert_eq!(store.get_as("/app").unwrap(), Some(stored));
}

#[test]
fn the_guard_checks_a_value_that_an_override_hides() {
    let store = any_store();
    let _app = with_defaults(&store).override_value("net/port", Some(1)).guard().start().wait().unwrap();
    assert_contains(store.set("/app/net/port", "x").unwrap_err(), "not a whole number");
    store.set("/app/net/port", 2).unwrap();
}

#[test]
fn a_stored_value_that_an_override_hides_stays_out_of_the_record() {
    // The type has not read that value, so it may be the secret of another variant.
    let store = Store::in_memory();
    store.txn().set("/app/banner", "sesame").set("/app/net/host", "public").commit().unwrap();
    let _app = with_defaults(&store).override_value("banner", Some("hi")).start().wait().unwrap();
    let internal = store.get("/_spinney").unwrap();
    let has = |text| internal.descendants().any(|node| String::from_utf8_lossy(node.value()).contains(text));
    assert!(has("public") && !has("sesame"));
}

#[test]
fn a_wrong_path_stops_the_start_even_without_a_value() {
    let store = any_store();
    for (path, advice) in [
        ("net/prot", "did you mean `port`?"),
        ("net.port", "with `/`"),
        ("hosts/0", "the whole list"),
        ("workers/max", "shorten the path"),
        ("net//port", "net//port"),
    ] {
        let error = with_defaults(&store).override_value(path, None::<u16>).start().wait().unwrap_err();
        assert!(matches!(error, Error::InvalidSetting { setting: "override_value", .. }), "{error}");
        assert_contains(error, advice);
    }
}

#[test]
fn a_bad_override_is_named_without_talk_of_replicas() {
    let store = Store::in_memory();
    drop(with_defaults(&store).start().wait().unwrap());
    let check = |app: &App| if app.workers > 0 { Ok(()) } else { Err("no workers") };
    for (workers, source) in [(-1, " (override)"), (0, "the override of `workers`")] {
        let settings = with_defaults(&store).check(check).override_value("workers", Some(workers));
        let error = settings.start().wait().unwrap_err().to_string();
        assert_contains(&error, source);
        assert!(!error.contains("replica") && !error.contains("index"), "{error}");
    }
}

#[cfg(feature = "http")]
#[test]
fn reports_name_defaults_and_overrides() {
    let store = Store::in_memory();
    let _app = with_defaults(&store).override_value("net/port", Some(1)).start().wait().unwrap();
    let keys = &crate::settings::keys::Api::start(&store).get("/app")["keys"];
    assert!(keys["/app/net/port"].get("override").is_some(), "{keys}");
    assert!(keys["/app/net/host"].get("default").is_some(), "{keys}");
}
