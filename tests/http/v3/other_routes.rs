//! A seeded test of permissions: if the v3 API has enabled authentication, no other route gives more than that API.
//!
//! Each key gets a value that names it. The v3 API tells which keys the user may read and write. No response may
//! contain the value of any other key, and no request may change one.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};
use spinney::Store;
use spinney::http::Running;

use super::requests::{key, merged, range};
use crate::harness::{call_as, manage};
use crate::support::v3_client::{Client, b64};
use crate::support::{Random, is_long_run, seeds};

struct Site {
    store: Store,
    address: SocketAddr,
    root: Client,
    amy: Client,
    _running: Running,
}

fn basic(name: &str) -> String {
    format!("Basic {}", b64(format!("{name}:{name}")))
}

fn value_of(name: &str) -> String {
    format!("secret{}.", name.replace('/', "-"))
}

impl Site {
    fn start() -> Self {
        let (store, _running, address) = super::serve();
        manage(address, "roles/app", json!({"role": "app"}));
        manage(address, "users/root", json!({"user": "root", "password": "root"}));
        manage(address, "users/amy", json!({"user": "amy", "password": "amy", "roles": ["app"]}));
        let [root, amy] =
            ["root", "amy"].map(|name| Client::grpc(address).with("authorization", &basic(name)));
        root.call("auth/enable", json!({})).unwrap();
        Self { store, address, root, amy, _running }
    }

    /// Gives amy a permission for the key `name`, or to the prefix if `name` ends with a slash.
    fn grant(&self, kind: &str, name: &str) {
        let keys = name.strip_suffix('/').map_or_else(|| key(name), |top| range(name, format!("{top}0")));
        let permission = merged(keys, json!({"permType": kind}));
        self.root.call("auth/role/grant", json!({"name": "app", "perm": permission})).unwrap();
    }

    fn send(&self, request: &str, body: Value) -> (u16, Value) {
        let (method, target) = request.split_once(' ').unwrap();
        call_as(self.address, &basic("amy"), method, target, Some(body).filter(|body| !body.is_null()))
    }

    fn connector(&self) -> spinney::Connector {
        Store::connector([format!("http://{}", self.address)]).user("amy", "amy")
    }

    /// Sends a request, and returns its response. A review is also confirmed.
    fn response_to(&self, request: &str, body: Value) -> String {
        let (_, response) = self.send(request, body.clone());
        let Some(token) = response.get("token") else { return response.to_string() };
        format!("{response} {}", self.send(request, merged(body, json!({"confirm": token}))).1)
    }

    /// Tries all requests on the keys `top` and `top/a`. Returns how many responses have shown a readable value.
    fn run_round(&self, top: &str, has_child: bool, random: &mut Random) -> usize {
        let names = [top.to_owned(), format!("{top}/a")];
        let may = |method| names.each_ref().map(|name| self.amy.call(method, key(name)).is_ok());
        let may_read = may("kv/range");
        let may_write = may("kv/deleterange");
        let stored =
            || names.each_ref().map(|name| self.root.call("kv/range", key(name)).unwrap()["kvs"].take());

        // The history gets both places of the key `top`: a file, and a hidden file in the directory.
        let fill = |count: usize| {
            let _ = self.store.remove(top).recursive().send();
            for name in &names[..count] {
                self.root.put_key(name, &value_of(name));
            }
            self.store.index().get()
        };
        let earlier = [fill(1), fill(2)][random.below(2) as usize];
        let mirror = self.connector().mirror(top).connect();
        let mirror = mirror.or_else(|_| self.connector().mirror_nothing().connect()).unwrap();

        let mut shown = 0;
        let mut before = None;
        let mut check = |context: &str, send: &dyn Fn() -> String| {
            let old = before.take().unwrap_or_else(|| {
                fill(1 + usize::from(has_child));
                stored()
            });
            let index = self.store.index();
            let response = send();
            let new = if self.store.index() == index { before.insert(old.clone()).clone() } else { stored() };
            for (number, name) in names.iter().enumerate() {
                let is_shown = response.contains(&value_of(name));
                assert!(may_read[number] || !is_shown, "{context} shows {name}: {response}");
                assert!(may_write[number] || old[number] == new[number], "{context} changes {name}");
                shown += usize::from(is_shown);
            }
        };

        for suffix in random.shuffled(&["", "/", "/a", "/_%value"]) {
            let path = &format!("{top}{suffix}");
            for (request, body) in requests(path, earlier) {
                check(&format!("{request} {body}"), &|| self.response_to(&request, body.clone()));
            }
            for (number, call) in MIRROR_CALLS.iter().enumerate() {
                check(&format!("call {number} of a mirror at {path}"), &|| call(&mirror, path, earlier));
            }
        }
        shown
    }
}

/// Returns a request of each kind for `path`. `earlier` is an index at which the keys have existed.
fn requests(path: &str, earlier: u64) -> Vec<(String, Value)> {
    let url = path.replace('%', "%25");
    let plain = [
        format!("GET /v2/keys{url}?hidden=true"),
        format!("GET /v2/keys{url}?hidden=true&recursive=true"),
        format!("PUT /v2/keys{url}?value=x"),
        format!("PUT /v2/keys{url}?value=x&prevValue=y"),
        format!("PUT /v2/keys{url}?value=x&prevExist=true"),
        format!("PUT /v2/keys{url}?refresh=true&ttl=9999"),
        format!("PUT /v2/keys{url}?dir=true"),
        format!("DELETE /v2/keys{url}"),
        format!("DELETE /v2/keys{url}?prevValue=y"),
        format!("DELETE /v2/keys{url}?recursive=true"),
        format!("GET /spinney/v1/history{url}?recursive=true"),
        format!("GET /spinney/v1/history{url}?recursive=true&hidden=true&edits=true"),
        format!("GET /spinney/v1/history{url}?hidden=true&index={earlier}"),
        format!("POST /spinney/v1/revert{url}?index={earlier}&dry_run=true"),
        format!("POST /spinney/v1/revert{url}?index={earlier}"),
        format!("GET /spinney/v1/nodes{url}"),
        format!("GET /spinney/v1/nodes{url}?index={earlier}"),
        format!("GET /spinney/v1/search{url}?q=secret"),
        format!("GET /spinney/v1/edits{url}"),
    ];
    let transactions = [
        json!({"operations": [{"set": path, "value": "x"}]}),
        json!({"operations": [{"remove": path, "recursive": true}]}),
        json!({"operations": [], "checks": [{"key": path, "value": "y"}]}),
        json!({"operations": [], "checks": [{"key": path, "value": "y"}], "dry_run": true}),
    ];
    let copy = format!("/own/{earlier}-{}", path.len());
    let intents = [
        json!({"copy": {"from": path, "to": copy}}),
        json!({"rename": {"from": path, "to": format!("{copy}-renamed")}}),
        json!({"revert": {"key": path, "index": earlier}}),
        json!({"drafts": [{"key": path, "kind": "set", "content": {"value": "x"}}]}),
    ];

    let mut all = Vec::from(plain.map(|request| (request, Value::Null)));
    all.extend(transactions.map(|body| ("POST /spinney/v1/txn".to_owned(), body)));
    all.extend(intents.map(|intent| ("POST /spinney/v1/review".to_owned(), json!({"intent": intent}))));
    all
}

/// Calls a mirror with a key and an earlier index, and prints the result.
type MirrorCall = fn(&Store, &str, u64) -> String;

const MIRROR_CALLS: &[MirrorCall] = &[
    |mirror, key, _| print_tree(mirror.get_latest(key).ok()),
    |mirror, key, _| print_tree(mirror.get(key).ok()),
    |mirror, key, earlier| print_tree(mirror.get_at(key, earlier).ok().flatten()),
    |mirror, key, _| format!("{:?}", mirror.edits(key).wait()),
    |mirror, key, _| format!("{:?}", mirror.set(key, "x")),
    |mirror, key, _| format!("{:?}", mirror.put(key).value("x").if_value("y").send()),
    |mirror, key, _| format!("{:?}", mirror.put(key).value("x").if_index(1_u64).send()),
    |mirror, key, _| format!("{:?}", mirror.put(key).refresh().ttl(Duration::from_secs(9_999)).send()),
    |mirror, key, _| format!("{:?}", mirror.remove(key).recursive().send()),
    |mirror, key, earlier| format!("{:?}", mirror.revert(key, earlier).wait()),
];

fn print_tree(top: Option<spinney::Node>) -> String {
    format!("{top:?} {:?}", Vec::from_iter(top.iter().flat_map(spinney::Node::descendants_with_hidden)))
}

#[test]
fn no_response_shows_and_no_request_changes_more_than_v3_allows() {
    const KINDS: [Option<&str>; 4] = [None, Some("READ"), Some("WRITE"), Some("READWRITE")];

    let site = Site::start();
    site.grant("READWRITE", "/own/");
    let mut shown = 0;
    // The first 32 seeds cover all pairs of permissions for the key and for the prefix, with and without a child.
    for seed in seeds(0..if is_long_run() { 32 } else { 3 }) {
        let top = format!("/seed{seed}");
        let number = seed as usize;
        for (kind, name) in
            [(KINDS[number / 8 % 4], top.clone()), (KINDS[3 - number / 2 % 4], format!("{top}/"))]
        {
            if let Some(kind) = kind {
                site.grant(kind, &name);
            }
        }
        shown += site.run_round(&top, number & 1 == 0, &mut Random::new(seed + 1));
    }
    assert!(shown > 0, "not even readable values were found");
}

#[test]
fn a_watch_of_a_prefix_skips_the_key_of_the_same_name() {
    let site = Site::start();
    site.grant("READ", "/team/");
    let target =
        format!("/v2/keys/team/?wait=true&recursive=true&waitIndex={}", site.store.index().get() + 1);
    let mut live = crate::support::http_client::Client::new(site.address).unwrap();
    live.send("GET", &target, &[("Authorization", &basic("amy"))], None).unwrap();
    assert_eq!(live.head().unwrap().status, 200);

    site.root.put_key("/team", "hidden");
    site.root.put_key("/team/a", "shown");
    let event: Value = serde_json::from_slice(&live.chunk().unwrap().unwrap()).unwrap();
    assert_eq!(event["node"]["value"], "shown");
    assert_eq!(site.send(&format!("GET {target}"), Value::Null).1, event);
}

#[test]
fn the_permission_for_a_prefix_still_allows_working_with_its_directory() {
    let site = Site::start();
    site.grant("READWRITE", "/team/");
    for (request, status) in [
        ("PUT /v2/keys/team/?value=x", 401),
        ("PUT /v2/keys/team/?dir=true&ttl=9999", 401),
        ("PUT /v2/keys/team/?dir=true", 201),
        ("POST /v2/keys/team/?value=x", 201),
        ("GET /v2/keys/team/", 200),
        ("DELETE /v2/keys/team/?recursive=true", 200),
    ] {
        assert_eq!(site.send(request, Value::Null).0, status, "{request}");
    }

    site.root.put_key("/team", "own");
    site.root.put_key("/team/a", "1");
    let mirror = site.connector().mirror("/team").connect().unwrap();
    mirror.txn().check_unchanged("/team", &mirror.view()).set("/team/a", "2").commit().unwrap();

    site.grant("READ", "/team");
    crate::support::wait_until("the mirror gets the value", || {
        mirror.get("/team/_%value").is_ok_and(|own| own.text() == Some("own"))
    });
}

#[test]
fn a_user_who_may_only_write_can_write_but_not_test_a_guess() {
    let site = Site::start();
    site.grant("WRITE", "/inbox/");
    let written = site.store.set("/inbox/a", "old").unwrap().index().get();
    assert_eq!(site.send("PUT /v2/keys/inbox/a?value=x&prevValue=old", Value::Null).0, 401);

    if cfg!(feature = "ui") {
        let review =
            |draft| site.response_to("POST /spinney/v1/review", json!({"intent": {"drafts": [draft]}}));
        let draft = |value| json!({"key": "/inbox/a", "kind": "set", "content": {"value": value}});
        assert!(review(draft("old")).contains(r#""done":false"#));
        let saved = review(merged(draft("new"), json!({"seen": {"index": written, "modified": written}})));
        assert!(saved.contains("prevNode") && !saved.contains("old"), "{saved}");
    }

    let (_, change) = site.send("PUT /v2/keys/inbox/a?value=x", Value::Null);
    assert_eq!([&change["node"]["value"], &change["prevNode"]["value"]], ["x", ""]);
}

#[test]
fn a_mirror_that_may_only_write_renews_a_key_without_seeing_it() {
    const TTL: Duration = Duration::from_secs(9_999);

    let site = Site::start();
    site.grant("WRITE", "/alive");
    site.grant("WRITE", "/alive/");
    site.store.set("/alive", "hidden").unwrap();
    let mirror = site.connector().mirror_nothing().connect().unwrap();
    let renewal = mirror.put("/alive").refresh().ttl(TTL).send().unwrap();
    assert!(renewal.node.value().is_empty() && renewal.prev_node.as_ref().unwrap().value().is_empty());
    let stored = site.store.get("/alive").unwrap();
    assert!(stored.deadline().is_some() && stored.text() == Some("hidden"));

    // A mirror that follows the key could have it in a lease, which needs the value.
    site.grant("READWRITE", "/alive/");
    let mirror = site.connector().mirror("/alive").connect().unwrap();
    let renewal = mirror.put("/alive").refresh().ttl(TTL).send();
    assert!(matches!(renewal, Err(spinney::Error::Unauthorized { .. })), "{renewal:?}");
}
