//! `/spinney/v1/review`.

use std::time::Duration;

use serde_json::{Value, json};
use spinney::Store;

use super::{Site, keys};
use crate::harness::{call_as, manage};
use crate::support::{register, wait_until};

/// Longer than any stall of the machine.
pub(super) const TTL: Duration = Duration::from_secs(900);

impl Site {
    pub(super) fn post(&self, path: &str, body: Value) -> (u16, Value) {
        call_as(self.address, &self.authorization, "POST", path, Some(body))
    }

    pub(super) fn try_review(&self, intent: &Value) -> (u16, Value) {
        self.post("/spinney/v1/review", json!({"intent": intent, "limit": 1000}))
    }

    fn review(&self, intent: &Value) -> Value {
        let (status, review) = self.try_review(intent);
        assert_eq!(status, 200, "{intent}: {review}");
        review
    }

    /// Requests the write that `review` describes, and returns the status.
    pub(super) fn confirm(&self, intent: &Value, review: &Value) -> u16 {
        let token = review["token"].as_str().unwrap();
        self.post("/spinney/v1/review", json!({"intent": intent, "confirm": token})).0
    }

    /// Builds a draft that starts from the current state of `key`. Without a value, it deletes the key.
    pub(super) fn draft(&self, key: &str, value: Option<&str>) -> Value {
        let seen = self.store.get(key).ok().map(|node| {
            let content = node.text().map(|text| json!({"value": text}));
            json!({"index": self.store.index(), "modified": node.modified(), "content": content})
        });
        match value {
            Some(value) => json!({"key": key, "kind": "set", "content": {"value": value}, "seen": seen}),
            None => json!({"key": key, "kind": "remove", "seen": seen}),
        }
    }

    fn one_draft(&self, key: &str, value: Option<&str>) -> Value {
        json!({"drafts": [self.draft(key, value)]})
    }
}

#[test]
fn a_deletion_names_its_locks_and_survives_heartbeats_but_not_a_new_registration() {
    let site = Site::with(&["/app/a/1", "/app/a/2", "/app/_b"]);
    let _lock = site.store.lock("/app/lock").value("web-1").ttl(TTL).acquire().wait().unwrap();
    site.store.put("/app/beat").value(1).ttl(TTL).send().unwrap();
    let intent = site.one_draft("/app", None);
    let review = site.review(&intent);
    assert_eq!(review["keys"]["deleted"], 5);
    assert_eq!(review["ending"], json!([{"key": "/app/lock", "state": "holds", "value": "web-1"}]));

    let _registration = register(&site.store, "/app/web", "host", TTL);
    assert_eq!(site.confirm(&intent, &review), 412);

    let review = site.review(&intent);
    assert_eq!(keys(&review["ending"]), ["/app/lock", "/app/web"]);
    site.store.put("/app/beat").value(2).ttl(TTL).send().unwrap();
    site.store.put("/app/beat").ttl(TTL).refresh().send().unwrap();
    assert_eq!(site.confirm(&intent, &review), 200);
    assert!(site.store.get("/app/a").is_err());
}

#[test]
fn a_review_predicts_whether_the_history_can_restore_a_deletion() {
    for (value_bytes, is_revertible) in [(100, true), (3_000, false)] {
        let site = Site::of(Store::builder().history(0).history_bytes(40_000).open().unwrap());
        for number in 0..5 {
            site.store.set(format!("/dir/{number}"), "x".repeat(value_bytes)).unwrap();
        }
        let before = site.store.index();
        let intent = site.one_draft("/dir", None);
        let review = site.review(&intent);
        assert_eq!(review["revertible"], is_revertible);

        assert_eq!(site.confirm(&intent, &review), 200);
        assert_eq!(site.store.revert("/dir", before).wait().is_ok(), is_revertible);
    }
}

#[test]
fn a_directory_is_restored_as_it_was_before_its_ttl_and_without_its_leased_keys() {
    let site = Site::with(&["/dir/port"]);
    let store = &site.store;

    // Write the keys of a lock and a registration directly, so that no process brings them back.
    let contender = || store.put("/dir/lock/00000000000000000001").ttl(TTL);
    contender().value("exclusive 1\n").send().unwrap();
    contender().refresh().send().unwrap();
    store.put("/dir/web").ttl(TTL).send().unwrap();
    let permanent = store.put("/dir/web").ttl(TTL).refresh().send().unwrap().index();
    store.put("/dir").dir().if_exists().ttl(Duration::from_millis(1)).send().unwrap();
    wait_until("the directory expires", || store.get("/dir").is_err());

    let intent = json!({"revert": {"key": "/dir", "index": permanent}});
    let review = site.review(&intent);
    assert_eq!(keys(&review["changes"]), ["/dir", "/dir/port"]);
    assert_eq!(site.confirm(&intent, &review), 200);
}

#[test]
fn a_rename_in_parts_keeps_ttls_and_copies_no_lock() {
    let site = Site::of(Store::builder().transaction_bytes(1_000).open().unwrap());
    for number in 0..30 {
        site.store.set(format!("/old/keys/{number}"), "x".repeat(100)).unwrap();
    }
    site.store.put("/old/session").ttl(TTL).send().unwrap();
    let _lock = site.store.lock("/old/lock").ttl(TTL).acquire().wait().unwrap();
    let rename = |to: &str| json!({"rename": {"from": "/old", "to": to}});
    assert_eq!(site.try_review(&rename("/old/inside")).0, 400);
    assert_eq!(keys(&site.review(&rename("/"))["conflicts"]), ["/"]);

    let review = site.review(&rename("/new"));
    assert!(review["transactions"].as_u64() > Some(3));
    assert_eq!(["created", "deleted", "skipped", "ending"].map(|name| &review["keys"][name]), [31, 32, 1, 1]);
    assert_eq!(site.confirm(&rename("/new"), &review), 200);
    assert_eq!(site.store.get("/new/keys").unwrap().children().count(), 30);
    assert_eq!(site.store.get("/new/lock").unwrap().children().count(), 0);
    assert!(site.store.get("/new/session").unwrap().deadline().is_some());

    // A client that has lost the response tries again, and can learn that the work is done.
    assert_eq!(site.confirm(&rename("/new"), &review), 412);
    assert_eq!(site.review(&rename("/new"))["done"], true);
}

#[test]
fn an_undo_is_reviewed_and_names_a_key_that_has_changed_since() {
    let site = Site::with(&["/a"]);
    let first = site.store.index();
    let edit = site.store.txn().set("/a", 2).set("/db/url", 2).commit().unwrap()[1].index();
    site.store.set("/later", 3).unwrap();
    assert_eq!(keys(&site.review(&json!({"undo": {"edit": first}}))["conflicts"]), ["/a"]);

    let intent = json!({"undo": {"edit": edit}});
    let review = site.review(&intent);
    assert_eq!((keys(&review["changes"]).len(), &review["recorded"]), (3, &json!(true)));
    assert_eq!(site.confirm(&intent, &review), 200);
    assert_eq!(keys(&site.get("nodes")["children"]), ["/a", "/later"]);
}

#[test]
fn a_review_names_the_directory_whose_ttl_comes_first() {
    let site = Site::with(&[]);
    site.store.put("/short").dir().ttl(TTL).send().unwrap();
    site.store.put("/long").dir().ttl(2 * TTL).send().unwrap();
    site.store.txn().set("/short/a", 1).set("/long/a", 1).commit().unwrap();
    site.store.put("/long/brief").ttl(TTL / 2).send().unwrap();

    for (from, to, expires_with, outlives) in [
        ("/long/a", "/short/b", &["/short"][..], &[][..]),
        ("/short/a", "/long/b", &["/long"], &["/short"]),
        ("/long", "/short/long", &["/short"], &[]),
        ("/short", "/long/short", &[], &[]),
        ("/long/brief", "/short/brief", &[], &[]),
    ] {
        let review = site.review(&json!({"copy": {"from": from, "to": to}}));
        assert_eq!(keys(&review["expires_with"]), expires_with, "{from} to {to}");
        assert_eq!(review["outlives"], json!(outlives), "{from} to {to}");
    }

    // A directory that is deleted and written again loses its TTL.
    let drafts = [site.draft("/short", None), site.draft("/short/a", Some("2"))];
    assert_eq!(site.review(&json!({"drafts": drafts}))["outlives"], json!(["/short"]));
    assert_eq!(site.get("nodes/short/new/key?planned=true")["expires_with"]["key"], "/short");
}

#[test]
fn a_conflict_names_its_edit_only_to_a_reader_of_the_key() {
    let mut site = Site::with(&["/own/a", "/blind/a", "/blind/b"]);
    let drafts = ["/blind/a", "/blind/b", "/own/a"].map(|key| site.draft(key, Some("mine")));
    site.store.txn().set("/blind/a", 2).delete("/blind/b").delete("/own/a").note("why").commit().unwrap();
    site.restrict(&["/own/*"]);
    manage(site.address, "roles/app", json!({"role": "app", "grant": {"kv": {"write": ["/*"]}}}));

    let conflicts = site.review(&json!({"drafts": drafts}))["conflicts"].take();
    assert_eq!(
        [0, 1, 2].map(|position| conflicts[position]["edit"]["note"].as_str()),
        [None, None, Some("why")]
    );
}

#[test]
fn the_route_for_reverts_previews_and_makes_a_revert_in_parts() {
    let site = Site::of(Store::builder().transaction_bytes(500).open().unwrap());
    for number in 0..30 {
        site.store.set(format!("/dir/{number}"), "x".repeat(100)).unwrap();
    }
    let before = site.store.index();
    let deleted = site.store.remove("/dir").recursive().send().unwrap().index();

    for is_dry_run in [true, false] {
        let path =
            format!("/spinney/v1/revert/dir?index={before}&unchanged_since={deleted}&dry_run={is_dry_run}");
        let (_, result) = site.post(&path, Value::Null);
        assert_eq!(result["changes"].as_array().map(Vec::len), Some(31), "{result}");
        assert_eq!(site.store.get("/dir/9").is_err(), is_dry_run);
    }
}

#[test]
fn a_review_requires_the_permissions_of_its_write_and_shows_only_readable_keys() {
    let mut site = Site::with(&["/own/a", "/read/a", "/other/a", "/exact/below"]);
    site.store.set("/blind/dir/name", "classified").unwrap();
    let index = site.store.index();
    site.store.remove("/exact").recursive().send().unwrap();
    site.restrict(&["/own/*", "/read/*", "/exact"]);
    assert_eq!(site.try_review(&json!({"drafts": []})).0, 401);
    let permissions = json!({"kv": {"write": ["/own/*", "/blind/*", "/exact"]}});
    manage(site.address, "roles/app", json!({"role": "app", "grant": permissions}));

    for intent in [
        site.one_draft("/read/a", Some("2")),
        site.one_draft("/other", None),
        json!({"copy": {"from": "/blind/dir", "to": "/own/b"}}),
        json!({"copy": {"from": "/other/missing", "to": "/own/b"}}),
        json!({"copy": {"from": "/own/a", "to": "/read/b"}}),
        json!({"copy": {"from": "/own", "to": "/exact"}}),
        json!({"rename": {"from": "/read/a", "to": "/own/b"}}),
        json!({"expire": {"key": "/read", "ttl": 5}}),
        json!({"undo": {"edit": index}}),
        json!({"revert": {"key": "/blind", "index": index}}),
        json!({"revert": {"key": "/exact", "index": index}}),
    ] {
        assert_eq!(site.try_review(&intent).0, 401, "{intent}");
    }
    assert_eq!(site.review(&json!({"copy": {"from": "/read", "to": "/own/b"}}))["keys"]["created"], 1);

    let deletion = site.review(&site.one_draft("/blind/dir", None));
    assert_eq!((&deletion["unreadable"], &deletion["keys"]["deleted"]), (&json!(true), &json!(0)));
    let conflict = json!({"drafts": [{"key": "/blind/dir/name", "kind": "mkdir"}]});
    for intent in [site.one_draft("/blind/dir/name", Some("2")), conflict] {
        assert!(!site.review(&intent).to_string().contains("classified"), "{intent}");
    }

    // Not even root can copy the users out of the internal directory.
    site.log_in("root:root");
    for from in ["/_spinney", "//_spinney/auth", "/own/../_spinney"] {
        let (_, review) = site.try_review(&json!({"copy": {"from": from, "to": "/own/b"}}));
        assert!(review["token"].is_null(), "{from}: {review}");
    }
}

#[test]
fn bad_requests_are_refused_with_their_cause() {
    let site = Site::with(&["/file"]);
    let mkdir = |number: usize| json!({"key": format!("/{number}"), "kind": "mkdir"});
    for (intent, cause) in [
        (json!({"move": {}}), "unknown variant"),
        (json!({"drafts": [{"key": "/a", "kind": "set"}]}), "needs `content`"),
        (json!({"drafts": [mkdir(1), mkdir(1)]}), "two drafts of /1"),
        (json!({"drafts": Vec::from_iter((0..1_001).map(mkdir))}), "at most 1000"),
        (json!({"expire": {"key": "/file", "ttl": 5}}), "Not a directory"),
        (json!({"revert": {"key": "/file", "index": u64::MAX}}), "has not reached the index"),
    ] {
        let (status, error) = site.try_review(&intent);
        assert!(status == 400 && error.to_string().contains(cause), "{cause}: {error}");
    }
}

#[cfg(feature = "v3")]
#[test]
fn an_edit_keeps_a_v3_lease_unless_it_sets_a_ttl() {
    let site = Site::with(&[]);
    site.store.enable_v3().unwrap();
    site.post("/v3/lease/grant", json!({"ID": 26, "TTL": 900}));
    // These are the keys `/a` and `/b`.
    for key in ["L2E=", "L2I="] {
        site.post("/v3/kv/put", json!({"key": key, "lease": 26}));
    }

    let mut intent = json!({"drafts": [site.draft("/a", Some("new")), site.draft("/b", Some("new"))]});
    intent["drafts"][1]["ttl"] = 0.into();
    let review = site.review(&intent);
    assert_eq!(review["changes"][0]["after"]["lease"], "000000000000001a");
    assert_eq!(review["keys"]["detached"], 1);
    assert_eq!(site.confirm(&intent, &review), 200);
    let (_, range) = site.post("/v3/kv/range", json!({"key": "L2E="}));
    assert_eq!(["value", "version", "lease"].map(|name| &range["kvs"][0][name]), ["bmV3", "2", "26"]);

    site.post("/v3/lease/revoke", json!({"ID": 26}));
    assert_eq!(["/a", "/b"].map(|key| site.store.get(key).is_ok()), [false, true]);
}

#[test]
fn a_renamed_secret_stays_masked_and_a_renamed_queue_stays_a_queue() {
    #[derive(serde::Deserialize)]
    struct App {
        #[serde(rename = "password")]
        _password: Option<spinney::settings::Secret<String>>,
    }
    let site = Site::with(&[]);
    site.store.set("/app/password", "hunter2").unwrap();
    let _settings = site.store.settings::<App>("/app").start().wait().unwrap();
    wait_until("the secret is known", || site.get("nodes/app/password")["node"]["secret"] == true);
    let queue = site.store.queue::<u32>("/mail").unwrap();
    queue.task(&7).id("a/b").group("g").push().wait().unwrap();
    drop(queue.claim().wait().unwrap());
    let void = queue.claim().wait().unwrap();

    for (from, to) in [("/app/password", "/app/pasword"), ("/mail", "/shop/mail")] {
        let intent = json!({"rename": {"from": from, "to": to}});
        let review = site.review(&intent);
        assert!(!review.to_string().contains("hunter2"), "{review}");
        assert_eq!(site.confirm(&intent, &review), 200);
    }
    site.store.delete("/app/pasword").unwrap();
    let history = site.get("edits/app").to_string();
    assert!(history.contains("pasword") && !history.contains("hunter2"), "{history}");

    let index = site.store.index();
    let claim = site.store.queue::<u32>("/shop/mail").unwrap().try_claim().wait().unwrap().unwrap();
    assert_eq!((claim.id(), claim.group(), claim.attempts()), ("a/b", Some("g"), 3));
    assert!(claim.lock().token() > void.lock().token());
    site.store.transact(|txn| txn.finish(&claim)).wait().unwrap();
    assert_eq!(site.store.revert("/shop", index).wait().unwrap(), []);
}
