//! `/spinney/v1/history`, `/spinney/v1/revert` and `/spinney/v1/settings`: earlier content, and the permissions for it.

use std::net::SocketAddr;

use serde_json::{Value, json};
use spinney::{Index, Store};

use crate::harness::{call_as, serve};

/// `Authorization` headers of users, whose passwords are their names.
const ROOT: &str = "Basic cm9vdDpyb290";
const AMY: &str = "Basic YW15OmFteQ==";
const BOB: &str = "Basic Ym9iOmJvYg==";
const CAT: &str = "Basic Y2F0OmNhdA==";

fn call(address: SocketAddr, method: &str, target: &str) -> (u16, Value) {
    call_as(address, "", method, target, None)
}

/// Returns the changes in a response, as `set /key`.
fn changes(body: &Value) -> Vec<String> {
    let changes = body["changes"].as_array().unwrap_or_else(|| panic!("{body}")).iter();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    changes.map(|change| text(&change["action"]) + " " + &text(&change["node"]["key"])).collect()
}

#[test]
fn earlier_content_is_listed_read_and_restored() {
    let store = Store::in_memory();
    let before = store.set("/other", 1).unwrap().index();
    let first = store.set("/app/port", 80).unwrap().index();
    store.set("/app/_hidden", 1).unwrap();
    let last = store.remove("/app").recursive().send().unwrap().index();
    let (_server, address) = serve(&store);
    let get = |target: &str| call(address, "GET", &format!("/spinney/v1/history{target}"));

    let (status, history) = get("/app?recursive=true");
    assert_eq!((status, changes(&history)), (200, vec!["set /app/port".into(), "delete /app".into()]));
    let change = &history["changes"][0];
    assert!(change["node"]["value"] == "80" && change["time"].as_str().unwrap().ends_with('Z'), "{history}");
    assert_eq!(changes(&get("/app").1), ["delete /app"]);
    assert_eq!(changes(&get("/app/port").1), ["set /app/port", "delete /app"]);
    assert_eq!(changes(&get("/none").1), [""; 0]);
    assert_eq!(get("/app/port?wait=true").0, 400);

    let (status, port) = get(&format!("/app/port?index={first}"));
    assert_eq!((status, &port["node"]["value"]), (200, &json!("80")));
    let (_, app) = get(&format!("/app?recursive=true&index={}", first.next()));
    assert_eq!(app["node"]["nodes"].as_array().map(Vec::len), Some(1), "hidden keys stay hidden: {app}");
    let (status, missing) = get(&format!("/app/port?index={before}"));
    assert_eq!((status, &missing["errorCode"], &missing["cause"]), (404, &json!(100), &json!("/app/port")));
    assert_eq!(get(&format!("/app?index={}", last.next())).0, 400);
    assert_eq!(get("/app?index=x").0, 400);

    let revert = |index: Index| call(address, "POST", &format!("/spinney/v1/revert/app?index={index}"));
    let (status, reverted) = revert(first);
    assert_eq!((status, changes(&reverted)), (200, vec!["set /app".into(), "set /app/port".into()]));
    assert_eq!(reverted["index"], json!(store.index().get()));
    assert_eq!(store.get("/app/port").unwrap().text(), Some("80"));
    assert!(changes(&revert(first).1).is_empty());
    assert_eq!(call(address, "POST", "/spinney/v1/revert/app").0, 400);
    assert_eq!(call(address, "GET", "/spinney/v1/revert/app?index=4").0, 405);
}

/// As for the other requests, no client sees index 0.
#[test]
fn a_new_store_is_initialized_before_a_revert() {
    let (_server, address) = serve(&Store::in_memory());
    assert_eq!(
        call(address, "POST", "/spinney/v1/revert/a?index=0"),
        (200, json!({"index": 3, "changes": []}))
    );
}

#[test]
fn an_index_before_the_history_is_refused_with_the_oldest_one() {
    let store = Store::builder().history(2).open().unwrap();
    let indexes: Vec<_> = (0..5).map(|n| store.set("/a", n).unwrap().index()).collect();
    let (_server, address) = serve(&store);
    let (status, gone) = call(address, "GET", &format!("/spinney/v1/history/a?index={}", indexes[0]));
    let cause = gone["cause"].as_str().unwrap_or_default();
    assert_eq!((status, &gone["errorCode"]), (400, &json!(401)), "{gone}");
    assert!(cause.starts_with(&format!("the history reaches back only to index {} ", indexes[2])), "{gone}");
    assert_eq!(call(address, "GET", "/spinney/v1/history/a").1["oldest"], json!(indexes[2].get()));
    assert_eq!(call(address, "GET", &format!("/spinney/v1/history/a?index={}", indexes[2])).0, 200);
}

/// A large history is sent in pieces.
#[test]
fn a_large_history_is_complete() {
    let store = Store::in_memory();
    (0..40).for_each(|n| drop(store.set(format!("/{n}"), "x".repeat(5_000)).unwrap()));
    let (_server, address) = serve(&store);
    let (_, history) = call(address, "GET", "/spinney/v1/history/?recursive=true");
    assert_eq!(changes(&history), (0..40).map(|n| format!("set /{n}")).collect::<Vec<_>>());
}

#[test]
fn the_history_needs_the_permissions_of_reads_and_writes() {
    let store = Store::in_memory();
    let first = store.set("/app/port", 80).unwrap().index();
    store.set("/other", "secret").unwrap();
    store.set("/app/port", 81).unwrap();
    let _settings = store.settings::<u32>("/app/port").start().wait().unwrap();
    let (_server, address) = serve(&store);
    let put = |path: &str, body: Value| {
        let (status, answer) = call_as(address, "", "PUT", &format!("/v2/auth{path}"), Some(body));
        assert!(status < 300, "{path}: {answer}");
    };
    put("/users/root", json!({"user": "root", "password": "root"}));
    for (name, read, write) in [("amy", "/app/*", "/app/*"), ("bob", "/app/port", ""), ("cat", "", "/app/*")]
    {
        let patterns = |pattern: &str| if pattern.is_empty() { json!([]) } else { json!([pattern]) };
        let permissions = json!({"kv": {"read": patterns(read), "write": patterns(write)}});
        put(&format!("/roles/{name}"), json!({"role": name, "permissions": permissions}));
        put(&format!("/users/{name}"), json!({"user": name, "password": name, "roles": [name]}));
    }
    put("/enable", json!({}));
    assert_eq!(call_as(address, ROOT, "DELETE", "/v2/auth/roles/guest", None).0, 200);

    let at = format!("index={first}");
    let own = "/_spinney/settings?recursive=true";
    for (user, method, target, expected) in [
        (AMY, "GET", "history/app/port?recursive=true", 200),
        (AMY, "GET", &format!("history/app/port?{at}"), 200),
        (AMY, "GET", "history/other", 401),
        (AMY, "GET", &format!("history/other?{at}"), 401),
        (AMY, "GET", &format!("history/?recursive=true&{at}"), 401),
        (AMY, "GET", "history/app/../other", 301),
        (AMY, "GET", "settings/app/port", 200),
        (AMY, "GET", "settings/other", 401),
        (BOB, "GET", "history/app/port", 200),
        (BOB, "GET", "history/app/port?recursive=true", 401),
        (BOB, "POST", &format!("revert/app/port?{at}"), 401),
        (CAT, "GET", "history/app/port", 401),
        (CAT, "POST", &format!("revert/app/port?{at}"), 401),
        ("", "GET", "history/app/port", 401),
        ("", "GET", "settings/app/port", 401),
        (AMY, "POST", &format!("revert/other?{at}"), 401),
        (AMY, "POST", &format!("revert/app/port?{at}"), 200),
    ] {
        let (status, answer) = call_as(address, user, method, &format!("/spinney/v1/{target}"), None);
        assert_eq!(status, expected, "{user} {method} {target}: {answer}");
    }
    assert_eq!(store.get("/app/port").unwrap().text(), Some("80"));

    // Not even `root` can reach the store's own data: records of settings, users and roles.
    let (_, history) = call_as(address, ROOT, "GET", "/spinney/v1/history/?recursive=true", None);
    assert!(!changes(&history).iter().any(|change| change.contains("_spinney")), "{history}");
    let (_, history) = call_as(address, ROOT, "GET", &format!("/spinney/v1/history{own}"), None);
    assert!(changes(&history).is_empty(), "{history}");
    let hidden = format!("/spinney/v1/history/?recursive=true&hidden=true&index={}", store.index());
    let (status, all) = call_as(address, ROOT, "GET", &hidden, None);
    assert!(status == 200 && !all.to_string().contains("_spinney"), "{all}");
}

#[test]
fn the_state_of_settings_has_no_values() {
    let store = Store::in_memory();
    store.set("/app/password", "hunter2").unwrap();
    type App = std::collections::BTreeMap<String, spinney::Secret<u32>>;
    let (_server, address) = serve(&store);
    let none = json!({"members": [], "keys": {}, "unknown": {}, "unreported": [], "is_truncated": false});
    assert_eq!(call(address, "GET", "/spinney/v1/settings/app"), (200, none));
    let good = store.set("/app/password", "1234").unwrap().index();
    let _settings = store.settings::<App>("/app").guard().start().wait().unwrap();
    let (status, state) = call(address, "GET", "/spinney/v1/settings/app");
    let member = &state["members"][0];
    assert_eq!((status, &member["has_guard"], &member["problem"]), (200, &json!(true), &Value::Null));
    assert!(member["index"].as_u64() >= Some(good.get()) && !state.to_string().contains("1234"), "{state}");
}
