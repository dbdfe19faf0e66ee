//! Rows about etcd's v3 API, by gRPC.

pub(crate) mod paging;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::contestants::Contestants;
use crate::shared::grpc::{Crowd, field};
use crate::shared::load::connections;
use crate::shared::servers::Contestant;
use crate::shared::table::{Table, Threshold, Unit};
use crate::{Bench, Result, thresholds};
use Callers::{Connections, Streams};

/// Number of keys that are read, which is also the size of the long range.
const KEYS: usize = 10_000;

/// Number of clients that watch one key.
const WATCHERS: usize = 1_000;

const VALUE: &[u8] = b"a value of some thirty bytes or so";

/// The field `serializable` of a range, set to true.
const SERIALIZABLE: [u8; 2] = [7 << 3, 1];

/// How the concurrent calls of a row reach the server.
#[derive(Clone, Copy)]
enum Callers {
    /// Each has a connection of its own.
    Connections(usize),
    /// All share one connection, as with etcd's Go client.
    Streams(usize),
}

/// A row about throughput: its title, its callers, the gRPC method, a function that encodes the request
/// for the n-th key, and the threshold.
type RateRow = (&'static str, Callers, &'static str, fn(usize) -> Vec<u8>, Threshold);

pub(crate) fn ranges(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let get = |n| field(1, &key(n));
    let local_get = |n| [field(1, &key(n)), SERIALIZABLE.to_vec()].concat();
    let all = |_| [field(1, b"/bench/"), field(2, b"/bench0")].concat();
    let rows: &[RateRow] = &[
        ("linearizable range", Connections(1), "KV/Range", get, thresholds::V3_RANGE_ONE),
        ("linearizable range", Connections(64), "KV/Range", get, thresholds::V3_RANGE_MANY),
        ("linearizable range", Streams(64), "KV/Range", get, thresholds::V3_RANGE_MANY),
        ("serializable range", Connections(1), "KV/Range", local_get, thresholds::V3_RANGE_ONE),
        ("serializable range", Connections(64), "KV/Range", local_get, thresholds::V3_RANGE_MANY),
        ("range of 10,000 keys", Connections(1), "KV/Range", all, thresholds::V3_LONG_RANGE),
    ];
    rates(rows, bench, table)
}

pub(crate) fn puts(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let rows: &[RateRow] = &[
        ("durable put", Connections(1), "KV/Put", put, thresholds::V3_PUT_ONE),
        ("durable put", Connections(16), "KV/Put", put, thresholds::V3_PUT_MANY),
        ("durable put", Connections(64), "KV/Put", put, thresholds::V3_PUT_MANY),
        ("durable put", Streams(64), "KV/Put", put, thresholds::V3_PUT_MANY),
        ("transaction", Connections(64), "KV/Txn", transaction, thresholds::V3_TRANSACTION),
    ];
    rates(rows, bench, table)
}

fn rates(rows: &[RateRow], bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let servers = Contestants::start(bench, Contestant::spinney_with_v3)?;
    servers.fill(|server| fill(server, KEYS))?;
    for &(what, callers, method, request, threshold) in rows {
        let title = match callers {
            Connections(count) => format!("v3: {what}, {}", connections(count)),
            Streams(count) => format!("v3: {what}, {count} calls on one connection"),
        };
        let requests: Vec<_> = (0..KEYS).map(request).collect();
        let [[spinney, spinney_cpu], [etcd, etcd_cpu]] =
            servers.repeatedly(|server| rate(server, callers, method, bench.slice, &requests))?;
        table.add(&title, Unit::PerSecond, &spinney).baseline("etcd", &etcd).threshold(threshold);
        table
            .add(format!("{title}: CPU per call"), Unit::Nanoseconds, &spinney_cpu)
            .baseline("etcd", &etcd_cpu);
    }
    Ok(())
}

pub(crate) fn event(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let servers = Contestants::start(bench, Contestant::spinney_with_v3)?;
    let title = format!("v3: {WATCHERS} watchers of one key: until the last has the event");
    servers.add_rows(table, &title, Unit::Milliseconds, thresholds::V3_EVENT, watched)
}

pub(crate) fn memory(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let keys = bench.server_keys();
    let [[spinney], [etcd]] = Contestants::start(bench, Contestant::spinney_with_v3)?.once(|server| {
        fill(server.address, keys)?;
        Ok([server.resident_bytes()?])
    })?;
    table
        .add(format!("v3: resident memory with {keys} keys"), Unit::Bytes, &spinney)
        .baseline("etcd", &etcd)
        .threshold(thresholds::V3_MEMORY);
    Ok(())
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

/// Measures the number of responses per second, and the nanoseconds of CPU time that the server spends on each.
/// Each client starts at another position of `requests`.
fn rate(
    server: &Contestant,
    callers: Callers,
    method: &'static str,
    slice: Duration,
    requests: &[Vec<u8>],
) -> Result<[f64; 2]> {
    let (clients, calls) = match callers {
        Connections(count) => (count, count),
        Streams(count) => (1, count),
    };
    let mut next: Vec<usize> = (0..clients).map(|client| client * 37).collect();
    let mut request_of = |client: usize| {
        next[client] += 1;
        &requests[next[client] % requests.len()]
    };
    let mut crowd = Crowd::connect(server.address, clients, method)?;
    let cpu_before = server.cpu_time()?;
    (0..clients).cycle().take(calls).try_for_each(|client| crowd.send(client, request_of(client)))?;
    let (started, mut responses) = (Instant::now(), 0);
    while started.elapsed() < slice {
        crowd.poll(|client| {
            responses += 1;
            Some(request_of(client))
        })?;
    }
    let rate = f64::from(responses) / started.elapsed().as_secs_f64();
    let cpu = server.cpu_time()?.saturating_sub(cpu_before);
    Ok([rate, cpu.as_secs_f64() * 1e9 / f64::from(responses)])
}

/// Writes `keys` keys, each with a put of its own.
fn fill(server: SocketAddr, keys: usize) -> Result<()> {
    const CLIENTS: usize = 64;
    let mut crowd = Crowd::connect(server, CLIENTS, "KV/Put")?;
    let (mut puts, mut responses) = ((0..keys).map(put), 0);
    (0..CLIENTS).zip(&mut puts).try_for_each(|(client, put)| crowd.send(client, &put))?;
    while responses < keys {
        crowd.poll(|_| {
            responses += 1;
            puts.next()
        })?;
    }
    Ok(())
}

/// Measures the time, in milliseconds, from a put until the last watcher of its key has the event.
fn watched(server: SocketAddr) -> Result<f64> {
    let mut watchers = Crowd::connect(server, WATCHERS, "Watch/Watch")?;
    (0..WATCHERS).try_for_each(|watcher| watchers.send(watcher, &field(1, &field(1, &key(0)))))?;
    watchers.wait_for(WATCHERS)?;
    let mut writer = Crowd::connect(server, 1, "KV/Put")?;
    let started = Instant::now();
    writer.send(0, &put(0))?;
    watchers.wait_for(WATCHERS)?;
    let elapsed = started.elapsed();
    writer.wait_for(1)?;
    Ok(elapsed.as_secs_f64() * 1000.0)
}
