//! `/spinney/v1/search`.

use serde_json::json;
use spinney::Store;

use super::{Site, keys};

#[test]
fn a_search_finds_names_and_values_in_any_case() {
    let site = Site::with(&["/app/Port", "/app/db/host", "/ports/a", "/_hidden/port"]);
    site.store.set("/note", format!("{}the PORT is open", "é".repeat(500))).unwrap();
    site.store.set("/bytes", b"\xffport").unwrap();
    let found = site.get("search?q=pOrt");
    assert_eq!(keys(&found["matches"]), ["/_hidden/port", "/app/Port", "/bytes", "/note", "/ports"]);
    assert_eq!(found["matches"][3]["excerpt"], format!("{}the PORT is open", "é".repeat(26)));
    assert_eq!((&found["searched"], &found["stopped"]), (&json!(10), &json!(null)));
    for (route, expected) in [
        ("search/app?q=port", &["/app/Port"][..]),
        ("search?q=db/ho", &["/app/db/host"]),
        ("search?q=/app/", &["/app/Port", "/app/db"]),
        ("search?q=nothing", &[]),
    ] {
        assert_eq!(keys(&site.get(route)["matches"]), expected, "{route}");
    }
}

#[test]
fn a_search_and_a_filter_ignore_the_case_of_all_letters() {
    let site = Site::with(&["/Österreich"]);
    site.store.set("/value", "İẞ ÖSTERREICH").unwrap();
    assert_eq!(keys(&site.get("search?q=%C3%B6sterreich")["matches"]), ["/value", "/Österreich"]);
    assert_eq!(keys(&site.get("nodes?filter=%C3%B6ST")["children"]), ["/Österreich"]);
}

#[test]
fn a_search_says_when_there_are_more_matches() {
    let site = Site::with(&["/a1", "/a2", "/a3"]);
    let found = site.get("search?q=a&limit=2");
    assert_eq!((keys(&found["matches"]), &found["stopped"]), (vec!["/a1", "/a2"], &json!("matches")));
    assert_eq!(site.get("search?q=a&limit=3")["stopped"], json!(null));
}

#[test]
#[ignore = "long"]
fn a_search_says_when_it_has_reached_the_work_limit() {
    let site = Site::of(Store::in_memory());
    for number in 0..300 {
        site.store.set(format!("/{number}"), vec![b'a'; 1 << 20]).unwrap();
    }
    let found = site.get("search?q=b");
    assert_eq!((&found["searched"], &found["stopped"]), (&json!(256), &json!("work")));
}
