//! An edit that returns `Ok` has taken effect, and nothing else has changed.

use std::collections::{BTreeMap, HashSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU32, Ordering};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use spinney::Store;
use spinney::settings::Live;

use crate::any_store;

/// Starts settings with these values below `/app`.
fn started<T: DeserializeOwned + Send + Sync + 'static>(values: &[(&str, &str)]) -> (Store, Live<T>) {
    let store = any_store();
    for (key, value) in values {
        store.set(format!("/app/{key}"), value).unwrap();
    }
    let live = store.settings("/app").start().wait().unwrap();
    (store, live)
}

/// Returns the files below `/app` as `key=value`.
fn stored(store: &Store) -> Vec<String> {
    let dir = store.get("/app").unwrap();
    let file = |node: &spinney::Node| Some(format!("{}={}", &node.key()["/app/".len()..], node.text()?));
    dir.descendants().filter_map(file).collect()
}

#[test]
fn a_removed_value_does_not_become_its_default() {
    #[derive(Clone, PartialEq, Serialize, Deserialize)]
    #[serde(default)]
    struct App {
        keep_days: Option<u32>,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        origins: Vec<String>,
    }
    impl Default for App {
        fn default() -> Self {
            Self { keep_days: Some(30), origins: vec!["*".to_owned()] }
        }
    }
    let (_store, app) = started::<App>(&[("keep_days", "365"), ("origins/0", "a")]);
    let refused = app.update(|app| app.keep_days = None).wait().unwrap_err();
    let reason = "this value cannot be removed, because the type would read its default for a missing key";
    assert_eq!(refused.to_string(), format!("refused: /app/keep_days: {reason}"));
    app.update(|app| app.origins.clear()).wait().unwrap();
    assert_eq!((app.load().keep_days, app.load().origins.len()), (Some(365), 0));
}

#[test]
fn a_value_is_edited_under_another_spelling_of_its_key() {
    #[derive(Clone, PartialEq, Serialize, Deserialize)]
    struct App {
        #[serde(alias = "proxy_url")]
        proxy: Option<String>,
        #[serde(alias = "parts")]
        shares: BTreeMap<String, u8>,
        #[serde(default)]
        workers: u8,
    }
    let values = [("proxy_url", "old"), ("parts/50%", "1"), ("parts/all", "2"), ("unknown", "0")];
    let (store, app) = started::<App>(&values);
    app.update(|app| (app.proxy, app.workers) = (None, 4)).wait().unwrap();
    app.update(|app| app.shares.retain(|name, _| name != "50%")).wait().unwrap();
    assert_eq!(stored(&store), ["parts/all=2", "unknown=0", "workers=4"]);
}

#[test]
fn items_of_a_list_keep_the_keys_of_a_newer_version() {
    #[derive(Clone, PartialEq, Serialize, Deserialize)]
    struct Backend {
        host: String,
        port: Option<u16>,
    }
    let (store, app) =
        started::<Vec<Backend>>(&[("0/host", "a"), ("0/weight", "5"), ("1/host", "b"), ("1/weight", "6")]);
    app.update(|backends| backends[1].port = Some(80)).wait().unwrap();
    assert_eq!(stored(&store), ["0/host=a", "0/weight=5", "1/host=b", "1/port=80", "1/weight=6"]);

    app.update(|backends| drop(backends.remove(0))).wait().unwrap();
    app.update(|backends| backends.push(Backend { host: "d".to_owned(), port: None })).wait().unwrap();
    assert_eq!(stored(&store), ["0/host=b", "0/port=80", "0/weight=6", "1/host=d"]);

    let (store, app) =
        started::<BTreeMap<String, Vec<Backend>>>(&[("json", r#"[{"host": "a", "weight": 5}]"#)]);
    app.update(|app| app.get_mut("json").unwrap()[0].port = Some(80)).wait().unwrap();
    assert_eq!(stored(&store), ["json/0/host=a", "json/0/port=80", "json/0/weight=5"]);

    let (store, pair) = started::<[u16; 2]>(&[("0", "80"), ("1", "81"), ("2", "90")]);
    assert_eq!(pair.unknown(), ["/app/2"]);
    pair.update(|pair| pair[0] = 79).wait().unwrap();
    assert_eq!(stored(&store), ["0=79", "1=81", "2=90"]);
}

#[test]
fn a_value_that_would_be_read_as_another_variant_is_refused() {
    #[derive(Clone, PartialEq, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Port {
        Number(u16),
        Name(String),
    }
    let (_store, app) = started::<BTreeMap<String, Port>>(&[("web", "80")]);
    let refused = app.update(|app| drop(app.insert("web".to_owned(), Port::Name("80".to_owned())))).wait();
    let reason = "this value would be read back differently from how it was written";
    assert_eq!(refused.unwrap_err().to_string(), format!("refused: /app/web: {reason}"));
}

/// The keys of another application can be nested as deeply as the store allows.
#[test]
fn a_deep_unknown_key_does_not_overflow_the_stack() {
    #[derive(Clone, PartialEq, Serialize, Deserialize)]
    struct App {
        workers: Option<u8>,
    }
    let deep = format!("{}x", "a/".repeat(spinney::KEY_PARTS_MAX - 2));
    let (store, app) = started::<App>(&[(&deep, "1")]);
    app.update(|app| app.workers = Some(4)).wait().unwrap();
    assert!(store.get(format!("/app/{deep}")).is_ok());
}

/// These types never read exactly what they have written.
#[test]
fn sets_untyped_values_and_changing_defaults_can_be_edited() {
    #[derive(Clone, PartialEq, Serialize, Deserialize)]
    struct App {
        tags: HashSet<u32>,
        any: serde_json::Value,
        #[serde(default = "next")]
        instance: u32,
    }
    fn next() -> u32 {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        NEXT.fetch_add(1, Ordering::Relaxed)
    }
    let (_store, app) = started::<App>(&[("tags", "[1, 2, 3, 4, 5, 6, 7, 8]"), ("any/a", "1")]);
    app.update(|app| app.tags.retain(|tag| tag % 2 == 0)).wait().unwrap();
    let any = || json!({"b": 2, "c": true, "d": ["a"]});
    app.update(move |app| app.any = any()).wait().unwrap();
    let refused = app.update(|app| app.any["e"] = json!("2")).wait().unwrap_err().to_string();
    assert!(refused.starts_with("refused: /app/any/e: this value would be read back"), "{refused}");
    assert_eq!(app.load().tags, HashSet::from([2, 4, 6, 8]));
    assert_eq!(app.load().any, any());
}

/// After other writers were faster, the edit runs on the thread that all guarded writes share.
#[test]
fn a_panic_in_an_edit_reaches_only_its_caller() {
    let store = any_store();
    let app = store.settings::<BTreeMap<String, u32>>("/app").guard().start().wait().unwrap();
    let (rival, tries) = (store.clone(), AtomicU32::new(0));
    let update = app.update(move |app| {
        // By then the update has a turn, and holds its directory.
        assert!(tries.load(Ordering::Relaxed) < 3, "on purpose");
        rival.set("/app/other", tries.fetch_add(1, Ordering::Relaxed)).unwrap();
        app.insert("rate".to_owned(), 2);
    });
    let panic = catch_unwind(AssertUnwindSafe(|| update.wait())).unwrap_err();
    assert_eq!(panic.downcast_ref::<&str>(), Some(&"on purpose"));
    assert!(store.get("/app/rate").is_err());
    store.put("/app/other").value(1).submit().wait().unwrap();
    app.update(|app| app.clear()).wait().unwrap();
}
