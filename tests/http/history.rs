//! `/spinney/v1/history`, `/spinney/v1/revert` and `/spinney/v1/settings`: earlier content, and the permissions for it.

use std::net::SocketAddr;
use std::time::Duration;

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

#[test]
fn edits_come_in_pages_with_the_newest_first() {
    let store = Store::in_memory();
    let first = store.set("/app/a", 1).unwrap().index().get();
    store.txn().set("/app/a", 2).set("/app/b", "x".repeat(50_000)).note("two \"keys\"").commit().unwrap();
    let _web = crate::support::register(&store, "/app/web", "up", Duration::from_secs(900));
    store.delete("/app/a").unwrap();
    let (_server, address) = serve(&store);
    let get = |query: &str| {
        call(address, "GET", &format!("/spinney/v1/history/app?edits=true&recursive=true&{query}"))
    };
    let (_, page) = get("limit=2");
    let [last, both] = &page["edits"].as_array().unwrap()[..] else { panic!("{page}") };
    assert_eq!((&page["more"], changes(last)), (&json!(true), vec!["delete /app/a".to_owned()]));
    assert_eq!(changes(both), ["set /app/a", "set /app/b"]);
    assert_eq!(
        json!([both["previous"], both["index"], both["note"]]),
        json!([first, first + 2, "two \"keys\""])
    );
    assert!(both["changes"][0]["prevNode"]["value"] == "1" && both["time"].as_str().unwrap().ends_with('Z'));
    let (_, page) = get(&format!("limit=2&until={first}"));
    assert_eq!(
        json!([page["more"], page["edits"][0]["index"], page["edits"][1]]),
        json!([false, first, null])
    );
    assert_eq!(get("until=0").1, json!({"oldest": 0, "more": false, "edits": []}));
    assert_eq!(get("limit=-1").0, 400);
    for note in ["x".repeat(1_025), "%FF".to_owned()] {
        assert_eq!(call(address, "PUT", &format!("/v2/keys/app/a?value=3&note={note}")).0, 400);
    }
}

#[test]
fn a_previewed_revert_and_a_transaction_can_require_that_no_edit_came_between() {
    let store = Store::in_memory();
    let good = store.set("/app/a", 1).unwrap().index();
    let seen = store.set("/app/b", 2).unwrap().index();
    let (_server, address) = serve(&store);
    let revert = |query: &str| call(address, "POST", &format!("/spinney/v1/revert/app?index={good}&{query}"));
    let remove = |since: Index| {
        let body = json!({"checks": [{"key": "/app", "unchanged_since": since}],
            "operations": [{"remove": "/app", "recursive": true}]});
        call_as(address, "", "POST", "/spinney/v1/txn", Some(body)).0
    };
    let (_, preview) = revert("dry_run=true");
    assert_eq!((changes(&preview), &preview["index"]), (vec!["delete /app/b".to_owned()], &json!(seen)));
    let newer = store.delete("/app/a").unwrap().index();
    assert_eq!((revert(&format!("unchanged_since={seen}")).0, remove(seen)), (412, 412));
    store.set("/other", 1).unwrap();
    assert_eq!(changes(&revert(&format!("unchanged_since={newer}&note=back")).1).len(), 2);
    assert_eq!(store.edits("/app").wait().unwrap().pop().unwrap().note.as_deref(), Some("back"));
    assert_eq!((remove(newer), remove(store.index())), (412, 200));
}

#[test]
fn an_undo_changes_only_the_keys_of_its_edit() {
    let store = Store::in_memory();
    let first = store.set("/app/a", 1).unwrap().index();
    let edit = store.txn().set("/app/a", 2).set("/db/url", 2).commit().unwrap()[1].index();
    let last = store.set("/app/b", 3).unwrap().index();
    let (_server, address) = serve(&store);
    let undo = |query: String| call(address, "POST", &format!("/spinney/v1/undo?{query}"));
    let expected = ["delete /db/url", "delete /db", "set /app/a"];

    let (_, preview) = undo(format!("index={edit}&dry_run=true"));
    assert_eq!((changes(&preview), store.index()), (expected.map(String::from).to_vec(), last));
    let (status, refused) = undo(format!("index={first}"));
    assert_eq!((status, &refused["errorCode"], &refused["cause"]), (412, &json!(101), &json!("/app/a")));

    let (_, undone) = undo(format!("index={edit}&note=back"));
    assert_eq!(changes(&undone), expected);
    assert_eq!(undone["index"], json!(store.index().get()));
    assert_eq!(store.edits("/app").wait().unwrap().pop().unwrap().note.as_deref(), Some("back"));
    assert_eq!(undo(format!("index={edit}")).0, 412);
    assert_eq!((undo("index=999".to_owned()).0, undo(String::new()).0), (400, 400));
    assert_eq!(call(address, "GET", &format!("/spinney/v1/undo?index={last}")).0, 405);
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
    let store = Store::builder().history(2).edits(2).open().unwrap();
    let indexes: Vec<_> = (0..5).map(|n| store.set("/a", n).unwrap().index()).collect();
    let (_server, address) = serve(&store);
    let (status, gone) = call(address, "GET", &format!("/spinney/v1/history/a?index={}", indexes[0]));
    let cause = gone["cause"].as_str().unwrap_or_default();
    assert_eq!((status, &gone["errorCode"]), (400, &json!(401)), "{gone}");
    assert!(cause.starts_with(&format!("the history reaches back only to index {} ", indexes[2])), "{gone}");
    assert_eq!(call(address, "GET", "/spinney/v1/history/a").1["oldest"], json!(indexes[2].get()));
    assert_eq!(call(address, "GET", &format!("/spinney/v1/history/a?index={}", indexes[2])).0, 200);
}

/// A large history is sent in chunks.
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
    let foreign = store.set("/other", "secret").unwrap().index();
    let mixed = store.txn().set("/app/name", "web").set("/more", 1).commit().unwrap()[0].index();
    let own_edit = store.set("/app/port", 81).unwrap().index();
    let _settings = store.settings::<u32>("/app/port").start().wait().unwrap();
    let (_server, address) = serve(&store);
    let put = |path: &str, body: Value| {
        let (status, response) = call_as(address, "", "PUT", &format!("/v2/auth{path}"), Some(body));
        assert!(status < 300, "{path}: {response}");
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
        (AMY, "GET", "history/other?edits=true", 401),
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
        (AMY, "POST", &format!("undo?index={foreign}&dry_run=true"), 401),
        (AMY, "POST", &format!("undo?index={mixed}"), 401),
        (AMY, "POST", "undo?index=999", 401),
        (BOB, "POST", &format!("undo?index={own_edit}"), 401),
        (CAT, "POST", &format!("undo?index={own_edit}"), 401),
        ("", "POST", &format!("undo?index={own_edit}"), 401),
        (AMY, "POST", &format!("undo?index={own_edit}"), 200),
        (AMY, "POST", &format!("revert/other?{at}"), 401),
        (AMY, "POST", &format!("revert/app/port?{at}"), 200),
    ] {
        let (status, response) = call_as(address, user, method, &format!("/spinney/v1/{target}"), None);
        assert_eq!(status, expected, "{user} {method} {target}: {response}");
    }
    assert_eq!(store.get("/app/port").unwrap().text(), Some("80"));

    // The user is the author on each path, whatever the request says.
    call_as(address, AMY, "PUT", "/v2/keys/app/port?value=82&author=root&note=put", None);
    let named = json!({"operations": [{"set": "/app/port", "value": "83"}], "author": "root"});
    assert_eq!(call_as(address, CAT, "POST", "/spinney/v1/txn", Some(named)).0, 400);
    let noted = json!({"operations": [{"set": "/app/port", "value": "83"}], "note": "txn"});
    call_as(address, CAT, "POST", "/spinney/v1/txn", Some(noted));
    call_as(address, ROOT, "PUT", "/v2/keys/app/port?value=84&ttl=900", None);
    call_as(address, AMY, "DELETE", "/v2/keys/app/port", None);
    let (_, found) = call_as(address, AMY, "GET", "/spinney/v1/history/app/port?edits=true&limit=4", None);
    let attribution = |edit: &Value| json!([edit["authorKind"], edit["author"], edit["note"]]);
    assert_eq!(
        found["edits"].as_array().unwrap().iter().map(attribution).collect::<Value>(),
        json!([
            ["user", "amy", null],
            ["user", "root", null],
            ["user", "cat", "txn"],
            ["user", "amy", "put"]
        ])
    );

    // Not even `root` can reach the store's own data: settings records, users and roles.
    let (_, history) = call_as(address, ROOT, "GET", "/spinney/v1/history/?recursive=true", None);
    assert!(!changes(&history).iter().any(|change| change.contains("_spinney")), "{history}");
    let (_, history) = call_as(address, ROOT, "GET", &format!("/spinney/v1/history{own}"), None);
    assert!(changes(&history).is_empty(), "{history}");
    let (_, edits) =
        call_as(address, ROOT, "GET", "/spinney/v1/history/?recursive=true&hidden=true&edits=true", None);
    assert!(edits["edits"][0].is_object() && !edits.to_string().contains("_spinney"), "{edits}");
    let hidden = format!("/spinney/v1/history/?recursive=true&hidden=true&index={}", store.index());
    let (status, all) = call_as(address, ROOT, "GET", &hidden, None);
    assert!(status == 200 && !all.to_string().contains("_spinney"), "{all}");
}

#[test]
fn the_state_of_settings_has_no_values() {
    let store = Store::in_memory();
    store.set("/app/password", "hunter2").unwrap();
    type App = std::collections::BTreeMap<String, spinney::settings::Secret<u32>>;
    let (_server, address) = serve(&store);
    let none = json!({"members": [], "replicas": [], "keys": {}, "unknown": {}, "unknown_local": [], "unreported": [], "is_truncated": false});
    assert_eq!(call(address, "GET", "/spinney/v1/settings/app"), (200, none));
    let good = store.set("/app/password", "3141592653").unwrap().index();
    let _settings = store.settings::<App>("/app").guard().start().wait().unwrap();
    let (status, state) = call(address, "GET", "/spinney/v1/settings/app");
    let member = &state["members"][0];
    assert_eq!((status, &member["has_guard"], &member["problem"]), (200, &json!(true), &Value::Null));
    assert!(member["index"].as_u64() >= Some(good.get()), "{state}");
    assert!(!state.to_string().contains("3141592653"), "{state}");
}
