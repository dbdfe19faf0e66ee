//! Misspelt keys in the file, and misspelt variables.

#![allow(dead_code, reason = "the types are only read")]

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::{Value, json};
use spinney::internals::codec;
use spinney::settings::{Live, Origin, Problem, Secret};
use spinney::{Index, Key, Store};
use tempfile::TempDir;

use super::keys::Api;
use super::variables::has_variables;
use crate::support::{directory, wait_until};

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct App {
    workers: u32,
    main_db: Db,
    by_token: Secret<BTreeMap<String, Db>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Db {
    password: Secret<String>,
}

/// Starts settings with all layers. The returned directory contains the file.
fn start(store: &Store, file: &Value) -> (Live<App>, TempDir) {
    let scratch = directory();
    let path = scratch.path().join("app.json");
    std::fs::write(&path, file.to_string()).unwrap();
    let settings = store.settings("/app").environment("ABOVE").environment_defaults("BELOW");
    let app = settings.file(path, |text| serde_json::from_str::<Value>(text)).start().wait().unwrap();
    (app, scratch)
}

#[test]
fn typos_are_reported_with_their_source_and_a_hint_but_no_value() {
    if !has_variables(&[
        ("ABOVE__MAINDB__PASWORD", "hunter1"),
        ("BELOW__ZZZ", "hunter2"),
        ("BELOW__WORKERS", "2"),
    ]) {
        return;
    }
    let store = Store::in_memory();
    store.set("/app/zzz", 1).unwrap();
    let api = Api::start(&store);
    let (app, scratch) = start(&store, &json!({"wrokers": "hunter3", "byToken": {"hunter4": {"typo": 1}}}));
    assert_eq!(app.unknown(), ["/app/wrokers", "/app/zzz", "/app/maindb/pasword"]);
    assert_eq!(app.origin("wrokers"), Origin::File(scratch.path().join("app.json")));

    let overview = api.get("/app");
    let replicas = json!([{"member": overview["members"][0]["member"]}]);
    let expected = json!([
        {"key": "/app/mainDb/pasword", "variable": "ABOVE__MAINDB__PASWORD",
            "nearest": "/app/mainDb/password", "replicas": replicas},
        {"key": "/app/wrokers", "variable": null, "nearest": "/app/workers", "replicas": replicas},
        {"key": "/app/zzz", "variable": "BELOW__ZZZ", "nearest": null, "replicas": replicas},
    ]);
    assert_eq!(overview["unknown_local"], expected);
    assert_eq!(overview["unknown_files"], json!({"/app/wrokers": [scratch.path().join("app.json")]}));
    assert_eq!(overview["unknown"], json!({"/app/zzz": null}));
    for node in store.view().root().descendants_with_hidden() {
        assert!(!String::from_utf8_lossy(node.value()).contains("hunter"), "{}", node.key());
    }
}

#[test]
fn mirrors_report_a_typo_until_their_file_is_corrected() {
    let api = Api::start(&Store::in_memory());
    let mirrors = [api.mirror(), api.mirror()];
    let (_first, scratch) = start(&mirrors[0], &json!({"wrokers": 1}));
    let _second = start(&mirrors[1], &json!({"wrokers": 2}));
    let count = || api.get("/app")["unknown_local"][0]["replicas"][0]["mirrors"].clone();
    wait_until("both report the typo", || count() == 2);

    std::fs::write(scratch.path().join("app.json"), r#"{"workers": 1}"#).unwrap();
    wait_until("one reports the typo", || count() == 1);
}

#[test]
fn a_key_that_another_type_reads_is_not_reported() {
    let store = Store::in_memory();
    let api = Api::start(&store);
    let _app = start(&store, &json!({"cache": {"password": "a"}}));
    assert_eq!(api.get("/app")["unknown_local"][0]["key"], "/app/cache");
    let _cache = store.settings::<Db>("/app/cache").start().wait().unwrap();
    assert_eq!(api.get("/app")["unknown_local"], json!([]));
}

#[test]
fn a_large_file_does_not_crowd_out_a_typo_in_the_store() {
    let store = Store::in_memory();
    store.set("/app/wrokers", 1).unwrap();
    let _app = start(&store, &(0..2_000).map(|n| (format!("other{n}"), n)).collect());
    let overview = Api::start(&store).get("/app");
    assert_eq!(overview["unknown"], json!({"/app/wrokers": "/app/workers"}));
    assert_eq!(overview["is_truncated"], true);
}

#[test]
fn the_third_version_can_read_a_report_with_local_keys() {
    type OldRecord = (u8, Index, Option<Problem>, bool, Vec<(String, Option<Vec<u8>>)>);
    type OldReport = (u8, BTreeMap<Key, String>, BTreeMap<Key, Option<Key>>, BTreeSet<Key>, bool);

    let store = Store::in_memory();
    let _app = start(&store, &json!({"wrokers": 1}));
    let node = store.list("/_spinney/settings/%2Fapp").unwrap().remove(0);
    let (.., values): OldRecord = codec::decode(node.value()).unwrap();
    let bytes = values.into_iter().find(|(key, _)| key == "/_spinney/keys").unwrap().1.unwrap();
    let report: OldReport = codec::decode(&bytes).unwrap();
    assert_eq!(codec::encode(&report), bytes, "nothing follows the report");

    let (format, _, unknown, secrets, _) = report;
    assert_eq!(
        (format, unknown.len(), secrets.len()),
        (3, 2, 2),
        "one entry for the key, and one for its file"
    );
    // Version 0.3 shows only unknown keys that the store contains.
    assert!(unknown.keys().all(|key| store.get(key).is_err()));
}
