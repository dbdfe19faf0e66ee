//! `/spinney/v1/edits`, and the edit that `/spinney/v1/nodes` names.

use serde_json::json;

use super::review::TTL;
use super::{Site, keys};

#[test]
fn the_changes_of_a_large_edit_are_paged() {
    let site = Site::with(&["/first"]);
    let import = (10..35).fold(site.store.txn(), |all, number| all.set(format!("/app/db/{number}"), 1));
    import.commit().unwrap();

    let page = site.get("edits?limit=1");
    let edit = &page["edits"][0];
    assert_eq!(json!([page["more"], edit["total"], edit["undoable"]]), json!([true, 25, true]));
    assert_eq!(keys(&edit["changes"]).len(), 10);
    assert_eq!(keys(&site.get("edits?limit=1&offset=24")["edits"][0]["changes"]), ["/app/db/34"]);
    assert_eq!(
        keys(&site.get(&format!("edits?until={}", edit["previous"]))["edits"][0]["changes"]),
        ["/first"]
    );
}

#[test]
fn a_user_with_deep_permissions_sees_only_that_part_of_the_history() {
    let mut site = Site::with(&[]);
    site.store.txn().set("/app/db/url", 1).note("classified").commit().unwrap();
    site.store.txn().set("/app/web/port", 1).set("/app/db/url", 2).commit().unwrap();
    assert_eq!(site.get("edits/app/web")["edits"][0]["partial"], true);
    assert_eq!(site.get("edits/app")["edits"][0]["partial"], json!(null));
    site.restrict(&["/app/web/*"]);

    for route in ["edits", "edits/app", "edits/app/web"] {
        let edits = site.get(route)["edits"].take();
        assert_eq!(keys(&edits[0]["changes"]), ["/app/web/port"]);
        assert_eq!(
            json!([edits[0]["total"], edits[0]["undoable"], edits[0]["partial"], edits[1]]),
            json!([1, null, null, null])
        );
    }
    assert_eq!(site.call("edits/app/db").0, 401);
    assert_eq!(site.get("nodes/app")["edit"], json!(null));
}

#[test]
fn a_node_names_the_edit_that_has_written_it() {
    let site = Site::with(&[]);
    let transaction = site.store.txn().set("/a", 1).put("/session", |put| put.ttl(TTL)).set("/b", 1);
    let changes = transaction.note("why").commit().unwrap();
    site.store.set("/later", 1).unwrap();

    let time = changes[0].time.get();
    for route in ["nodes/a", "nodes/session", "nodes/b"] {
        assert_eq!(
            site.get(route)["edit"],
            json!({"index": changes[2].index(), "time": time, "note": "why"})
        );
    }
    let renewed = site.store.put("/session").ttl(TTL).send().unwrap();
    let expected = json!({"index": renewed.index(), "time": renewed.time.get()});
    assert_eq!(site.get("nodes/session")["edit"], expected, "a renewal is no edit");
}

#[test]
fn the_stream_tells_edits_from_heartbeats_even_in_a_reset() {
    let site = Site::with(&["/a"]);
    let before = site.store.put("/beat").ttl(TTL).send().unwrap().index();
    site.store.set("/b", 1).unwrap();
    for _ in 0..1_001 {
        site.store.put("/beat").ttl(TTL).send().unwrap();
    }
    let line = site.changes(before).next().unwrap();
    assert_eq!(json!([line["reset"], line["edited"]]), json!([true, ["/b"]]));
}
