//! What each user sees, and what pages of other sites can do.

use proptest::prelude::*;
use proptest::sample::subsequence;
use proptest::test_runner::{Config, TestRunner};
use serde_json::json;

use super::{Site, keys};
use crate::harness::{call_as, manage};
use crate::support::http_client::Client;

const FILES: [&str; 8] =
    ["/A", "/app/_h", "/app/db/key", "/app/web/a", "/app/web/b", "/app/webs", "/apple", "/z/a"];

/// Routes that show keys.
const ROUTES: [&str; 5] = ["nodes", "edits", "locks", "search?q=1", "changes"];

#[test]
fn a_user_navigates_to_the_readable_keys_and_sees_no_others() {
    let mut site = Site::with(&FILES);
    site.restrict(&["/app/web/*", "/apple/below/*"]);
    assert_eq!(site.get("nodes")["children"], json!([{"key": "/app", "dir": true}]));
    let page = site.get("nodes/app?from=web");
    assert_eq!(page["children"], json!([{"key": "/app/web", "dir": true, "count": 2}]));
    assert_eq!((&page["total"], &page["offset"]), (&json!(1), &json!(0)));
    assert_eq!(keys(&site.get("nodes/app/web")["children"]), ["/app/web/a", "/app/web/b"]);
    assert_eq!(site.get("search?q=1")["searched"], 4);
    for route in ["nodes/app/db", "nodes/app/webs", "nodes/missing", "nodes/z/a?index=11", "search/z?q=1"] {
        assert_eq!(site.call(route).0, 401, "{route}");
    }
    // A file does not lead anywhere.
    assert_eq!(site.call("nodes/apple").0, 404);
}

#[test]
fn a_user_who_may_read_only_a_directory_sees_the_names_in_it() {
    let mut site = Site::with(&["/app/_hidden", "/app/db/url", "/app/port"]);
    site.restrict(&["/app"]);
    let names = json!([{"key": "/app/db", "dir": true, "unreadable": true}, {"key": "/app/port", "unreadable": true}]);
    assert_eq!(site.get("nodes/app")["children"], names);
    assert_eq!((site.call("nodes/app/port").0, site.call("nodes/app/db").0), (401, 401));
}

/// For random patterns, each route shows exactly the files that `/v2/keys` lets the user read one by one.
#[test]
fn all_routes_agree_with_the_permissions_of_single_keys() {
    let mut site = Site::with(&FILES);
    site.restrict(&["/none"]);
    let patterns = vec![
        "/*",
        "/",
        "/a*",
        "/app",
        "/app*",
        "/app/*",
        "/app/web",
        "/app/web*",
        "/app/web/a",
        "/_*",
        "/z/a/*",
    ];
    let check = |patterns: Vec<&str>| {
        let change = |verb: &str| {
            manage(site.address, "roles/app", json!({"role": "app", verb: {"kv": {"read": patterns}}}))
        };
        change("grant");
        let is_readable = |key: &&str| {
            call_as(site.address, &site.authorization, "GET", &format!("/v2/keys{key}"), None).0 == 200
        };
        let readable: Vec<_> = FILES.into_iter().filter(is_readable).collect();
        let (listed, found, line) =
            (files_below(&site, "/"), site.get("search?q=1"), site.changes(3).next().unwrap());
        change("revoke");
        prop_assert_eq!(&listed, &readable);
        prop_assert_eq!(&keys(&found["matches"]), &readable);
        prop_assert_eq!(&line["keys"], &json!(readable));
        Ok(())
    };
    let config = Config { cases: 24, failure_persistence: None, ..Config::default() };
    TestRunner::new(config).run(&subsequence(patterns, 1..4), check).unwrap();
}

/// Lists the readable files below `dir`, in pages of one child.
fn files_below(site: &Site, dir: &str) -> Vec<String> {
    let page = |offset| site.get(&format!("nodes{dir}?offset={offset}&limit=1"));
    let children = (0..page(0)["total"].as_u64().unwrap()).map(|offset| page(offset)["children"][0].take());
    let files = children.filter(|child| child["unreadable"] != true).flat_map(|child| {
        match child["key"].as_str().unwrap() {
            key if child["dir"] == true => files_below(site, key),
            key => vec![key.to_owned()],
        }
    });
    files.collect()
}

#[test]
fn not_even_root_sees_the_users_and_their_hashes() {
    let mut site = Site::with(&["/A", "/z"]);
    site.restrict(&["/*"]);
    site.log_in("root:root");
    let root = site.get("nodes");
    assert_eq!((keys(&root["children"]), &root["total"]), (vec!["/A", "/z"], &json!(2)));
    assert_eq!(site.get("nodes?from=z")["offset"], 1);
    assert_eq!(site.get("search?q=argon")["matches"], json!([]));
    assert_eq!(site.call("nodes/_spinney/auth/users/root").0, 404);
    assert_eq!(site.changes(3).next().unwrap()["keys"], json!(["/A", "/z"]));

    let remove = json!({"operations": [{"remove": "/_spinney/auth", "recursive": true}]});
    assert_eq!(
        call_as(site.address, &site.authorization, "POST", "/spinney/v1/txn?keys=stored", Some(remove)).0,
        404
    );
}

#[test]
fn a_stored_key_needs_the_permission_for_its_path() {
    let mut site = Site::with(&[]);
    site.restrict(&["/*"]);
    manage(site.address, "roles/app", json!({"role": "app", "grant": {"kv": {"write": ["/app/*"]}}}));
    let write = |key: &str| {
        let body = json!({"operations": [{"set": key, "value": "1"}]});
        call_as(site.address, &site.authorization, "POST", "/spinney/v1/txn?keys=stored", Some(body)).0
    };
    assert_eq!((write("/app/\u{10FFFF}"), write("/other")), (200, 401));
    // These characters stand for `../`.
    write("/app/\u{10FF2E}\u{10FF2E}\u{10FF2F}other");
    assert!(site.store.get("/other").is_err());
}

#[test]
fn whoami_names_the_user_and_the_patterns() {
    let mut site = Site::with(&[]);
    assert_eq!(site.get("whoami"), json!({"auth": false, "root": true, "read": ["/*"], "write": ["/*"]}));
    site.restrict(&["/app/*"]);
    assert_eq!(
        site.get("whoami"),
        json!({"auth": true, "user": "amy", "root": false, "read": ["/app/*"], "write": []})
    );
    site.log_in("root:root");
    assert_eq!(
        site.get("whoami"),
        json!({"auth": true, "user": "root", "root": true, "read": ["/*"], "write": ["/*"]})
    );
    site.authorization.clear();
    assert_eq!(site.get("whoami"), json!({"auth": true, "root": false, "read": [], "write": []}));
}

#[test]
fn a_refusal_makes_a_browser_neither_ask_for_a_password_nor_keep_one() {
    let mut site = Site::with(&FILES);
    site.restrict(&["/*"]);
    let (wrong, mut client) = (super::basic("amy:wrong"), Client::new(site.address).unwrap());
    let requests = ROUTES.into_iter().flat_map(|route| [(route, ""), (route, &wrong)]);
    for (route, authorization) in requests.chain([("whoami", wrong.as_str())]) {
        client
            .send("GET", &format!("/spinney/v1/{route}"), &[("Authorization", authorization)], None)
            .unwrap();
        let head = client.read_response("GET").unwrap().head;
        assert_eq!(
            (head.status, head.header("WWW-Authenticate"), head.header("Set-Cookie")),
            (401, None, None),
            "{route}"
        );
    }
}

#[test]
fn pages_of_other_sites_are_refused_although_cors_allows_any() {
    let site = Site::with(&FILES);
    for route in ROUTES.into_iter().chain(["cluster", "whoami"]) {
        for (origin, status) in [("http://other.example", 403), ("null", 403), ("http://localhost", 200)] {
            let mut client = Client::new(site.address).unwrap();
            client.send("GET", &format!("/spinney/v1/{route}"), &[("Origin", origin)], None).unwrap();
            let head = client.head().unwrap();
            assert_eq!(
                (head.status, head.header("Access-Control-Allow-Origin")),
                (status, None),
                "{route} {origin}"
            );
        }
    }
}
