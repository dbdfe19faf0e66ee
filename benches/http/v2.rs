//! Rows about etcd's v2 API.

use crate::contestants::Contestants;
use crate::shared::load::{self, Connection, connections, fill, name, put, request};
use crate::shared::servers::Contestant;
use crate::shared::table::{Table, Threshold, Unit};
use crate::shared::waiting::{time_fan_out, waiting};
use crate::{Bench, Result, thresholds};

/// Number of keys in the rows about throughput.
const KEYS: usize = 1_000;

/// Number of clients that wait for one key, and of clients that wait for other keys.
const WAITING: usize = 1_000;
const IDLE: usize = 10_000;

/// Number of keys that the idle clients wait for.
const IDLE_KEYS: usize = 100;

pub(crate) fn gets(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let requests: Vec<_> = (0..KEYS).map(|n| request("GET", &name(n), "")).collect();
    rates("GET", &requests, [thresholds::GET_ONE, thresholds::GET_MANY], bench, table)
}

pub(crate) fn puts(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let requests: Vec<_> = (0..KEYS).map(put).collect();
    rates("durable PUT", &requests, [thresholds::PUT_ONE, thresholds::PUT_MANY], bench, table)
}

/// Measures the responses per second to `requests`, with one connection and with many.
fn rates(
    what: &str,
    requests: &[Vec<u8>],
    [one, many]: [Threshold; 2],
    bench: &Bench<'_>,
    table: &mut Table,
) -> Result<()> {
    let servers = Contestants::start(bench, Contestant::spinney)?.with_bare(bench)?;
    servers.fill(|server| fill(server, KEYS))?;
    for (clients, threshold) in [(1, one), (16, many), (64, many)] {
        let title = format!("{what}, {}", connections(clients));
        let measure = |server| load::rate(&[server], clients, bench.slice, requests);
        servers.add_rows(table, &title, Unit::PerSecond, threshold, measure)?;
    }
    Ok(())
}

/// Measures how much enabling the v3 API slows down the writes of the v2 API.
#[cfg(feature = "v3")]
pub(crate) fn puts_with_v3(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    use crate::shared::turns::in_warm_turns;

    let requests: Vec<_> = (0..KEYS).map(put).collect();
    let with_v3 = Contestant::spinney_with_v3(&bench.scratch.join("with-v3"))?;
    let without = Contestant::spinney(&bench.scratch.join("without"))?;
    let rate = |server: &Contestant| Ok([load::rate(&[server.address], 64, bench.slice, &requests)?]);
    let [[with_v3], [without]] =
        in_warm_turns(bench.rounds, [Box::new(|| rate(&with_v3)), Box::new(|| rate(&without))])?;
    table
        .add("durable PUT with v3 enabled, 64 connections", Unit::PerSecond, &with_v3)
        .baseline("without v3", &without);
    Ok(())
}

pub(crate) fn event(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let servers = Contestants::start(bench, Contestant::spinney)?.with_bare(bench)?;
    let title = format!("{WAITING} clients wait for one key: until the last has the event");
    servers.add_rows(table, &title, Unit::Milliseconds, thresholds::EVENT, |server| {
        let clients = waiting(&[server], WAITING, |_| "/v2/keys/awaited?wait=true".to_owned())?;
        time_fan_out(clients, server, "/awaited")
    })
}

/// Measures the memory and the threads that waiting clients cost.
pub(crate) fn idle_clients(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let servers = Contestants::start(bench, Contestant::spinney)?;
    let [[bytes, threads], [etcd_bytes, etcd_threads]] = servers.once(|server| {
        let before = server.resident_bytes()?;
        let mut clients =
            waiting(&[server.address], IDLE, |n| format!("/v2/keys/idle/{}?wait=true", n % IDLE_KEYS))?;
        let measured = [(server.resident_bytes()? - before) / IDLE as f64, server.threads()?];

        // Check that the watches work, so that a server cannot look good by dropping them.
        Connection::new(server.address)?.call(&request("PUT", "/v2/keys/idle/7", "value=now"))?;
        for client in clients.iter_mut().skip(7).step_by(IDLE_KEYS) {
            client.read_response()?;
        }
        Ok(measured)
    })?;
    table
        .add(format!("{IDLE} clients wait: memory per client"), Unit::Bytes, &bytes)
        .baseline("etcd", &etcd_bytes)
        .threshold(thresholds::MEMORY_PER_CLIENT);
    table.add(format!("{IDLE} clients wait: threads"), Unit::Plain, &threads).baseline("etcd", &etcd_threads);
    Ok(())
}

pub(crate) fn memory(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let keys = bench.server_keys();
    let [[spinney], [etcd]] = Contestants::start(bench, Contestant::spinney)?.once(|server| {
        fill(server.address, keys)?;
        Ok([server.resident_bytes()?])
    })?;
    table
        .add(format!("resident memory with {keys} keys"), Unit::Bytes, &spinney)
        .baseline("etcd", &etcd)
        .threshold(thresholds::MEMORY);
    Ok(())
}
