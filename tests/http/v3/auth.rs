//! Tokens, and the permissions of users and guests.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use proptest::test_runner::TestRunner;
use serde_json::{Value, json};
use spinney::Store;
use spinney::http::Running;

use super::requests::{etcd_error, key, merged, pair, range};
use crate::harness::{basic, call_as, manage};
use crate::support::v3_client::{Client, Error, b64, items};

/// Server with the users `root` and `amy`, who has the role `app`. Guests may read `/public/*`.
struct Protected {
    store: Store,
    address: SocketAddr,
    guest: Client,
    root: Client,
    amy: Client,
    _running: Running,
}

impl Protected {
    fn start(read: &[&str], write: &[&str]) -> Self {
        let (store, _running, address) = super::serve();
        let guest = Client::grpc(address);
        assert_eq!(log_in(&guest, "root", "root"), etcd_error(9, "authentication is not enabled"));
        let mut server = Self { store, address, root: guest.clone(), amy: guest.clone(), guest, _running };
        server.set_role("guest", &["/public/*"], &[]);
        server.set_role("app", read, write);
        manage(server.address, "users/root", json!({"user": "root", "password": "root"}));
        manage(server.address, "users/amy", json!({"user": "amy", "password": "amy", "roles": ["app"]}));
        manage(server.address, "enable", json!({}));
        [server.root, server.amy] =
            ["root", "amy"].map(|name| server.guest.with("token", &server.token(name)));
        server
    }

    fn token(&self, name: &str) -> String {
        log_in(&self.guest, name, name).unwrap()["token"].as_str().unwrap().to_owned()
    }

    fn set_role(&self, name: &str, read: &[&str], write: &[&str]) {
        let (status, _) =
            call_as(self.address, &basic("root:root"), "DELETE", &format!("/v2/auth/roles/{name}"), None);
        let kv = json!({"read": read, "write": write});
        manage(self.address, &format!("roles/{name}"), json!({"role": name, "permissions": {"kv": kv}}));
        if name == "app" && status == 200 {
            // Removing the role has revoked it.
            manage(self.address, "users/amy", json!({"user": "amy", "grant": ["app"]}));
        }
    }

    /// Enables authentication again, this time through the v3 API.
    fn enable_through_v3(&self) {
        self.root.call("auth/user/grant", json!({"user": "root", "role": "root"})).unwrap();
        self.root.call("auth/enable", json!({})).unwrap();
    }

    /// Sends a request of `amy` to `/v2/keys`, and returns the status of the response.
    fn v2_status(&self, method: &str, path: &str) -> u16 {
        call_as(self.address, &basic("amy:amy"), method, &format!("/v2/keys{path}"), None).0
    }

    /// Returns all keys with their v3 metadata and values.
    fn content(&self) -> BTreeMap<Vec<u8>, Value> {
        let all = self.root.call("kv/range", range("\0", "\0")).unwrap();
        items(&all["kvs"]).iter().map(|kv| (bytes(&kv["key"]), kv.clone())).collect()
    }
}

fn bytes(field: &Value) -> Vec<u8> {
    STANDARD.decode(field.as_str().unwrap()).unwrap()
}

fn log_in(client: &Client, name: &str, password: &str) -> Result<Value, Error> {
    client.call("auth/authenticate", json!({"name": name, "password": password}))
}

fn denied() -> Result<Value, Error> {
    etcd_error(7, "permission denied")
}

#[test]
fn a_token_names_its_user_until_the_password_changes() {
    let server = Protected::start(&["/app/*"], &["/app/*"]);
    let (json, token) = (Client::json(server.address), server.token("amy"));
    assert_eq!(json.call("auth/status", json!({})).unwrap()["enabled"], true);
    for credentials in [token.clone(), format!("Bearer {token}"), basic("amy:amy")] {
        json.with("authorization", &credentials).put_key("/app/a", "1");
    }
    json.with("grpc-metadata-token", &token).put_key("/app/a", "1");
    let edits = server.store.edits("/app/a").wait().unwrap();
    assert_eq!(edits[0].author.as_ref().unwrap().to_string(), "user amy");

    let failed = etcd_error(3, "authentication failed, invalid user ID or password");
    assert_eq!([log_in(&json, "amy", "root"), log_in(&json, "ben", "ben")], [failed.clone(), failed.clone()]);
    assert_eq!(json.with("authorization", &basic("amy:root")).call("kv/range", key("/public/a")), failed);

    let mut renewals = server.amy.stream("lease/keepalive");
    renewals.send(json!({"ID": 1}));
    renewals.next().unwrap().unwrap();
    manage(server.address, "users/amy", json!({"user": "amy", "password": "new"}));
    let invalid = etcd_error(16, "invalid auth token");
    renewals.send(json!({"ID": 1}));
    assert_eq!(renewals.next().err(), invalid.clone().err());
    for token in [&*token, "nonsense"] {
        assert_eq!(json.with("authorization", token).call("kv/range", key("/public/a")), invalid);
    }
}

#[test]
fn a_guest_has_the_permissions_of_its_role_and_is_asked_for_a_user() {
    let server = Protected::start(&[], &[]);
    server.root.grant(1);
    server.guest.call("kv/range", range("/public/", "/public0")).unwrap();
    server.guest.call("maintenance/status", json!({})).unwrap();
    server.set_role("guest", &[], &[]);
    let (lease, name) = (json!({"ID": 1, "TTL": 60}), json!({"name": b64("a")}));
    let methods = [
        (&["kv/range", "kv/put", "kv/deleterange", "lock/unlock"][..], key("/public/a")),
        (&["lease/grant", "lease/revoke", "lease/keepalive", "lease/timetolive", "lease/leases"], lease),
        (&["lock/lock", "election/campaign", "election/leader", "election/observe"], name),
        (&["election/proclaim", "election/resign"], json!({"leader": key("a/1")})),
        (&["kv/compaction", "maintenance/defragment"], json!({"revision": 1})),
    ];
    for (methods, request) in methods {
        for method in methods {
            assert_eq!(
                server.guest.call(method, request.clone()),
                etcd_error(3, "user name is empty"),
                "{method}"
            );
        }
    }
}

#[test]
fn a_lease_needs_the_permissions_for_its_keys_and_a_compaction_for_all() {
    let Protected { root, amy, .. } = &Protected::start(&["/app/*"], &["/app/*"]);
    let leased = |name, lease: i64| merged(key(name), json!({"lease": lease}));
    root.grant(1);
    root.call("kv/put", leased("/secret", 1)).unwrap();
    for method in ["lease/revoke", "lease/keepalive", "lease/timetolive"] {
        assert_eq!(amy.call(method, json!({"ID": 1, "keys": true})), denied(), "{method}");
    }
    assert_eq!(amy.call("kv/put", leased("/app/a", 1)), denied());
    assert_eq!(amy.call("kv/compaction", json!({"revision": 2})), denied());

    amy.grant(2);
    assert_eq!(amy.call("lock/lock", json!({"name": b64("/other"), "lease": 2})), denied());
    amy.call("lock/lock", json!({"name": b64("/app"), "lease": 2})).unwrap();
    for method in ["lease/keepalive", "lease/timetolive", "lease/revoke"] {
        amy.call(method, json!({"ID": 2, "keys": true})).unwrap();
    }
    assert_eq!(root.all_keys(), ["/secret"]);
    root.call("kv/compaction", json!({"revision": 2})).unwrap();
}

#[test]
fn no_stream_delivers_a_change_after_its_permission_was_withdrawn() {
    let server = Protected::start(&["/app/*", "/kept"], &[]);
    let mut watches = server.amy.stream("watch");
    for (id, name) in [(1, "/app/secret"), (2, "/kept")] {
        watches.send(json!({"create_request": merged(key(name), json!({"watch_id": id}))}));
        assert_eq!(watches.next().unwrap().unwrap()["created"], true);
    }
    let stream = |target: &str| {
        let mut client = crate::support::http_client::Client::new(server.address).unwrap();
        client.send("GET", target, &[("Authorization", &basic("amy:amy"))], None).unwrap();
        assert_eq!(client.head().unwrap().status, 200);
        std::iter::from_fn(move || client.chunk().unwrap()).map(|chunk| String::from_utf8(chunk).unwrap())
    };
    let changes = format!("/spinney/v1/changes?after={}", server.store.index());
    let [mut v2, page] = ["/v2/keys/app/secret?wait=true&stream=true", &changes].map(stream);

    manage(server.address, "roles/app", json!({"role": "app", "revoke": {"kv": {"read": ["/app/*"]}}}));
    server.root.put_key("/app/secret", "1");
    let canceled = watches.next().unwrap().unwrap();
    assert!(canceled["watch_id"] == "1" && canceled["events"].is_null(), "{canceled}");
    assert!(canceled["cancel_reason"].as_str().unwrap().ends_with("permission denied"));
    assert!(v2.next().unwrap().contains(r#""errorCode":110"#));
    assert_eq!(v2.next(), None);

    // The streams continue with the keys that the user may still read. The page's stream ends first, and is opened again.
    server.root.put_key("/kept", "1");
    assert_eq!(watches.next().unwrap().unwrap()["events"][0]["kv"]["key"], b64("/kept"));
    let line =
        page.chain(stream(&changes)).find(|line| line.contains("/kept") || line.contains("secret")).unwrap();
    assert!(!line.contains("secret"), "{line}");
}

#[test]
fn a_user_with_more_roles_than_a_write_can_list_may_write() {
    let server = Protected::start(&[], &["/app/*"]);
    let roles: Vec<_> = (0..300).map(|number| format!("role{number}")).collect();
    manage(server.address, "users/amy", json!({"user": "amy", "grant": roles}));
    server.amy.put_key("/app/a", "1");
    assert_eq!(call_as(server.address, &basic("amy:amy"), "PUT", "/v2/keys/app/a", None).0, 200);
}

#[test]
fn the_prefix_slash_grants_no_key_without_a_first_slash() {
    let server = Protected::start(&[], &[]);
    let permission = merged(range("/", "0"), json!({"permType": "READWRITE"}));
    server.root.call("auth/role/grant", json!({"name": "app", "perm": permission})).unwrap();
    server.root.put_key("secret", "1");

    for name in ["/", "/a/b", "/~/secret", "/~a"] {
        server.amy.put_key(name, "2");
    }
    assert_eq!(server.amy.call("kv/range", range("/", "0")).unwrap()["count"], "4");
    for request in [key("secret"), key("."), key("0"), range("/", "\0")] {
        assert_eq!(server.amy.call("kv/range", request), denied());
    }

    for path in ["/a?recursive=true", "/~a"] {
        assert_eq!(server.v2_status("GET", path), 200, "{path}");
    }
    for path in ["/?recursive=true", "/~", "/~/", "/~/secret", "/%7e/secret"] {
        assert_eq!(server.v2_status("GET", path), 401, "{path}");
    }
    for name in ["~/secret", "//~/secret", "/./~/secret", "/a/../~/secret"] {
        let body = json!({"operations": [{"remove": name}]});
        let (status, _) = call_as(server.address, &basic("amy:amy"), "POST", "/spinney/v1/txn", Some(body));
        assert!(matches!(status, 400 | 401), "{name}: {status}");
    }
}

#[test]
fn after_enabling_through_v3_a_single_key_grants_nothing_below_it() {
    let patterns = ["/app", "/file", "/own*", "/other/*"];
    let server = Protected::start(&patterns, &patterns);
    for name in ["/app/secret", "/file", "/own/a", "/other"] {
        server.root.put_key(name, "1");
    }
    let requests = [("GET", ""), ("POST", ""), ("PUT", "?dir=true&prevExist=true&ttl=9999")];
    let statuses =
        |path: &str| requests.map(|(method, query)| server.v2_status(method, &format!("{path}{query}")));
    assert_eq!(statuses("/app"), [200, 201, 401]);

    server.enable_through_v3();
    assert_eq!(statuses("/app"), [401; 3]);
    assert_eq!(statuses("/own"), [200, 201, 200]);
    assert_eq!(server.v2_status("GET", "/other/"), 401);
    assert_eq!(server.v2_status("GET", "/file"), 200);
    assert_eq!(server.v2_status("PUT", "/file?ttl=9999"), 200);

    for (path, status) in [("/app", 401), ("/own", 200)] {
        let target = format!("/spinney/v1/history{path}?index={}", server.store.index());
        assert_eq!(call_as(server.address, &basic("amy:amy"), "GET", &target, None).0, status, "{path}");
    }

    let body = json!({"operations": [{"mkdir": "/app", "ttl": 9999}]});
    assert_eq!(call_as(server.address, &basic("amy:amy"), "POST", "/spinney/v1/txn", Some(body)).0, 401);
}

#[test]
fn several_permissions_cover_a_range_together_unless_they_leave_a_gap() {
    let server = Protected::start(&["/b*", "/a*", "/a/b*", "/c", "/d*"], &[]);
    for (start, end) in [("/a", "/c"), ("/a/b", "/b/c"), ("/a", "/c\0"), ("/c", "/c\0")] {
        server.amy.call("kv/range", range(start, end)).unwrap();
    }
    for (start, end) in [("/", "/c"), ("/a", "/ca"), ("/a", "/e"), ("/d", "\0")] {
        assert_eq!(server.amy.call("kv/range", range(start, end)), denied(), "{start} to {end}");
    }

    server.set_role("app", &["/* except /~", "/~/*"], &[]);
    server.amy.call("kv/range", range("\0", "\0")).unwrap();
}

/// Keys near the bounds of the patterns, and spellings that could lead to the files of other keys.
#[rustfmt::skip]
const KEYS: &[&[u8]] = &[
    b"\0", b".", b"/", b"//", b"/a", b"/a/", b"/a/b", b"/a/../b", b"/a//b", b"/a/_%value", b"/a/\xff", b"/a-b", b"/a0",
    b"/b", b"/~", b"/~/", b"/~/a", b"/~/a/b", b"/_%7e/a", b"/_spinney", b"/_spinney/auth/users/root", b"0", b"a", b"a/b",
    b"a0", b"../_spinney/auth/enabled", b"\xff",
];

#[rustfmt::skip]
const PATTERNS: &[&str] = &[
    "/", "/a", "/a*", "/a/*", "/a/_*", "/a/b", "/b", "/_*", "/_spinney/*", "/~", "/~*", "/~/", "/~/*", "/~/a", "/~/a*",
    "/~/a/*", "/~//*", "/~//a", "/~/.*", "a*", "a",
];

/// The rule of the manual, for one key.
fn allows(patterns: &[&str], key: &[u8]) -> bool {
    let path = if key.starts_with(b"/") { key.to_vec() } else { [b"/~/", key].concat() };
    let applies = |pattern: &&&str| !(key.starts_with(b"/") && pattern.starts_with("/~/"));
    patterns.iter().filter(applies).any(|pattern| match pattern.strip_suffix('*') {
        Some(prefix) => path.starts_with(prefix.as_bytes()),
        None => path == pattern.as_bytes(),
    })
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Compare,
    Range,
    Put,
    Delete,
}

#[derive(Clone, Debug)]
struct Attempt {
    kind: Kind,
    key: &'static [u8],
    end: &'static [u8],
    prev_kv: bool,
    /// Branch of each transaction around the operation.
    branches: Vec<&'static str>,
}

impl Attempt {
    fn any() -> impl Strategy<Value = Self> {
        let kinds = select(&[Kind::Compare, Kind::Range, Kind::Put, Kind::Delete][..]);
        let ends = prop_oneof![Just(&b""[..]), select(KEYS)];
        let branches = prop::collection::vec(select(&["success", "success", "failure"][..]), 1..4);
        (kinds, select(KEYS), ends, any::<bool>(), branches).prop_map(
            |(kind, key, end, prev_kv, branches)| Self {
                kind,
                key,
                end: if kind == Kind::Put { b"" } else { end },
                prev_kv,
                branches,
            },
        )
    }

    fn request(&self) -> Value {
        let fields = merged(range(self.key, self.end), json!({"prev_kv": self.prev_kv}));
        let op = match self.kind {
            Kind::Compare => json!({"request_txn": {"compare": [fields]}}),
            Kind::Range => json!({"request_range": fields}),
            Kind::Put => json!({"request_put": fields}),
            Kind::Delete => json!({"request_delete_range": fields}),
        };
        self.branches.iter().fold(op, |op, branch| json!({"request_txn": {*branch: [op]}}))["request_txn"]
            .clone()
    }

    /// Whether the patterns allow the operation for each key in its range.
    fn is_allowed(&self, read: &[&str], write: &[&str]) -> bool {
        let writes = matches!(self.kind, Kind::Put | Kind::Delete);
        let is_within = |key: &&&[u8]| match self.end {
            b"" => **key == self.key,
            end => **key >= self.key && (end == b"\0" || **key < end),
        };
        let may = |key| (!writes || allows(write, key)) && (writes && !self.prev_kv || allows(read, key));
        KEYS.iter().filter(is_within).all(|key| may(key))
    }
}

/// Collects the keys that a response shows.
fn shown_keys(response: &Value, keys: &mut Vec<Vec<u8>>) {
    match response {
        Value::Array(items) => items.iter().for_each(|item| shown_keys(item, keys)),
        Value::Object(fields) if fields.contains_key("key") => keys.push(bytes(&response["key"])),
        Value::Object(fields) => fields.values().for_each(|field| shown_keys(field, keys)),
        _ => {}
    }
}

#[test]
fn no_spelling_or_range_reaches_a_key_without_its_permission() {
    let server = Protected::start(&[], &[]);
    let users = || server.store.get("/_spinney/auth/users").unwrap();
    let (users_before, allowed_ranges) = (std::cell::RefCell::new(users()), std::cell::Cell::new(0));
    let patterns = || subsequence(PATTERNS, 0..5);
    let cases = if crate::support::is_long_run() { 200 } else { 8 };
    let config = ProptestConfig { cases, failure_persistence: None, ..ProptestConfig::default() };
    let strategy = (patterns(), patterns(), prop::collection::vec(Attempt::any(), 40));
    let mut runner = TestRunner::new_with_rng(config, TestRunner::deterministic().new_rng());
    let result = runner.run(&strategy, |(read, write, attempts)| {
        prop_assert!(users() == *users_before.borrow());
        server.set_role("app", &read, &write);
        users_before.replace(users());
        let puts: Vec<_> = KEYS.iter().map(|key| json!({"request_put": pair(key, "secret")})).collect();
        server.root.call("kv/txn", json!({"success": puts})).unwrap();
        let (before, mut shown) = (server.content(), Vec::new());
        prop_assert_eq!(before.len(), KEYS.len(), "each key has its own file, and `/_spinney` has no key");
        for attempt in attempts {
            let (result, is_allowed) =
                (server.amy.call("kv/txn", attempt.request()), attempt.is_allowed(&read, &write));
            match &result {
                Ok(response) => {
                    prop_assert!(is_allowed, "{attempt:?}");
                    allowed_ranges.set(allowed_ranges.get() + usize::from(!attempt.end.is_empty()));
                    shown_keys(response, &mut shown);
                }
                // A range may have keys that this test does not know.
                Err(_) => prop_assert!(
                    result == denied() && (!is_allowed || !attempt.end.is_empty()),
                    "{attempt:?}"
                ),
            }
        }
        let after = server.content();
        let mut changed = before.keys().chain(after.keys()).filter(|key| before.get(*key) != after.get(*key));
        prop_assert!(changed.all(|key| allows(&write, key)) && shown.iter().all(|key| allows(&read, key)));
        Ok(())
    });
    result.unwrap();
    assert!(allowed_ranges.get() > 0, "{allowed_ranges:?}");

    server.root.call("kv/deleterange", range("\0", "\0")).unwrap();
    assert!(server.content().is_empty() && users() == *users_before.borrow());
    assert_eq!(server.amy.call("kv/range", range("\0", "\0")), denied());
}
