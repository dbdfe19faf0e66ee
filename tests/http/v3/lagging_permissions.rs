//! A seeded test of permissions: each kind of request goes to a member that has missed a change of users or roles.
//!
//! The change is acknowledged before the requests are sent, so each must get the verdict of the new permissions. No
//! response may contain a value that those permissions do not allow reading.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};
use spinney::testing::Cluster;
use spinney::{Error, Store};

use super::requests::{key, pair};
use crate::harness::{self, call_as, manage};
use crate::support::v3_client::b64;
use crate::support::{Random, is_long_run, seeds, wait_until, with_quick_sizes};

const AMY: &str = "/_spinney/auth/users/amy";

/// The value of `/app/secret`.
const SECRET: &str = "classified";

/// Time for the requests to reach the lagging member. If they take longer, the round passes and proves less.
const LAG: Duration = Duration::from_millis(60);

/// A state of the users and roles, as it concerns the user `amy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Setup {
    Disabled,
    HoldsRoot,
    HoldsRole,
    /// The role may only write, and the rules of the v3 API apply.
    WritesOnly,
    RoleIsEmpty,
    HoldsNoRole,
    OtherPassword,
    Removed,
}

impl Setup {
    fn allows_administration(self) -> bool {
        matches!(self, Self::Disabled | Self::HoldsRoot)
    }

    fn allows_keys(self) -> bool {
        self.allows_administration() || self == Self::HoldsRole
    }

    fn allows_login(self) -> bool {
        !matches!(self, Self::OtherPassword | Self::Removed)
    }

    /// Writes only the records that differ, so that a write has to notice the change of each single record.
    fn establish(self, store: &Store, hash: &str) {
        let roles = match self {
            Self::HoldsRoot => json!(["root"]),
            Self::HoldsNoRole | Self::Disabled => json!([]),
            _ => json!(["app"]),
        };
        let hash = if self == Self::OtherPassword { "other" } else { hash };
        let user = json!({"user": "amy", "password": hash, "roles": roles});
        let patterns = if self == Self::RoleIsEmpty { json!([]) } else { json!(["/app*"]) };
        let readable = if self == Self::WritesOnly { json!([]) } else { patterns.clone() };
        let role = json!({"role": "app", "permissions": {"kv": {"read": readable, "write": patterns}}});

        for (key, record) in [
            (AMY, if self == Self::Removed { None } else { Some(user.to_string()) }),
            ("/_spinney/auth/roles/app", Some(role.to_string())),
            ("/_spinney/auth/enabled", Some((self != Self::Disabled).to_string())),
            ("/_spinney/auth/no-guests", (self == Self::WritesOnly).then(String::new)),
        ] {
            wait_until("the record is written", || match (store.get_latest(key), &record) {
                (Ok(node), Some(record)) if node.text() == Some(record) => true,
                (Err(Error::KeyNotFound { .. }), None) => true,
                (_, Some(record)) => store.set(key, record.as_str()).is_ok(),
                (_, None) => store.delete(key).is_ok(),
            });
        }
    }
}

/// Returns a request of each kind that needs the permissions for `/app`. Writes go below `dir`.
fn key_requests(dir: &str) -> Vec<(String, Value)> {
    let v3 = |method: &str, body| (format!("POST /v3/{method}"), body);
    let plain = |request: &str| (request.to_owned(), Value::Null);
    vec![
        plain("GET /v2/keys/app/secret?quorum=true"),
        plain("GET /spinney/v1/history/app/secret?quorum=true"),
        plain(&format!("PUT /v2/keys{dir}/v2?value=1")),
        plain(&format!("PUT /v2/keys{dir}/guarded/v2?value=1")),
        plain(&format!("POST /v2/keys{dir}/queue?value=1")),
        plain("POST /spinney/v1/tasks/app/mail?retry_failed=true"),
        (
            "POST /spinney/v1/txn".to_owned(),
            json!({"operations": [{"set": format!("{dir}/txn"), "value": "1"}]}),
        ),
        (
            "POST /spinney/v1/review".to_owned(),
            json!({"intent": {"copy": {"from": "/app/secret", "to": format!("{dir}/copy")}}}),
        ),
        v3("kv/range", key("/app/secret")),
        v3("kv/txn", json!({"compare": [key("/app/secret")]})),
        v3("kv/put", pair(format!("{dir}/v3"), "1")),
        v3("kv/put", pair(format!("{dir}/guarded/v3"), "1")),
        v3("kv/deleterange", key("/app/missing")),
        v3("lease/grant", json!({"TTL": 3_600})),
        v3("lease/keepalive", json!({"ID": 1})),
        v3("lock/lock", json!({"name": b64(format!("{dir}/lock"))})),
        v3("election/campaign", json!({"name": b64(format!("{dir}/election"))})),
    ]
}

/// Returns writes below `dir` whose responses describe the previous values.
fn overwriting_requests(dir: &str) -> Vec<(String, Value)> {
    let set = json!({"operations": [{"set": format!("{dir}/txn"), "value": "1"}]});
    vec![
        (format!("PUT /v2/keys{dir}/put?value=1"), Value::Null),
        (format!("DELETE /v2/keys{dir}/delete"), Value::Null),
        ("POST /spinney/v1/txn".to_owned(), set),
    ]
}

/// Returns a request of each kind that needs the role `root`.
fn administrative_requests(name: &str) -> Vec<(String, Value)> {
    vec![
        ("GET /spinney/v1/snapshot".to_owned(), Value::Null),
        ("DELETE /v2/members/abcdef".to_owned(), Value::Null),
        (format!("PUT /v2/auth/roles/{name}"), json!({"role": name})),
        ("POST /v3/auth/role/add".to_owned(), json!({"name": format!("{name}-v3")})),
        ("POST /v3/auth/user/list".to_owned(), json!({})),
    ]
}

/// Sends a request as `amy`, and returns whether it was allowed. Returns `None` if an election got in the way.
fn is_allowed(address: SocketAddr, request: &str, body: Value, setup: Setup) -> Option<bool> {
    let (method, target) = request.split_once(' ').unwrap();
    let body = if body.is_null() { None } else { Some(body) };
    let (status, response) = call_as(address, &format!("Basic {}", b64("amy:amy")), method, target, body);
    let text = response.to_string();
    assert!(!text.contains("argon2") && !text.contains("_spinney"), "{request}: {text}");
    let shows_secret = text.contains(SECRET) || text.contains(&b64(SECRET));
    assert!(setup.allows_keys() || !shows_secret, "{setup:?}: {request}: {text}");

    let refusals = ["Insufficient credentials", "permission denied", "authentication failed"];
    if refusals.iter().any(|refusal| text.contains(refusal)) {
        return Some(false);
    }
    if status >= 500 || response["error"].is_object() {
        return None;
    }
    assert!(status < 300 || text.contains("No such member"), "{request}: {status} {text}");
    Some(true)
}

/// Reads and writes through a mirror, and checks the verdicts and the order of the writes.
fn check_mirror(mirror: &Store, dir: &str, expected: bool, context: &str) {
    let writes: Vec<_> = (0..5).map(|n| mirror.put(format!("{dir}/mirror")).value(n).submit()).collect();
    let read = mirror.get_latest("/app/secret").map(|node| node.modified());
    let writes = writes.into_iter().map(|write| write.wait().map(|change| change.index()));

    let mut indexes = Vec::new();
    for result in [read].into_iter().chain(writes) {
        match result {
            Ok(index) if expected => indexes.push(index),
            Err(Error::Unauthorized { .. }) if !expected => {}
            Err(Error::Unavailable { .. }) => {}
            result => panic!("{context}: the mirror got {result:?}"),
        }
    }
    assert!(indexes.is_sorted(), "{context}: {indexes:?}");
}

struct LaggingCluster {
    cluster: Cluster,
    addresses: [SocketAddr; 3],
    /// The hash of amy's password.
    hash: String,
    /// Number of requests that were either allowed or refused.
    verdicts: AtomicUsize,
}

impl LaggingCluster {
    /// Changes the permissions from `before` to `after` while a follower is partitioned, and sends it all requests.
    fn run_round(&self, name: &str, before: Setup, after: Setup, random: &mut Random) {
        let context = &format!("{name}, from {before:?} to {after:?}");
        let dir = &format!("/app/{name}");
        let leader = self.cluster.leader().unwrap_or_default();
        let lagging = (leader + 1 + random.below(2) as usize) % 3;
        let store = self.cluster.store(leader);
        let address = self.addresses[lagging];

        let queue = store.queue::<u32>("/app/mail").unwrap();
        wait_until("the queue exists", || queue.task(&1).id("only").push().wait().is_ok());

        let old = &format!("{dir}-old");
        for name in ["put", "delete", "txn"] {
            wait_until("the old value is written", || store.set(format!("{old}/{name}"), SECRET).is_ok());
        }

        // This read lets the follower catch up, and cache its verdict on the password.
        before.establish(&store, &self.hash);
        is_allowed(address, "GET /v2/keys/app/secret?quorum=true", Value::Null, before);
        let _guard =
            self.cluster.store(lagging).guard(format!("{dir}/guarded"), |_| Ok::<(), String>(())).wait();
        let mut mirror = None;
        if before.allows_login() && after.allows_login() && after != Setup::WritesOnly {
            mirror = Store::connector([format!("http://{address}")])
                .mirror_nothing()
                .user("amy", "amy")
                .connect()
                .ok();
        }

        self.cluster.isolate(&[lagging]);
        after.establish(&store, &self.hash);
        let revert = (format!("POST /spinney/v1/revert/app/secret?index={}", store.index()), Value::Null);
        let writes_only = after == Setup::WritesOnly;
        let guess = ("PUT /v2/keys/app/secret?prevValue=guess".to_owned(), Value::Null);
        let groups = [
            (if writes_only { vec![guess] } else { key_requests(dir) }, after.allows_keys()),
            (overwriting_requests(old), after.allows_keys() || writes_only),
            (vec![revert], after.allows_keys()),
            (vec![("POST /v3/lease/leases".to_owned(), json!({}))], after.allows_login()),
            (vec![("POST /v3/lease/timetolive".to_owned(), json!({"ID": 1}))], after.allows_login()),
            (administrative_requests(name), after.allows_administration()),
        ];
        thread::scope(|scope| {
            for (requests, expected) in groups {
                for (request, body) in requests {
                    scope.spawn(move || self.expect(address, &request, body, after, expected, context));
                }
            }
            if let Some(mirror) = &mirror {
                scope.spawn(move || check_mirror(mirror, dir, after.allows_keys(), context));
            }
            thread::sleep(LAG);
            self.cluster.heal();
        });

        // The page reads locally, so the new permissions apply to it once the member has caught up.
        wait_until("the member catches up", || self.cluster.store(lagging).latest().wait().is_ok());
        self.expect(
            address,
            "GET /spinney/v1/nodes/app/secret",
            Value::Null,
            after,
            after.allows_keys(),
            context,
        );
        if !after.allows_keys() {
            assert!(self.cluster.store(lagging).get(dir).is_err(), "{context}: a refused write was applied");
        }
    }

    fn expect(
        &self,
        address: SocketAddr,
        request: &str,
        body: Value,
        setup: Setup,
        expected: bool,
        context: &str,
    ) {
        if let Some(was_allowed) = is_allowed(address, request, body, setup) {
            assert_eq!(was_allowed, expected, "{context}: {request}");
            self.verdicts.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Lets a server hash amy's password.
fn hash_of_password() -> String {
    let (store, _running, address) = super::serve();
    manage(address, "users/amy", json!({"user": "amy", "password": "amy"}));
    let record: Value = serde_json::from_slice(store.get(AMY).unwrap().value()).unwrap();
    record["password"].as_str().unwrap().to_owned()
}

#[test]
fn each_request_gets_the_verdict_of_the_latest_permissions() {
    use Setup::*;

    let cluster = Cluster::start_with(3, with_quick_sizes).unwrap();
    for member in 0..3 {
        wait_until("v3 is enabled", || cluster.store(member).enable_v3().is_ok());
    }
    wait_until("the secret is written", || cluster.store(0).set("/app/secret", SECRET).is_ok());
    let servers = [0, 1, 2].map(|member| harness::serve(&cluster.store(member)).0);
    let addresses = servers.each_ref().map(|server| server.addresses()[0]);
    let cluster =
        LaggingCluster { cluster, addresses, hash: hash_of_password(), verdicts: AtomicUsize::new(0) };

    for seed in seeds(0..if is_long_run() { 4 } else { 1 }) {
        let mut random = Random::new(seed + 1);
        let allowing = random.shuffled(&[Disabled, HoldsRoot, HoldsRole]);
        let refusing = random.shuffled(&[RoleIsEmpty, HoldsNoRole, OtherPassword, Removed]);
        // Each seed withdraws, grants and keeps the permissions, and changes only a role and only the flag.
        let changes = [
            (allowing[0], refusing[0]),
            (refusing[1], allowing[1]),
            (allowing[1], allowing[2]),
            (HoldsRole, RoleIsEmpty),
            (RoleIsEmpty, HoldsRole),
            (Disabled, HoldsNoRole),
            (HoldsRole, WritesOnly),
        ];
        for (round, (before, after)) in random.shuffled(&changes).into_iter().enumerate() {
            cluster.run_round(&format!("seed{seed}-round{round}"), before, after, &mut random);
        }
    }
    assert!(cluster.verdicts.load(Ordering::Relaxed) > 50, "most requests have failed for other reasons");
}
