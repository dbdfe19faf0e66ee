//! Rows about etcd's v3 API, by gRPC.

mod grpc;
mod paging;

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use grpc::{Crowd, field};

use crate::rows::{Contestants, Promise, Row, connections, show};
use crate::shared::servers::Contestant;
use crate::{Options, Result};

/// Number of keys that are read, which is also the size of the long range.
const KEYS: usize = 10_000;

/// Number of clients that watch one key.
const WATCHERS: usize = 1_000;

const VALUE: &[u8] = b"a value of some thirty bytes or so";

/// The field `serializable` of a range, set to true.
const SERIALIZABLE: [u8; 2] = [7 << 3, 1];

pub(crate) fn measure(options: &Options, scratch: &Path) -> Result<()> {
    let start = |name: &str| -> Result<Contestants> {
        let directory = scratch.join(name);
        let spinney = Contestant::spinney_with_v3(&directory.with_extension("spinney"))?;
        Ok(Contestants { spinney, peer: Contestant::etcd(&directory.with_extension("etcd"))?, bare: None })
    };
    let rows: Vec<Row> = rows(options.slice).into_iter().filter(|row| options.wants(&row.name)).collect();
    if !rows.is_empty() {
        let contestants = start("v3")?;
        contestants.that_store().try_for_each(|contestant| fill(contestant.address, KEYS))?;
        rows.iter().try_for_each(|row| show(row, options.rounds, &contestants, options))?;
    }
    for keys in paging::SIZES {
        let row = paging::row(keys);
        if options.wants(&row.name) {
            let contestants = start(&format!("v3-paging-{keys}"))?;
            contestants.that_store().try_for_each(|contestant| paging::fill(contestant.address, keys))?;
            show(&row, options.rounds, &contestants, options)?;
        }
    }
    let keys = options.keys;
    let memory = Row {
        name: format!("v3: resident memory with {keys} keys"),
        unit: " MiB",
        promise: Promise::AtMost(0.25),
        turn: Box::new(move |contestant| {
            fill(contestant.address, keys)?;
            Ok(contestant.resident_bytes()? / f64::from(1 << 20))
        }),
    };
    if options.wants(&memory.name) {
        show(&memory, 1, &start("v3-memory")?, options)?;
    }
    Ok(())
}

fn rows(slice: Duration) -> Vec<Row> {
    let speed = |what: &str, clients: usize, method: &'static str, request: fn(usize) -> Vec<u8>| {
        let requests: Vec<_> = (0..KEYS).map(request).collect();
        Row {
            name: format!("v3: {what}, {}", connections(clients)),
            unit: "/s",
            promise: Promise::AtLeast(2.0),
            turn: Box::new(move |contestant| rate(contestant.address, clients, method, slice, &requests)),
        }
    };
    let get = |n| field(1, &key(n));
    let local_get = |n| [field(1, &key(n)), SERIALIZABLE.to_vec()].concat();
    let all = |_| [field(1, b"/bench/"), field(2, b"/bench0")].concat();
    // The reads come first, so that they do not share the machine with snapshots of the writes.
    vec![
        speed("linearizable range", 1, "KV/Range", get),
        speed("linearizable range", 64, "KV/Range", get),
        speed("serializable range", 1, "KV/Range", local_get),
        speed("serializable range", 64, "KV/Range", local_get),
        speed(&format!("range of {KEYS} keys"), 1, "KV/Range", all),
        speed("durable put", 1, "KV/Put", put),
        speed("durable put", 16, "KV/Put", put),
        speed("durable put", 64, "KV/Put", put),
        speed("transaction", 64, "KV/Txn", transaction),
        Row {
            name: format!("v3: {WATCHERS} watchers of one key: the last has the event"),
            unit: " ms",
            promise: Promise::AtMost(0.5),
            turn: Box::new(|contestant| watched(contestant.address)),
        },
    ]
}

fn key(n: usize) -> Vec<u8> {
    format!("/bench/{:03}/{n:07}", n % 1000).into_bytes()
}

fn put(n: usize) -> Vec<u8> {
    [field(1, &key(n)), field(2, VALUE)].concat()
}

/// Encodes a put as an operation of a transaction's first branch.
fn put_on_success(n: usize) -> Vec<u8> {
    field(2, &field(2, &put(n)))
}

/// Encodes a transaction that compares a value, and then writes two keys.
fn transaction(n: usize) -> Vec<u8> {
    const TARGET_VALUE: [u8; 2] = [2 << 3, 3];
    let comparison = [TARGET_VALUE.to_vec(), field(3, &key(n)), field(7, VALUE)].concat();
    [field(1, &comparison), put_on_success(n), put_on_success((n + 1) % KEYS)].concat()
}

/// Measures the number of responses per second. Each client starts at another position of `requests`.
fn rate(
    server: SocketAddr,
    clients: usize,
    method: &'static str,
    slice: Duration,
    requests: &[Vec<u8>],
) -> Result<f64> {
    let mut next: Vec<usize> = (0..clients).map(|client| client * 37).collect();
    let mut request_of = |client: usize| {
        next[client] += 1;
        &requests[next[client] % requests.len()]
    };
    let mut crowd = Crowd::connect(server, clients, method)?;
    (0..clients).try_for_each(|client| crowd.send(client, request_of(client)))?;
    let (started, mut answered) = (Instant::now(), 0);
    while started.elapsed() < slice {
        crowd.turn(|client| {
            answered += 1;
            Some(request_of(client))
        })?;
    }
    Ok(f64::from(answered) / started.elapsed().as_secs_f64())
}

/// Writes `keys` keys, each with a put of its own.
fn fill(server: SocketAddr, keys: usize) -> Result<()> {
    const CLIENTS: usize = 64;
    let mut crowd = Crowd::connect(server, CLIENTS, "KV/Put")?;
    let (mut puts, mut answered) = ((0..keys).map(put), 0);
    (0..CLIENTS).zip(&mut puts).try_for_each(|(client, put)| crowd.send(client, &put))?;
    while answered < keys {
        crowd.turn(|_| {
            answered += 1;
            puts.next()
        })?;
    }
    Ok(())
}

/// Measures the time, in milliseconds, from a put until the last watcher of its key has the event.
fn watched(server: SocketAddr) -> Result<f64> {
    let wait_for = |crowd: &mut Crowd, mut responses: usize| -> Result<()> {
        while responses > 0 {
            crowd.turn(|_| {
                responses -= 1;
                None::<&[u8]>
            })?;
        }
        Ok(())
    };
    let mut watchers = Crowd::connect(server, WATCHERS, "Watch/Watch")?;
    (0..WATCHERS).try_for_each(|watcher| watchers.send(watcher, &field(1, &field(1, &key(0)))))?;
    wait_for(&mut watchers, WATCHERS)?;
    let mut writer = Crowd::connect(server, 1, "KV/Put")?;
    let started = Instant::now();
    writer.send(0, &put(0))?;
    wait_for(&mut watchers, WATCHERS)?;
    let elapsed = started.elapsed();
    wait_for(&mut writer, 1)?;
    Ok(elapsed.as_secs_f64() * 1000.0)
}
