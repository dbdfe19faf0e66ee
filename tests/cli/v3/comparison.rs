//! The same random requests go to etcd and to `spinney serve`. Responses, revisions and events must be equal.
//!
//! A run has rounds. Watches start at random moments of a round. At its end, their events are compared, and the
//! history may be compacted. Spinney is killed and restarted once. `SPINNEY_SEED` and `SPINNEY_SEEDS` choose other seeds.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::requests::{Call, Requests, passes};
use crate::servers::{Server, installed};
use crate::skipped;
use crate::support::v3_client::{Client, Stream, b64, bytes, items, number};
use crate::support::{http_client, run_seeds_in_parallel, seeds};

/// Number of seeds, of rounds per seed, and of random requests per round: 33,600 in all.
const SEEDS: u64 = 2;
const ROUNDS: usize = 56;
const REQUESTS: usize = 300;

/// Number of differences after which a seed ends. Later ones often follow from the first.
const DIFFERENCES_MAX: usize = 5;

#[test]
#[ignore = "long"]
fn etcd_and_spinney_give_equal_responses_and_events() {
    if installed("etcd").is_none() {
        return skipped("etcd");
    }
    run_seeds_in_parallel(seeds(0..SEEDS), |seed| {
        let (etcd, mut spinney) = (Server::etcd().unwrap(), Server::with_default_sizes(&[]));
        let mut run = Run::new(seed, [&etcd, &spinney]);
        for round in 0..ROUNDS {
            run.round();
            if round == ROUNDS / 2 {
                spinney.kill();
                spinney = Server::serve(crate::servers::spinney(), spinney.wait().2, &[]);
                run.clients[1] = Clients::connect(&spinney);
            }
        }
        assert!(run.differences.is_empty(), "{}", run.differences.join("\n"));
        let Run { calls, errors, events, .. } = run;
        println!("seed {seed}: {calls} requests, {errors} of them refused, and {events} events are equal");
        assert!(errors < calls / 4 && events > calls / 10, "the requests reach too little");
    });
}

/// The requests of one seed. Each pair has etcd first.
struct Run {
    seed: u64,
    requests: Requests,
    clients: [Clients; 2],
    differences: Vec<String>,
    calls: usize,
    errors: usize,
    events: usize,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Wire {
    Grpc,
    Json,
}

/// The clients of one server.
struct Clients {
    grpc: Client,
    json: Client,
    /// For single calls by JSON, whose whole responses are compared, also those with errors.
    http: http_client::Client,
}

/// A stream of watches at both servers.
struct Watching {
    wire: Wire,
    /// Requests of the watches that get events, by their ids.
    active: BTreeMap<i64, Value>,
    sides: [Side; 2],
}

/// A stream of watches at one server, with what it has received.
struct Side {
    stream: Stream,
    created: Vec<Value>,
    canceled: BTreeMap<i64, Value>,
    events: BTreeMap<i64, Vec<Value>>,
}

impl Run {
    fn new(seed: u64, servers: [&Server; 2]) -> Self {
        let (requests, clients) = (Requests::new(seed), servers.map(Clients::connect));
        Self { seed, requests, clients, differences: Vec::new(), calls: 0, errors: 0, events: 0 }
    }

    fn round(&mut self) {
        let mut streams = Vec::new();
        for _ in 0..REQUESTS {
            if self.requests.random.one_in(75) {
                streams.push(self.start_watches());
            }
            let call = self.requests.next();
            self.call(&call);
        }
        streams.into_iter().for_each(|watching| self.end_watches(watching));
        self.call(&("kv/range", json!({"key": b64([0]), "range_end": b64([0])})));
        // No watch is open, because a compaction would race with its delivery.
        if self.requests.random.one_in(3) {
            let call = self.requests.compaction();
            self.call(&call);
        }
    }

    fn wire(&mut self) -> Wire {
        if self.requests.random.one_in(2) { Wire::Grpc } else { Wire::Json }
    }

    fn call(&mut self, call @ (method, request): &Call) {
        let wire = self.wire();
        let mut responses = self.clients.each_mut().map(|client| client.call(wire, method, request));
        self.requests.follow(call, &responses[0]);
        self.calls += 1;
        self.errors += usize::from(responses[0].get("code").is_some());
        responses.iter_mut().for_each(|response| normalize(method, request, response));
        self.compare(method, wire, request, responses.each_ref());
    }

    fn compare(&mut self, what: &str, wire: Wire, request: &Value, [etcd, spinney]: [&Value; 2]) {
        if etcd != spinney {
            let [request, etcd, spinney] = [request, etcd, spinney].map(readable);
            let place = format!("seed {}, request {}, {what} by {wire:?}", self.seed, self.calls);
            self.differences.push(format!("{place}: {request}\n  etcd:    {etcd}\n  spinney: {spinney}"));
            assert!(self.differences.len() < DIFFERENCES_MAX, "{}", self.differences.join("\n"));
        }
    }

    fn start_watches(&mut self) -> Watching {
        let wire = self.wire();
        let watches: Vec<Value> =
            (0..=self.requests.random.below(3)).map(|_| self.requests.watch()).collect();
        let requests: Vec<Value> = watches.iter().map(|watch| json!({"create_request": watch})).collect();
        let sides = self.clients.each_mut().map(|client| {
            let mut side = Side::new(client.watch(wire, &requests));
            side.receive_until(|side| side.created.len() == watches.len());
            side
        });
        let created = sides.each_ref().map(|side| json!(side.created));
        self.compare("the start of watches", wire, &json!(requests), created.each_ref());
        assert_eq!(created[0], created[1], "{}", self.differences.join("\n"));
        let accepted =
            sides[0].created.iter().zip(watches).filter(|(created, _)| created["canceled"] != true);
        let active = accepted.map(|(created, watch)| (number(&created["watch_id"]), watch)).collect();
        Watching { wire, active, sides }
    }

    fn end_watches(&mut self, Watching { wire, active, mut sides }: Watching) {
        for (id, watch) in active {
            let is_compacted = self.requests.is_compacted(&watch);
            let last = if is_compacted { 0 } else { self.cause_event(&watch) };
            let [etcd, spinney] = sides.each_mut().map(|side| {
                side.receive_until(|side| side.canceled.contains_key(&id) || side.newest(id) >= last.max(1));
                // Later events may or may not have arrived.
                let mut events = side.events.remove(&id).unwrap_or_default();
                events.retain(|event| number(&event["kv"]["mod_revision"]) <= last);
                if !is_compacted && wire == Wire::Grpc {
                    side.stream.send(json!({"cancel_request": {"watch_id": id}}));
                    side.receive_until(|side| side.canceled.contains_key(&id));
                }
                events.extend(side.canceled.remove(&id));
                events
            });
            self.events += etcd.len();
            let equal = etcd.iter().zip(&spinney).take_while(|(etcd, spinney)| etcd == spinney).count();
            let rests =
                [etcd, spinney].map(|events| events.into_iter().skip(equal).take(3).collect::<Value>());
            self.compare("the events of a watch", wire, &watch, rests.each_ref());
        }
    }

    /// Makes a change that `watch` gets, and returns its revision. All earlier events arrive before it.
    fn cause_event(&mut self, watch: &Value) -> i64 {
        // A watch takes the empty key for the least one.
        let key = if bytes(&watch["key"]).is_empty() { json!(b64([0])) } else { watch["key"].clone() };
        self.call(&("kv/put", json!({"key": key})));
        if !passes(watch, "PUT") {
            self.call(&("kv/deleterange", json!({"key": key})));
        }
        self.requests.revision
    }
}

impl Clients {
    fn connect(server: &Server) -> Self {
        let [grpc, json] = Client::both(server.address());
        Self { grpc, json, http: http_client::Client::new(server.address()).unwrap() }
    }

    /// Returns the response to one request. An error has `code` and `message`, and in JSON the HTTP `status`.
    fn call(&mut self, wire: Wire, method: &str, request: &Value) -> Value {
        if wire == Wire::Grpc {
            let response = self.grpc.call(method, request.clone());
            return response.unwrap_or_else(|error| json!({"code": error.code, "message": error.message}));
        }
        self.http.send("POST", &format!("/v3/{method}"), &[], Some(request.to_string().as_bytes())).unwrap();
        let raw = self.http.read_response("POST").unwrap();
        let mut response: Value =
            serde_json::from_slice(&raw.body).unwrap_or_else(|_| panic!("{method}: {}", raw.text()));
        if raw.head.status != 200 {
            response["status"] = json!(raw.head.status);
        }
        if method == "lease/keepalive" { response.get_mut("result").unwrap().take() } else { response }
    }

    /// Starts a stream of watches. Only with gRPC can further requests follow.
    fn watch(&self, wire: Wire, requests: &[Value]) -> Stream {
        if wire == Wire::Grpc {
            let stream = self.grpc.stream("watch");
            requests.iter().for_each(|request| stream.send(request.clone()));
            return stream;
        }
        // etcd stops reading the body when it begins to respond, so all requests must arrive at once.
        let body: String = requests.iter().map(|request| format!("{request}\n")).collect();
        let mut stream = self.json.with("content-length", &body.len().to_string()).stream("watch");
        stream.send_bytes(body);
        stream.close();
        stream
    }
}

impl Side {
    fn new(stream: Stream) -> Self {
        Self { stream, created: Vec::new(), canceled: BTreeMap::new(), events: BTreeMap::new() }
    }

    /// Returns the revision of the last event of a watch; 0 before the first.
    fn newest(&self, id: i64) -> i64 {
        self.events
            .get(&id)
            .and_then(|events| events.last())
            .map_or(0, |event| number(&event["kv"]["mod_revision"]))
    }

    fn receive_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        while !is_done(self) {
            let mut response = self.stream.next().unwrap().expect("the stream is open");
            normalize("watch", &Value::Null, &mut response);
            let (id, events) = (number(&response["watch_id"]), items(&response["events"]));
            if response["created"] == true {
                self.created.push(response);
            } else if response["canceled"] == true {
                // The header has the revision of the moment, or none.
                response["header"].take();
                self.canceled.insert(id, response);
            } else if let [first, .., last] | [first @ last] = events {
                let [first, last] = [first, last].map(|event| number(&event["kv"]["mod_revision"]));
                assert!(first > self.newest(id), "a revision is repeated or split: {response}");
                assert!(last <= number(&response["header"]["revision"]), "the header is behind: {response}");
                self.events.entry(id).or_default().extend_from_slice(events);
            }
        }
    }
}

/// Removes from a response what differs between two runs of etcd: ids, the term, time, and undefined orders.
fn normalize(method: &str, request: &Value, response: &mut Value) {
    if let Some(header) = response.get_mut("header").and_then(Value::as_object_mut) {
        for name in ["cluster_id", "member_id", "raft_term"] {
            header.entry(name).and_modify(|value| *value = json!("any"));
        }
    }
    for name in ["keys", "leases"] {
        if let Some(unordered) = response.get_mut(name).and_then(Value::as_array_mut) {
            unordered.sort_by_key(Value::to_string);
        }
    }
    match method {
        "lease/timetolive" if (1..=number(&response["grantedTTL"])).contains(&number(&response["TTL"])) => {
            response["TTL"] = json!("some");
        }
        "kv/range" => order_ties(request, response),
        "kv/txn" => {
            let branch = items(&request[if response["succeeded"] == true { "success" } else { "failure" }]);
            let responses = response.get_mut("responses").and_then(Value::as_array_mut);
            for (request, response) in branch.iter().zip(responses.into_iter().flatten()) {
                for (method, name) in [("kv/range", "range"), ("kv/txn", "txn")] {
                    if let Some(response) = response.get_mut(format!("response_{name}")) {
                        normalize(method, &request[format!("request_{name}")], response);
                    }
                }
            }
        }
        _ => {}
    }
}

/// Orders keys that are equal in the sort target, because etcd's sort is not stable. Where the limit may have cut
/// such a group, only the target remains of its keys.
fn order_ties(request: &Value, response: &mut Value) {
    let target = match request["sort_target"].as_str() {
        Some("VERSION") => "version",
        Some("CREATE") => "create_revision",
        Some("MOD") => "mod_revision",
        Some("VALUE") => "value",
        _ => return,
    };
    let is_cut = response["more"] == true;
    let Some(pairs) = response.get_mut("kvs").and_then(Value::as_array_mut) else { return };
    let mut groups: Vec<_> = pairs.chunk_by_mut(|one, other| one[target] == other[target]).collect();
    groups.iter_mut().for_each(|group| group.sort_by_key(|pair| bytes(&pair["key"])));
    if is_cut && let Some(last) = groups.pop() {
        last.iter_mut().for_each(|pair| *pair = pair[target].clone());
    }
}

/// Returns `value` with escaped text in place of base64, for the message of a failed test.
fn readable(value: &Value) -> Value {
    let field = |(name, value): (&String, &Value)| match name.as_str() {
        "key" | "range_end" | "value" | "name" if value.is_string() => {
            (name.clone(), json!(bytes(value).escape_ascii().to_string()))
        }
        _ => (name.clone(), readable(value)),
    };
    match value {
        Value::Object(fields) => Value::Object(fields.iter().map(field).collect()),
        Value::Array(elements) => elements.iter().map(readable).collect(),
        other => other.clone(),
    }
}
