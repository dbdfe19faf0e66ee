//! `/spinney/v1/nodes`, and bytes that are not UTF-8.

use std::time::Duration;

use serde_json::json;

use super::{Site, keys};
use crate::harness::call_as;

#[test]
fn pages_cover_a_large_directory_once_and_in_order() {
    let site = Site::with(&[]);
    let all: Vec<_> = (0..2_500).map(|number| format!("/big/{:04}", 2 * number)).collect();
    for key in &all {
        site.store.set(key, 1).unwrap();
    }
    for offset in [0, 1_000, 2_000, 2_500] {
        let page = site.get(&format!("nodes/big?offset={offset}&limit=1000"));
        assert_eq!(keys(&page["children"]), all[offset..(offset + 1_000).min(all.len())]);
        assert_eq!((&page["total"], &page["offset"]), (&json!(2_500), &json!(offset)));
    }
    for (from, offset) in [("", 0), ("0000", 0), ("2468", 1_234), ("2469", 1_235), ("x", 2_500)] {
        let page = site.get(&format!("nodes/big?from={from}&limit=1"));
        assert_eq!(page["offset"], offset, "{from}");
        assert_eq!(keys(&page["children"]), Vec::from_iter(all.get(offset)));
    }
    assert_eq!(keys(&site.get("nodes/big")["children"]).len(), 200);
    assert_eq!(site.get(&format!("nodes/big?offset={}", u64::MAX))["children"], json!([]));
    assert_eq!(site.get("nodes/")["children"][0]["count"], 2_500);
}

#[test]
fn a_list_has_the_start_of_a_value_and_the_node_has_all() {
    let site = Site::with(&[]);
    let value = format!("x{}", "é".repeat(100_000));
    let change = site.store.put("/d/_long").value(&value).ttl(Duration::from_secs(3_600)).send().unwrap();
    let (index, expires) = (change.index().get(), change.node.deadline().unwrap().get());
    let mut node = json!({"key": "/d/_long", "size": value.len(), "created": index, "modified": index, "expires": expires});
    node["value"] = value.as_str().into();
    assert_eq!(site.get("nodes/d/_long")["node"], node);
    (node["value"], node["cut"]) = (value[..201].into(), true.into());
    assert_eq!(site.get("nodes/d")["children"], json!([node]));
}

#[test]
fn any_bytes_in_keys_and_values_are_read_and_written() {
    let site = Site::with(&[]);
    let write = |body| call_as(site.address, "", "POST", "/spinney/v1/txn?keys=stored", Some(body)).0;
    assert_eq!(call_as(site.address, "", "PUT", "/v2/keys/d/a%FF%0A?value=%FF%00", None).0, 201);
    let node = site.get("nodes/d")["children"][0].take();
    assert_eq!((&node["key"], &node["base64"]), (&json!("/d/a\u{10FFFF}\n"), &json!("/wA=")));

    let (check, set) = (
        json!({"key": node["key"], "index": node["modified"]}),
        json!({"set": node["key"], "base64": "/v8="}),
    );
    assert_eq!(write(json!({"checks": [check], "operations": [set]})), 200);
    assert_eq!(
        site.store.list("/d").unwrap().iter().map(|node| node.value()).collect::<Vec<_>>(),
        [[0xFE, 0xFF]]
    );
    assert_eq!(site.get("nodes/d/a%FF%0A")["node"]["base64"], "/v8=");
    assert_eq!(site.get(&format!("nodes/d/a%FF%0A?index={}", node["modified"]))["node"], node);

    for invalid in [json!({"set": "/a", "base64": "!"}), json!({"set": "/a", "base64": "", "value": ""})] {
        assert_eq!(write(json!({"operations": [invalid]})), 400);
    }
}

#[test]
fn bad_requests_get_the_errors_of_keys() {
    let site = Site::with(&["/a"]);
    for (route, status, code) in [
        ("nodes/missing", 404, 100),
        ("nodes/a/b", 404, 100),
        ("nodes/a?index=3", 404, 100),
        ("nodes?limit=1001", 400, 209),
        ("nodes?offset=-1", 400, 209),
        ("nodes?reveal=maybe", 400, 209),
        ("nodes?index=x", 400, 203),
        ("search", 400, 209),
        ("search?q=", 400, 209),
        ("search?q=%FF", 400, 209),
        (&format!("search?q={:1025}", 0).replace(' ', "a"), 400, 209),
        ("changes?after=x", 400, 203),
    ] {
        let (got, body) = site.call(route);
        assert_eq!((got, &body["errorCode"]), (status, &json!(code)), "{route}");
    }
    assert_eq!(call_as(site.address, "", "PUT", "/spinney/v1/nodes/a", None).0, 405);
}

#[test]
fn a_secret_is_neither_shown_nor_searched_until_it_is_asked_for() {
    #[derive(serde::Deserialize)]
    struct App {
        #[serde(rename = "password")]
        _password: spinney::settings::Secret<String>,
    }
    let site = Site::with(&[]);
    let first = site.store.set("/app/password", "hunter1").unwrap().index();
    site.store.set("/app/password", "hunter2").unwrap();
    let _app = site.store.settings::<App>("/app").start().wait().unwrap();
    crate::support::wait_until("the secret is known", || {
        site.get("nodes/app/password")["node"]["secret"] == true
    });
    let earlier = format!("nodes/app/password?index={first}");
    for route in ["nodes/app/password", &earlier, "nodes/app?reveal=true", "search?q=pass", "search/app?q=r"]
    {
        let body = site.get(route).to_string();
        assert!(body.contains(r#""secret":true"#) && !body.contains("hunter"), "{route}: {body}");
    }
    assert_eq!(site.get("search?q=hunter")["matches"], json!([]));
    assert_eq!(site.get("nodes/app/password?reveal=true")["node"]["value"], "hunter2");
}

#[test]
fn a_file_has_its_v3_key_if_that_differs_from_its_path() {
    let site = Site::with(&[]);
    for (path, key) in [
        ("/~/traefik/x", Some("traefik/x")),
        ("/a/_%", Some("/a/")),
        ("/b/_%value", Some("/b")),
        ("/c", None),
    ] {
        site.store.set(path, 1).unwrap();
        assert_eq!(site.get(&format!("nodes{}", path.replace('%', "%25")))["node"]["v3"].as_str(), key);
    }
}

#[test]
fn a_filter_covers_all_readable_children() {
    let mut site = Site::with(&["/d/a", "/d/a-Web", "/d/ab", "/d/awebs/x", "/d/web"]);
    let page = site.get("nodes/d?filter=WEB&offset=1&limit=1");
    assert_eq!((keys(&page["children"]), &page["total"]), (vec!["/d/awebs"], &json!(3)));
    assert_eq!(site.call(&format!("nodes/d?filter={}", "x".repeat(1025))).0, 400);

    site.restrict(&["/d/a*"]);
    assert_eq!(keys(&site.get("nodes/d?filter=web")["children"]), ["/d/a-Web", "/d/awebs"]);
}

#[test]
fn a_list_is_paged_in_the_order_of_its_numbers() {
    let site = Site::with(&["/l/1", "/l/2", "/l/10", "/l/12", "/l/_note"]);
    for (query, expected) in [
        ("limit=3", &["/l/1", "/l/2", "/l/10"][..]),
        ("offset=3", &["/l/12", "/l/_note"]),
        ("from=3&limit=1", &["/l/10"]),
        ("filter=2", &["/l/2", "/l/12"]),
    ] {
        assert_eq!(keys(&site.get(&format!("nodes/l?{query}"))["children"]), expected, "{query}");
    }

    site.store.set("/l/name", 1).unwrap();
    assert_eq!(keys(&site.get("nodes/l?limit=2")["children"]), ["/l/1", "/l/10"]);
}
