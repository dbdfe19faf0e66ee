//! Runs with clients of etcd's v3 API, through its JSON routes: writers, watchers, and contenders for a lock.
//!
//! Each watcher follows all keys from the first revision on, at one member after the other. The order of revisions
//! decides all invariants, so none depends on a clock.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::TcpListener;
use std::sync::Mutex;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::thread::{self, sleep};
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};
use spinney::http::{Running, Server};

use super::nemesis::{Fault, Nemesis};
use super::{Ending, MEMBERS, Run, faults_of};
use crate::support::http_client::Client;
use crate::support::{Random, run_seeds_in_parallel, seeds, v3, with_small_sizes};

/// Keys that each write sets together. The second makes the file of the first move.
const PAIR: [&str; 2] = ["/pair", "/pair/below"];

const LOCK: &str = "/v3-lock";

/// Key to which each holder of the lock writes its own key, while that exists.
const FENCED: &str = "/v3-fenced";

/// Time after which a client gives up its connection.
const READ_TIMEOUT: Duration = Duration::from_secs(3);

/// Events of one revision: the new value of each key, or `None` for a deletion.
type Events = Vec<(String, Option<String>)>;

/// Function that makes one round of a client at a member.
type Round = fn(&World<'_>, usize, &mut Random) -> io::Result<()>;

const CLIENTS: &[(&str, Round)] = &[("writer", write), ("contender", contend), ("operator", operate)];

/// State that the clients of a run share.
struct World<'a> {
    run: &'a Run,
    /// Server of each member, with the number of restarts before its store.
    servers: Mutex<BTreeMap<usize, (u64, Running)>>,
    /// Values of acknowledged writes, by their revision.
    written: Mutex<Vec<(i64, String)>>,
    /// Revision at which the watchers exit.
    last: AtomicI64,
    next_number: AtomicU64,
}

impl World<'_> {
    fn unique(&self) -> u64 {
        self.next_number.fetch_add(1, Ordering::Relaxed)
    }

    /// Sends a request to the current store of a member.
    fn send(&self, member: usize, route: &str, request: &Value) -> io::Result<Client> {
        let (restarts, mut servers) =
            (self.run.restarts[member].load(Ordering::SeqCst), self.servers.lock().unwrap());
        let mut _former = None;
        if servers.get(&member).is_none_or(|(known, _)| *known < restarts) {
            let server = Server::new(self.run.store(member)).listen(TcpListener::bind("127.0.0.1:0")?);
            _former = servers.insert(member, (restarts, server.start().unwrap()));
        }
        // Without the lock, the server could be replaced, and one of another test could get its port.
        let mut client = Client::new(servers[&member].1.addresses()[0])?;
        drop(servers);
        client.stream().set_read_timeout(Some(READ_TIMEOUT))?;
        client.send("POST", &format!("/v3/{route}"), &[], Some(request.to_string().as_bytes()))?;
        Ok(client)
    }

    fn call(&self, member: usize, route: &str, request: &Value) -> io::Result<Value> {
        let response = self.send(member, route, request)?.read_response("POST")?;
        match response.head.status {
            200 => Ok(serde_json::from_slice(&response.body)?),
            _ => Err(io::Error::other(response.text())),
        }
    }

    /// Waits until each client has succeeded twice, so once from beginning to end.
    fn wait_for_progress(&self) {
        let rounds = |client| self.run.rounds.lock().unwrap().get(&client).copied().unwrap_or(0);
        for client in CLIENTS.iter().flat_map(|(name, _)| (0..MEMBERS).map(|member| (*name, member))) {
            let before = rounds(client);
            self.run.wait_until(&format!("{client:?} succeeds"), || rounds(client) >= before + 2);
        }
    }
}

fn encode(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

fn decode(field: &Value) -> String {
    String::from_utf8(BASE64_STANDARD.decode(field.as_str().unwrap_or_default()).unwrap()).unwrap()
}

fn number(field: &Value) -> i64 {
    field.as_str().unwrap().parse().unwrap()
}

fn put(key: &str, value: &str) -> Value {
    json!({ "request_put": { "key": encode(key), "value": encode(value) } })
}

/// Writes the pair, and reads it at the next member. Sometimes deletes it.
fn write(world: &World<'_>, member: usize, random: &mut Random) -> io::Result<()> {
    let (value, pair) =
        (world.unique().to_string(), json!({ "key": encode("/pair"), "range_end": encode("/pair0") }));
    let written = world.call(member, "kv/txn", &json!({ "success": PAIR.map(|key| put(key, &value)) }))?;
    let revision = number(&written["header"]["revision"]);
    world.written.lock().unwrap().push((revision, value));
    let read = world.call((member + 1) % MEMBERS, "kv/range", &pair)?;
    assert!(number(&read["header"]["revision"]) >= revision, "{read} is older than {written}");
    assert_eq!(read["kvs"][0]["value"], read["kvs"][1]["value"], "{read} has half of a write");
    if random.one_in(4) {
        world.call(member, "kv/deleterange", &pair)?;
    }
    Ok(())
}

/// Contends for the lock with a new lease. Most leases are revoked afterwards; a few are short, and left to expire.
fn contend(world: &World<'_>, member: usize, random: &mut Random) -> io::Result<()> {
    let (lease, is_short) = (world.unique(), random.one_in(12));
    world.call(
        member,
        "lease/grant",
        &json!({ "ID": lease, "TTL": if is_short { 1 } else { v3::LONG_TTL_SECONDS } }),
    )?;
    let held = hold(world, member, lease, is_short, random);
    // Any member will do, and any result but a failure of the cluster.
    let mut members = (0..MEMBERS).cycle().skip(member);
    while !is_short && !world.run.is_over.load(Ordering::SeqCst) {
        let request = world.send(members.next().unwrap(), "lease/revoke", &json!({ "ID": lease }));
        if request
            .and_then(|mut client| client.read_response("POST"))
            .is_ok_and(|response| [200, 404].contains(&response.head.status))
        {
            break;
        }
        sleep(Duration::from_millis(20));
    }
    held
}

/// Takes the lock, and writes as its holder: twice, or with a short lease until that has ended.
fn hold(world: &World<'_>, member: usize, lease: u64, is_short: bool, random: &mut Random) -> io::Result<()> {
    let lock = world.call(member, "lock/lock", &json!({ "name": encode(LOCK), "lease": lease }))?;
    let exists = json!({ "key": lock["key"], "target": "CREATE", "result": "GREATER", "create_revision": 0 });
    let fenced = json!({ "compare": [exists], "success": [put(FENCED, &decode(&lock["key"]))] });
    for _ in 0..if is_short { 100 } else { 2 } {
        if world.call(member, "kv/txn", &fenced)?["succeeded"] != true {
            assert!(is_short, "{lock} is lost, though its lease has not ended");
            return Ok(());
        }
        sleep(Duration::from_millis(random.below(50)));
    }
    if random.one_in(2) {
        world.call(member, "lock/unlock", &json!({ "key": lock["key"] }))?;
    }
    Ok(())
}

/// Writes through the library, and takes snapshots: members restart from them, and get them when they are behind.
fn operate(world: &World<'_>, member: usize, random: &mut Random) -> io::Result<()> {
    let store = world.run.store(member);
    store.set("/library/key", world.unique()).map_err(io::Error::other)?;
    match random.below(8) {
        0 => store.remove("/library").recursive().send().map(drop).map_err(io::Error::other),
        1 => store.snapshot().map_err(io::Error::other),
        // The store's own data has no revisions, and fills the log.
        _ => store.set("/_spinney/filler", vec![0; 3_000]).map(drop).map_err(io::Error::other),
    }
}

/// Follows all keys for a few responses. `seen` has the events from revision 2 on.
fn watch(world: &World<'_>, seen: &mut Vec<Events>, random: &mut Random) -> io::Result<()> {
    let all = json!({ "key": encode("\0"), "range_end": encode("\0"), "start_revision": seen.len() + 2 });
    let mut client =
        world.send(random.below(MEMBERS as u64) as usize, "watch", &json!({ "create_request": all }))?;
    client.head()?;
    let (mut lines, mut responses_left) = (Vec::new(), 2 + random.below(40));
    while responses_left > 0 && !has_ended(world, seen) {
        lines.extend(client.chunk()?.ok_or(io::ErrorKind::UnexpectedEof)?);
        while let Some(end) = lines.iter().position(|byte| *byte == b'\n') {
            let response: Value = serde_json::from_slice(&Vec::from_iter(lines.drain(..=end))).unwrap();
            assert!(response["result"]["compact_revision"].is_null(), "the history is too short: {response}");
            let events = response["result"]["events"].as_array().map_or(&[][..], Vec::as_slice);
            for events in events.chunk_by(|one, next| one["kv"]["mod_revision"] == next["kv"]["mod_revision"])
            {
                let expected = seen.len() as i64 + 2;
                assert_eq!(number(&events[0]["kv"]["mod_revision"]), expected, "in {response}");
                let value =
                    |event: &Value| (event["type"] != "DELETE").then(|| decode(&event["kv"]["value"]));
                seen.push(events.iter().map(|event| (decode(&event["kv"]["key"]), value(event))).collect());
            }
            responses_left = responses_left.saturating_sub(1);
        }
    }
    Ok(())
}

fn has_ended(world: &World<'_>, seen: &[Events]) -> bool {
    seen.len() as i64 + 1 >= world.last.load(Ordering::SeqCst)
}

/// Checks that each write is in the events once and whole, and that only the oldest contender acts as the holder.
fn check(seed: u64, seen: &[Events], written: &[(i64, String)]) {
    let pair = |value: Option<&String>| Vec::from(PAIR.map(|key| (key.to_owned(), value.cloned())));
    for (revision, value) in written {
        assert_eq!(seen[*revision as usize - 2], pair(Some(value)), "seed {seed}, revision {revision}");
    }
    let (mut values, mut contenders, mut holders) = (BTreeSet::new(), Vec::new(), BTreeSet::new());
    for (revision, events) in (2..).zip(seen) {
        let at = format!("seed {seed}, revision {revision}");
        match &events[0] {
            (key, value) if PAIR.contains(&key.as_str()) => {
                assert_eq!(*events, pair(value.as_ref()), "{at}");
                assert!(value.is_none() || values.insert(value), "{at}: a write ran twice");
            }
            (key, Some(holder)) if key == FENCED => {
                assert_eq!(contenders.first(), Some(&holder), "{at}: two hold the lock");
                holders.insert(holder);
            }
            (key, Some(_)) if key.starts_with(LOCK) => contenders.push(key),
            (key, None) => contenders.retain(|contender| *contender != key),
            _ => {}
        }
    }
    assert!(holders.len() > 1, "seed {seed}: the lock had {holders:?} as holders");
}

/// Stops the watchers if the run fails.
struct Failing<'a>(&'a World<'a>);

impl Drop for Failing<'_> {
    fn drop(&mut self) {
        if thread::panicking() {
            self.0.last.store(0, Ordering::SeqCst);
        }
    }
}

fn run(seed: u64, faults: &[Fault]) {
    let run = &Run::start_with(seed, with_small_sizes);
    run.wait_until("v3 is enabled", || run.store(0).enable_v3().is_ok());
    let (servers, written, last) = (Mutex::default(), Mutex::default(), AtomicI64::new(i64::MAX));
    let world = &World { run, servers, written, last, next_number: AtomicU64::new(1) };
    let mut nemesis = Nemesis { run, random: Random::new(!seed) };
    let [mut first, mut second] = thread::scope(|scope| {
        let _failing = Failing(world);
        let watchers = [1, 2].map(|number| {
            scope.spawn(move || {
                let (mut seen, mut random) = (Vec::new(), Random::new(seed << 16 | number));
                while !has_ended(world, &seen) {
                    let _ = watch(world, &mut seen, &mut random);
                    sleep(Duration::from_millis(20));
                }
                seen
            })
        });
        run_clients(world, || faults.iter().for_each(|fault| nemesis.inject(*fault)));
        // The event of this write wakes the watchers.
        run.wait_until("a last write", || run.store(0).set("/last", 1).is_ok());
        world.last.store(v3::revision(&run.store(0)), Ordering::SeqCst);
        let _ = run.store(0).set("/last", 2);
        run.wait_until("the watchers have all revisions", || {
            watchers.iter().all(|watcher| watcher.is_finished())
        });
        watchers.map(|watcher| watcher.join().unwrap())
    });
    let common = first.len().min(second.len());
    [&mut first, &mut second].into_iter().for_each(|seen| seen.truncate(common));
    assert!(first == second, "seed {seed}, after {faults:?}: the watchers differ");
    check(seed, &first, &world.written.lock().unwrap());
}

/// Runs the clients of each member before, during and after `inject`.
fn run_clients(world: &World<'_>, inject: impl FnOnce()) {
    let run = world.run;
    thread::scope(|scope| {
        let _ending = Ending(run);
        for (member, (number, (name, round))) in
            (0..MEMBERS).flat_map(|member| CLIENTS.iter().enumerate().map(move |client| (member, client)))
        {
            let mut random = Random::new(run.seed << 8 | (member << 4 | number) as u64);
            scope.spawn(move || {
                while !run.is_over.load(Ordering::SeqCst) {
                    match round(world, member, &mut random) {
                        Ok(()) => *run.rounds.lock().unwrap().entry((*name, member)).or_default() += 1,
                        Err(error) => println!("seed {}: {name} at member {member}: {error}", run.seed),
                    }
                    sleep(Duration::from_millis(10 + random.below(60)));
                }
            });
        }
        world.wait_for_progress();
        inject();
        world.wait_for_progress();
    });
}

#[test]
#[ignore = "long"]
fn many_faults_break_no_invariant_of_v3() {
    // Servers take CPU time, too.
    const RUNS_AT_ONCE: u64 = 2;
    let seeds = seeds(1..5);
    for first in seeds.clone().step_by(RUNS_AT_ONCE as usize) {
        run_seeds_in_parallel(first..seeds.end.min(first + RUNS_AT_ONCE), |seed| run(seed, &faults_of(seed)));
    }
}
