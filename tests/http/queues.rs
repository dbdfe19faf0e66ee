//! `/spinney/v1/queues`, `/spinney/v1/tasks`, and the gauges of queues.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use spinney::Store;
use spinney::http::Running;
use spinney::queue::{Claim, Queue};
use spinney::settings::Secret;

use crate::harness::{basic, call_as, manage, serve};
use crate::support::http_client::Client;

/// Longer than any stall of the machine.
const LONG: Duration = Duration::from_secs(3_600);

struct Served {
    store: Store,
    address: SocketAddr,
    _running: Running,
}

impl Served {
    fn start() -> Self {
        let store = Store::in_memory();
        let (running, address) = serve(&store);
        Self { store, address, _running: running }
    }

    fn queue(&self, dir: &str) -> Queue<String> {
        self.store.queue(dir).unwrap().with_claim_ttl(LONG)
    }

    /// Fills the queue `dir` with one task in each state, which is also its id. Returns the claim of the running one.
    fn fill(&self, dir: &str) -> Claim<String> {
        let queue = self.queue(dir);
        self.push_failed(&queue, "failed");
        queue.task(&"b".to_owned()).id("running").push().wait().unwrap();
        let claim = queue.claim().wait().unwrap();
        queue.task(&"c".to_owned()).id("delayed").after(LONG).push().wait().unwrap();
        queue.task(&"d".to_owned()).id("ready").push().wait().unwrap();
        claim
    }

    fn push_failed(&self, queue: &Queue<String>, id: &str) {
        queue.task(&"a".to_owned()).id(id).group("g/1").push().wait().unwrap();
        let claim = queue.claim().wait().unwrap();
        self.store.transact(|txn| txn.fail(&claim, "no such address")).wait().unwrap();
    }

    /// Enables authentication. `amy` may read `/app/*` and `/shop/mail/*`, and write `/app/mail/*` and `/private/*`.
    fn restrict(&self) {
        let kv = json!({"read": ["/app/*", "/shop/mail/*", "/private/order/*"], "write": ["/app/mail/*", "/private/*"]});
        manage(self.address, "roles/guest", json!({"role": "guest"}));
        manage(self.address, "roles/app", json!({"role": "app", "permissions": {"kv": kv}}));
        manage(self.address, "users/root", json!({"user": "root", "password": "root"}));
        manage(self.address, "users/amy", json!({"user": "amy", "password": "amy", "roles": ["app"]}));
        manage(self.address, "enable", json!({}));
    }

    /// Sends a request such as `GET queues` as `amy`, who needs no account while authentication is disabled.
    fn call(&self, request: &str) -> (u16, Value) {
        let (method, route) = request.split_once(' ').unwrap();
        call_as(self.address, &basic("amy:amy"), method, &format!("/spinney/v1/{route}"), None)
    }

    fn good(&self, request: &str) -> Value {
        let (status, body) = self.call(request);
        assert_eq!(status, 200, "{request}: {body}");
        body
    }

    /// Returns the gauges of queues by their names and labels, without the common prefix.
    fn gauges(&self, authorization: &str) -> BTreeMap<String, f64> {
        let mut client = Client::new(self.address).unwrap();
        client.send("GET", "/metrics", &[("Authorization", authorization)], None).unwrap();
        let response = client.read_response("GET").unwrap();
        assert_eq!(response.head.status, 200);
        let text = response.text();
        let samples = text.lines().filter_map(|line| line.strip_prefix("spinney_queue_")?.rsplit_once(' '));
        samples.map(|(name, value)| (name.to_owned(), value.parse().unwrap())).collect()
    }

    /// Returns the number of ready tasks for each value of the label `queue`.
    fn ready_gauges(&self, authorization: &str) -> Value {
        let ready = self.gauges(authorization).into_iter().filter_map(|(name, count)| {
            let queue = name.strip_prefix("tasks{queue=\"")?.strip_suffix("\",state=\"ready\"}")?;
            Some((queue.to_owned(), json!(count as u64)))
        });
        Value::Object(ready.collect())
    }
}

fn column<'a>(rows: &'a Value, field: &str) -> Vec<&'a str> {
    rows.as_array().unwrap().iter().map(|row| row[field].as_str().unwrap()).collect()
}

#[test]
fn queues_are_listed_with_their_counts() {
    let server = Served::start();
    let _claim = server.fill("/app/mail");
    for dir in ["/app/mail/bounces", "/app/_hidden", "/other"] {
        server.queue(dir).push(&String::new()).wait().unwrap();
    }
    server.store.set("/app/shop/tasks/a", "1").unwrap();
    server.store.set("/app/shop/order/b", "a").unwrap();

    let mut all = server.good("GET queues/app");
    assert_eq!(column(&all["queues"], "key"), ["/app/_hidden", "/app/mail", "/app/mail/bounces"]);
    let mail = all["queues"][1].as_object_mut().unwrap();
    assert!(mail.remove("oldest_ready_age_ms").unwrap().is_u64());
    assert_eq!(json!(mail), json!({"key": "/app/mail", "ready": 1, "delayed": 1, "running": 1, "failed": 1}));

    let page = server.good("GET queues?offset=2&limit=1");
    assert_eq!((column(&page["queues"], "key"), &page["total"]), (vec!["/app/mail/bounces"], &json!(4)));
    assert_eq!(server.good("GET queues/missing")["total"], 0);
}

#[test]
fn tasks_are_paged_in_order_and_filtered_by_state() {
    let server = Served::start();
    let _claim = server.fill("/mail");

    let all = server.good("GET tasks/mail");
    assert_eq!(column(&all["tasks"], "id"), ["failed", "running", "delayed", "ready"]);
    assert_eq!(column(&all["tasks"], "state"), column(&all["tasks"], "id"));
    let tasks = &all["tasks"];
    let failed = json!({
        "id": "failed", "state": "failed", "attempts": 1, "pushed": tasks[0]["pushed"], "group": "g/1",
        "reason": "no such address", "key": "/mail/tasks/failed", "fields": [{"name": "", "value": "a"}],
    });
    assert_eq!(tasks[0], failed);
    assert!(tasks[1]["worker"].as_str().unwrap().ends_with(&format!(":{}", std::process::id())));
    assert!(tasks[2]["due"].as_u64() > all["now"].as_u64());

    let first = server.good("GET tasks/mail?limit=3");
    let second = server.good(&format!("GET tasks/mail?limit=3&from={}", first["next"]));
    assert_eq!((column(&second["tasks"], "id"), &second["next"]), (vec!["ready"], &Value::Null));
    for state in ["failed", "running", "delayed", "ready"] {
        let page = server.good(&format!("GET tasks/mail?limit=1&state={state}"));
        assert_eq!((column(&page["tasks"], "id"), &page["next"]), (vec![state], &Value::Null));
    }
    for query in ["limit=0", "limit=1001", "state=done", "from=-1"] {
        assert_eq!(server.call(&format!("GET tasks/mail?{query}")).0, 400, "{query}");
    }
}

#[test]
fn large_content_is_cut() {
    let server = Served::start();
    let queue = server.store.queue::<BTreeMap<String, String>>("/large").unwrap();
    queue.push(&(10..40).map(|name| (format!("f{name}"), "ä".repeat(1_000))).collect()).wait().unwrap();

    let task = &server.good("GET tasks/large")["tasks"][0];
    assert_eq!((column(&task["fields"], "name").len(), &task["cut"]), (20, &json!(true)));
    assert_eq!(task["fields"][0], json!({"name": "f10", "value": "ä".repeat(100), "cut": true}));
}

#[test]
fn secrets_are_masked_unless_they_are_requested() {
    #[derive(PartialEq, Serialize, Deserialize)]
    struct Hook {
        token: Secret<String>,
        url: String,
    }
    let server = Served::start();
    let queue = server.store.queue::<Hook>("/hooks").unwrap();
    let hook = Hook { token: Secret::new("hunter2".to_owned()), url: "a".to_owned() };
    for id in ["written", "declared"] {
        queue.task(&hook).id(id).push().wait().unwrap();
    }
    // Only the table's mark says that this value is secret.
    server.store.delete("/hooks/tasks/declared/token").unwrap();
    server.store.set("/hooks/tasks/declared/token", "hunter2").unwrap();

    for task in 0..2 {
        let masked = json!([{"name": "token", "secret": true}, {"name": "url", "value": "a"}]);
        assert_eq!(server.good("GET tasks/hooks")["tasks"][task]["fields"], masked);
        assert_eq!(
            server.good("GET tasks/hooks?reveal=true")["tasks"][task]["fields"][0]["value"],
            "hunter2"
        );
    }
}

#[test]
fn tasks_are_cancelled_and_retried() {
    let server = Served::start();
    let claim = server.fill("/mail");
    for request in ["retry=failed", "retry=delayed", "cancel=running", "cancel=ready"] {
        assert_eq!(server.good(&format!("POST tasks/mail?{request}")), json!({"changed": 1}));
    }

    assert!(claim.lost().wait_timeout(Duration::from_secs(60)).unwrap().is_some());
    let tasks = &server.good("GET tasks/mail")["tasks"];
    assert_eq!((column(tasks, "id"), column(tasks, "state")), (vec!["failed", "delayed"], vec!["ready"; 2]));
    assert_eq!(tasks[0]["attempts"], 0);
}

#[test]
fn all_failed_tasks_are_retried_and_no_others() {
    let server = Served::start();
    let queue = server.queue("/mail");
    (0..101).for_each(|id| server.push_failed(&queue, &id.to_string()));
    let _claim = server.fill("/mail");

    assert_eq!(server.good("POST tasks/mail?retry_failed=true")["changed"], 102);
    assert_eq!(server.good("POST tasks/mail?retry_failed=true")["changed"], 0);
    let counts = queue.counts().unwrap();
    assert_eq!([counts.ready, counts.delayed, counts.running, counts.failed], [103, 1, 1, 0]);
}

#[test]
fn a_refused_request_changes_nothing() {
    let server = Served::start();
    let _claim = server.fill("/mail");
    server.store.set("/shop/tasks/a", "1").unwrap();
    let before = server.store.index();

    for (request, status, code) in [
        ("GET tasks/shop", 400, 209),
        ("POST tasks/shop?cancel=a", 400, 209),
        ("POST tasks/missing?retry_failed=true", 400, 209),
        ("POST tasks/mail/tasks?cancel=ready", 400, 209),
        ("POST tasks/mail", 400, 209),
        ("POST tasks/mail?retry_failed=false", 400, 209),
        ("POST tasks/mail?cancel=ready&retry=failed", 400, 209),
        ("POST tasks/mail?cancel=ready&cancel=failed", 400, 209),
        ("POST tasks/mail?cancel=%FF", 400, 209),
        ("POST tasks/mail?cancel=", 404, 100),
        ("POST tasks/mail?cancel=..", 404, 100),
        ("POST tasks/mail?retry=missing", 404, 100),
        ("POST tasks/mail?retry=ready", 412, 101),
        ("POST tasks/mail?retry=running", 412, 101),
    ] {
        let (actual, body) = server.call(request);
        assert_eq!((actual, &body["errorCode"]), (status, &json!(code)), "{request}: {body}");
    }
    assert_eq!(server.call("DELETE tasks/mail?cancel=ready").0, 405);
    assert_eq!(server.call("GET tasks/mail?cancel=ready").0, 400);
    assert_eq!(server.store.index(), before);
}

#[test]
fn permissions_apply_and_the_history_names_the_user() {
    let server = Served::start();
    let _claims =
        ["/app/mail", "/app/news", "/private", "/shop/mail", "/shop/news"].map(|dir| server.fill(dir));
    server.restrict();

    let all = server.good("GET queues");
    assert_eq!(column(&all["queues"], "key"), ["/app/mail", "/app/news", "/shop/mail"]);
    assert_eq!((&all["total"], &server.good("GET queues/private")["total"]), (&json!(3), &json!(0)));
    for request in [
        "GET queues/shop/news",
        "GET tasks/shop/news",
        "GET tasks/shop/missing",
        "GET tasks/private",
        "POST tasks/private?cancel=ready",
        "POST tasks/app/news?cancel=ready",
        "POST tasks/app/news?retry_failed=true",
    ] {
        assert_eq!(server.call(request).0, 401, "{request}");
    }
    assert_eq!(call_as(server.address, "", "GET", "/spinney/v1/queues", None).0, 401);

    for action in ["retry_failed=true", "retry=delayed", "cancel=ready", "cancel=running"] {
        server.good(&format!("POST tasks/app/mail?{action}&note={action}"));
        let edit = &server.good("GET history/app/mail?edits=true&recursive=true")["edits"][0];
        assert_eq!([&edit["author"], &edit["authorKind"], &edit["note"]], ["amy", "user", action]);
    }
}

#[test]
fn gauges_follow_the_queues_and_name_only_the_readable_ones() {
    let server = Served::start();
    assert!(server.gauges("").is_empty());
    let _claims = ["/app/\"mail\"", "/private", "/shop/news"].map(|dir| server.fill(dir));
    let gauges = server.gauges("");
    for state in ["ready", "delayed", "running", "failed"] {
        assert_eq!(gauges[&format!(r#"tasks{{queue="/private",state="{state}"}}"#)] as u64, 1);
    }
    crate::support::wait_until("the age grows", || {
        server.gauges("")[r#"oldest_ready_age_seconds{queue="/private"}"#] > 0.0
    });

    server.restrict();
    assert_eq!(server.ready_gauges(&basic("amy:amy")), json!({r#"/app/\"mail\""#: 1, "other": 2}));
    for stranger in [String::new(), basic("amy:wrong")] {
        assert_eq!(server.ready_gauges(&stranger), json!({"other": 3}));
    }
    server.store.txn().remove("/private", |delete| delete.recursive()).commit().unwrap();
    assert_eq!(server.ready_gauges(""), json!({"other": 2}));
}

#[test]
fn gauges_name_at_most_100_queues() {
    let server = Served::start();
    for number in 100..203 {
        server.queue(&format!("/q/{number}")).push(&String::new()).wait().unwrap();
    }
    let ready = server.ready_gauges("");
    assert_eq!([&ready["/q/199"], &ready["/q/200"], &ready["other"]], [&json!(1), &Value::Null, &json!(3)]);
    assert_eq!(server.gauges("").len(), 101 * 5);
}

#[cfg(feature = "testing")]
#[test]
fn a_large_tree_is_not_walked_for_each_scrape() {
    use crate::support::becomes_true;

    let server = Served::start();
    for dir in 0..20 {
        let keys = (0..1_000).fold(server.store.txn(), |txn, key| txn.set(format!("/data/{dir}/{key}"), ""));
        keys.commit().unwrap();
    }

    // The pause is two seconds, which a busy machine can exceed. So it is enough that one new queue is found late.
    let mut count = 0;
    assert!(becomes_true(|| {
        server.gauges("");
        count += 1;
        server.queue(&format!("/q{count}")).push(&String::new()).wait().unwrap();
        server.ready_gauges("")[format!("/q{count}")].is_null()
    }));
    spinney::testing::advance_time(&server.store, Duration::from_secs(2)).unwrap();
    assert_eq!(server.ready_gauges("")[format!("/q{count}")], 1);
}
