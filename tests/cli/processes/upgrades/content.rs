//! [`Content`]: everything that a release can store through its server, and the requests that read it back.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use spinney::Store;

use super::OldRelease;
use super::shops::write_shop;
use crate::processes::cluster::{json, url};
use crate::support::http_client::{Client, Response};
use crate::support::wait_until;

pub(super) const ROOT: &str = "root:secret";

/// A century, so that no key or lease with this TTL expires in a fixture.
const TTL_SECONDS: u64 = 100 * 365 * 24 * 3_600;

/// What a server responds, by request.
pub(super) type Reading = BTreeMap<String, Value>;

/// Fixtures contain this type as JSON, so a new field needs a default.
#[derive(Serialize, Deserialize)]
pub(super) struct Content {
    /// The release whose features are used: 11 for version 0.11.
    minor: u32,
    /// The programs of that release, which a fixture lacks.
    #[serde(skip)]
    old: Option<OldRelease>,
    batches: Vec<Batch>,
}

/// The writes of one call of [`Content::write`].
#[derive(Serialize, Deserialize)]
struct Batch {
    /// The name of its directory below `/data`, of its role and of its user.
    name: String,
    first_index: u64,
    lease: usize,
    /// A v3 revision at which its keys had other values.
    past_revision: Value,
    /// The directories of its shops.
    shops: Vec<String>,
}

impl Content {
    /// Enables authentication, and writes a batch that ends up in a snapshot, and one that stays in the log.
    /// `servers` are the members of a new store.
    pub(super) fn create(old: &OldRelease, servers: &[SocketAddr]) -> Self {
        let first = servers[0];
        succeed(first, None, "PUT", "/v2/auth/users/root", r#"{"user": "root", "password": "secret"}"#);
        if old.minor >= 11 {
            // Earlier releases give guests these permissions by themselves.
            let guest = json!({"role": "guest", "permissions": {"kv": {"read": ["*"], "write": ["*"]}}});
            succeed(first, None, "PUT", "/v2/auth/roles/guest", &guest.to_string());
        }
        succeed(first, None, "PUT", "/v2/auth/enable", "");

        let mut content = Self { minor: old.minor, old: Some(old.clone()), batches: Vec::new() };
        content.write(first, "snapshot");
        // The log of 0.1 always holds 64 MiB.
        if old.minor >= 2 {
            force_snapshot(servers)
        } else {
            fill_until_snapshot(servers, 1_000_000)
        }
        content.write(first, "log");
        content
    }

    /// Writes a batch with each kind of write that the release has, and returns the index of the first write.
    pub(super) fn write(&mut self, server: SocketAddr, name: &str) -> u64 {
        let first_index = self.write_keys(server, name);
        write_user(server, name);
        let lease = first_index as usize;
        let past_revision = if self.minor >= 3 { write_v3(server, name, lease) } else { Value::Null };
        if self.minor >= 10 {
            update_expiring_entry(server, name);
        }
        let shops = if self.minor >= 11 { self.write_shops(server, name) } else { Vec::new() };
        self.batches.push(Batch { name: name.to_owned(), first_index, lease, past_revision, shops });
        first_index
    }

    /// Writes a shop through a mirror of each version that is at hand, and returns their directories.
    fn write_shops(&self, server: SocketAddr, name: &str) -> Vec<String> {
        let old = self.old.as_ref().map(|old| (Some(old), "old_shop"));
        let write = |(release, shop)| {
            let dir = format!("/data/{name}/{shop}");
            write_shop(release, server, &dir);
            dir
        };
        old.into_iter().chain([(None, "new_shop")]).map(write).collect()
    }

    fn write_keys(&self, server: SocketAddr, name: &str) -> u64 {
        let dir = format!("/data/{name}");
        let send = |method, key: &str, form: &str| {
            succeed(server, None, method, &format!("/v2/keys{dir}/{key}"), form)["node"]["modifiedIndex"]
                .as_u64()
                .unwrap()
        };

        let first_index = send("PUT", "text", "value=first");
        send("PUT", "text", "value=second&prevValue=first");
        send("PUT", "empty", "value=");
        send("PUT", "gr%C3%BC%C3%9Fe", "value=%E4%B8%96%E7%95%8C%0A%00");
        send("PUT", "large", &format!("value={}", "0123456789".repeat(2_000)));
        send("PUT", "_hidden", "value=hidden");
        send("PUT", "deep/er/key", "value=deep");
        send("PUT", "directory", "dir=true");
        send("POST", "queue", "value=1");
        send("POST", "queue", "value=2");

        send("PUT", "deleted", "value=1");
        send("DELETE", "deleted?prevValue=1", "");
        send("PUT", "pruned/key", "value=1");
        send("DELETE", "pruned?recursive=true", "");

        send("PUT", "session", "value=1&ttl=600");
        send("PUT", "session", &format!("refresh=true&prevExist=true&ttl={TTL_SECONDS}"));
        send("PUT", "sessions", &format!("dir=true&ttl={TTL_SECONDS}"));
        send("PUT", "sessions/key", "value=1");
        send("PUT", "expired", "value=1&ttl=1");
        // Polling for the whole second would cost more CPU time than all other writes.
        std::thread::sleep(Duration::from_secs(1));
        let expired = format!("/v2/keys{dir}/expired?quorum=true");
        wait_until("a key expires", || request(server, None, "GET", &expired, "").head.status == 404);

        let bytes = if self.minor >= 3 {
            ("base64", STANDARD.encode([0xff, 0, 0x80]))
        } else {
            ("value", "text".to_owned())
        };
        let transaction = json!({
            "checks": [{"key": format!("{dir}/text"), "value": "second"}],
            "operations": [
                {"set": format!("{dir}/bytes"), bytes.0: bytes.1},
                {"set": format!("{dir}/text"), "value": "third"},
            ],
        });
        succeed(server, None, "POST", "/spinney/v1/txn", &transaction.to_string());
        if self.minor >= 2 {
            succeed(server, None, "POST", &format!("/spinney/v1/revert{dir}/text?index={first_index}"), "");
        }
        if self.minor >= 3 {
            succeed(server, Some(ROOT), "PUT", &format!("/v2/keys{dir}/noted"), "value=1&note=the+reason");
        }
        first_index
    }

    /// Reads the current state of all batches: keys with their indexes and deadlines, users, roles and leases.
    pub(super) fn read_state(&self, server: SocketAddr) -> Reading {
        let mut reading = Reading::new();
        let mut read = |user, method, target: &str, body: &str| {
            reading.insert(format!("{target} {body}"), stable(succeed(server, user, method, target, body)));
        };

        for Batch { name, lease, shops, .. } in &self.batches {
            let user = format!("{name}:password");
            read(None, "GET", &format!("/v2/keys/data/{name}?recursive=true&sorted=true&quorum=true"), "");
            read(None, "GET", &format!("/v2/keys/data/{name}/_hidden"), "");
            read(Some(ROOT), "GET", "/v2/auth/enable", "");
            read(Some(ROOT), "GET", &format!("/v2/auth/users/{name}"), "");
            read(Some(ROOT), "GET", &format!("/v2/auth/roles/{name}"), "");

            for shop in shops {
                read(None, "GET", &format!("/v2/keys{shop}/users/_secrets?sorted=true"), "");
            }

            // The password and the permissions are in force.
            let text = format!("/v2/keys/data/{name}/text");
            succeed(server, Some(&user), "GET", &text, "");
            assert_eq!(request(server, Some(&user), "PUT", &text, "value=1").head.status, 401);
            assert_eq!(request(server, Some(&format!("{name}:wrong")), "GET", &text, "").head.status, 401);

            if self.minor >= 3 {
                read(None, "POST", "/v3/kv/range", &range(&format!("/data/{name}/"), &Value::Null));
                read(None, "POST", "/v3/kv/range", &range(&format!("{name}-"), &Value::Null));
                read(None, "POST", "/v3/lease/timetolive", &json!({"ID": lease, "keys": true}).to_string());
            }
        }
        reading
    }

    /// Reads the state, and the past of all batches: changes, edits and v3 revisions.
    pub(super) fn read_all(&self, server: SocketAddr) -> Reading {
        let mut reading = self.read_state(server);
        let mut read = |method, target: &str, body: &str| {
            reading.insert(format!("{target} {body}"), stable(succeed(server, None, method, target, body)));
        };

        for Batch { name, first_index, past_revision, .. } in &self.batches {
            // The filler of 0.1 is too large for the history.
            if self.minor >= 2 || *name == self.batches.last().unwrap().name {
                read(
                    "GET",
                    &format!("/v2/keys/data/{name}?wait=true&recursive=true&waitIndex={first_index}"),
                    "",
                );
            }
            if self.minor >= 2 {
                read("GET", &format!("/spinney/v1/history/data/{name}?recursive=true"), "");
            }
            if self.minor >= 3 {
                read("GET", &format!("/spinney/v1/history/data/{name}?recursive=true&edits=true"), "");
                read("POST", "/v3/kv/range", &range(&format!("{name}-"), past_revision));
            }
        }

        for edits in reading.values_mut().filter_map(|response| response.get_mut("edits")) {
            *edits = without_ttls(edits);
        }
        reading
    }
}

/// Returns the `edits` by their indexes, without the changes of keys with a TTL. This version records such changes when it
/// replays a log, and earlier ones did not.
fn without_ttls(edits: &Value) -> Value {
    let has_ttl =
        |change: &Value| ["node", "prevNode"].iter().any(|side| change[side]["expiration"].is_string());
    let mut kept = serde_json::Map::new();
    for mut edit in edits.as_array().unwrap().clone() {
        let changes = edit["changes"].as_array_mut().unwrap();
        changes.retain(|change| !has_ttl(change));
        if !changes.is_empty() {
            kept.insert(edit["index"].to_string(), edit);
        }
    }
    kept.into()
}

/// Writes until each of `servers`, which run with `LIMITS`, has saved a snapshot with all earlier writes.
pub(super) fn force_snapshot(servers: &[SocketAddr]) {
    fill_until_snapshot(servers, 30_000);
}

fn fill_until_snapshot(servers: &[SocketAddr], value_bytes: usize) {
    // The TTL keeps the filler out of the edit history.
    let form = format!("ttl={TTL_SECONDS}&value={}", "x".repeat(value_bytes));
    let fill = || succeed(servers[0], None, "PUT", "/v2/keys/filler", &form);
    let written = metric(servers[0], "spinney_applied_index");
    let is_saved = (0..500).any(|_| {
        fill();
        servers.iter().all(|&server| metric(server, "spinney_saved_index") >= written)
    });
    assert!(is_saved, "there is no snapshot up to {written}");
    succeed(servers[0], None, "DELETE", "/v2/keys/filler", "");
}

fn write_user(server: SocketAddr, name: &str) {
    let role =
        json!({"role": name, "permissions": {"kv": {"read": [format!("/data/{name}/*")], "write": []}}});
    succeed(server, Some(ROOT), "PUT", &format!("/v2/auth/roles/{name}"), &role.to_string());
    let user = json!({"user": name, "password": "password", "roles": [name]});
    succeed(server, Some(ROOT), "PUT", &format!("/v2/auth/users/{name}"), &user.to_string());
}

/// Writes keys that are no paths, and a lease. Returns a revision at which the keys had other values.
fn write_v3(server: SocketAddr, name: &str, lease: usize) -> Value {
    let send = |method: &str, body: Value| {
        succeed(server, None, "POST", &format!("/v3/{method}"), &body.to_string())
    };
    let key = |suffix: &str| STANDARD.encode(format!("{name}-{suffix}"));
    let put = |suffix, value: &[u8]| json!({"key": key(suffix), "value": STANDARD.encode(value)});

    // A new cluster enables v3 in the background.
    let probe = range("/", &Value::Null);
    wait_until("v3 is on", || request(server, None, "POST", "/v3/kv/range", &probe).head.status == 200);

    send("kv/put", put("deleted", b"1"));
    let past = send("kv/put", put("changed", b"first"));
    send("kv/deleterange", json!({"key": key("deleted")}));
    let puts = [put("changed", b"second"), put("bytes", &[0xff, 0])].map(|put| json!({"requestPut": put}));
    send("kv/txn", json!({"success": puts}));

    send("lease/grant", json!({"ID": lease, "TTL": TTL_SECONDS}));
    send("kv/put", json!({"key": key("leased"), "value": "MQ==", "lease": lease}));
    send("lease/keepalive", json!({"ID": lease}));
    past["header"]["revision"].clone()
}

/// Makes the server log a write that keeps a deadline. Only the library has that write.
fn update_expiring_entry(server: SocketAddr, name: &str) {
    let store = Store::connector([url(server)]).request_timeout(Duration::from_secs(60)).connect().unwrap();
    let logins = store.table::<Vec<u8>>(format!("/data/{name}/logins")).unwrap();
    let logins = logins.with_ttl(Duration::from_secs(TTL_SECONDS));
    logins.insert("a", &vec![0]).wait().unwrap();
    // A server of 0.10 refuses the write until it has heard from all members.
    wait_until("the update", || logins.update("a", |list| *list = Some(vec![1, 2])).wait().is_ok());
}

/// Returns a v3 request for the keys that begin with `prefix`.
fn range(prefix: &str, revision: &Value) -> String {
    let end = [prefix.as_bytes(), &[0xff]].concat();
    let mut request = json!({"key": STANDARD.encode(prefix), "range_end": STANDARD.encode(end)});
    if !revision.is_null() {
        request["revision"] = revision.clone();
    }
    request.to_string()
}

/// Removes what differs between two responses about the same data: the time that is left, and the state of the server.
fn stable(mut value: Value) -> Value {
    match &mut value {
        Value::Object(fields) => {
            fields.retain(|name, _| !["ttl", "TTL", "header"].contains(&name.as_str()));
            fields.values_mut().for_each(|field| *field = stable(field.take()));
        }
        Value::Array(items) => items.iter_mut().for_each(|item| *item = stable(item.take())),
        _ => {}
    }
    value
}

/// Removes the deadlines, which a restore may move.
pub(super) fn without_deadlines(reading: &Reading) -> Reading {
    fn strip(value: &mut Value) {
        match value {
            Value::Object(fields) => {
                if let Some(expiration) = fields.get_mut("expiration") {
                    *expiration = json!("some time");
                }
                fields.values_mut().for_each(strip);
            }
            Value::Array(items) => items.iter_mut().for_each(strip),
            _ => {}
        }
    }
    let mut reading = reading.clone();
    reading.values_mut().for_each(strip);
    reading
}

/// Checks that `actual` has exactly the responses of `expected`.
#[track_caller]
pub(super) fn assert_same(expected: &Reading, actual: &Reading) {
    let mut differences = Vec::new();
    find_differences("", &json!(expected), &json!(actual), &mut differences);
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

fn find_differences(path: &str, expected: &Value, actual: &Value, found: &mut Vec<String>) {
    match (expected, actual) {
        (Value::Object(old), Value::Object(new)) => {
            for name in old.keys().chain(new.keys().filter(|name| !old.contains_key(*name))) {
                find_differences(&format!("{path}.{name}"), &expected[name], &actual[name], found);
            }
        }
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => {
            for (position, (old, new)) in old.iter().zip(new).enumerate() {
                find_differences(&format!("{path}[{position}]"), old, new, found);
            }
        }
        _ if expected != actual => {
            found.push(format!("{path}: was {:.300}, is {:.300}", expected.to_string(), actual.to_string()));
        }
        _ => {}
    }
}

pub(super) fn metric(server: SocketAddr, name: &str) -> u64 {
    let metrics = request(server, None, "GET", "/metrics", "").text();
    let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.unwrap_or_else(|| panic!("{name} is not in {metrics}")).parse().unwrap()
}

/// Sends a request that must succeed, and returns the body of its response.
#[track_caller]
pub(super) fn succeed(
    server: SocketAddr,
    user: Option<&str>,
    method: &str,
    target: &str,
    body: &str,
) -> Value {
    let response = request(server, user, method, target, body);
    assert!(matches!(response.head.status, 200 | 201), "{method} {target}: {}", response.text());
    json(&response)
}

/// Sends a request as `user`, which is `NAME:PASSWORD`, or else as a guest.
fn request(server: SocketAddr, user: Option<&str>, method: &str, target: &str, body: &str) -> Response {
    let login = user.map(|user| format!("Basic {}", STANDARD.encode(user)));
    let content_type =
        if body.starts_with('{') { "application/json" } else { "application/x-www-form-urlencoded" };
    let mut headers = vec![("Content-Type", content_type)];
    headers.extend(login.as_deref().map(|login| ("Authorization", login)));

    let mut client = Client::new(server).unwrap();
    client.send(method, target, &headers, Some(body.as_bytes())).unwrap();
    client.read_response(method).unwrap()
}
