//! Rows about stores in an application that keeps all cores busy.

mod application;

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use spinney::Store;

use crate::members::{self, Members, VALUE, keys};
use crate::shared::raw_log::{RECORD, RawLog};
use crate::shared::table::{Table, Unit};
use crate::shared::throughput::per_second;
use crate::shared::turns::{Series, in_turns};
use crate::{Bench, Result, thresholds};
use application::{BusyCores, latency};

/// The library needs up to this long to notice that the cores are free again.
const COOL_DOWN: Duration = Duration::from_secs(1);

const KEY: &str = "/key";
const TIMEOUT: Duration = Duration::from_secs(60);

/// Measures durable writes on each path that passes them between threads. The baseline runs under the same load.
pub(crate) fn latencies(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let log = Mutex::new(RawLog::create(&bench.scratch.join("raw"))?);
    let sync = || {
        let mut log = log.lock();
        log.write(&[1; RECORD])?;
        log.sync()
    };
    let mut add = |title: &str, callers, threshold, call: &(dyn Fn() -> Result<()> + Sync)| -> Result<()> {
        let _busy = BusyCores::start()?;
        let [[bare], [spinney]] = in_turns(
            bench.rounds,
            [
                Box::new(|| Ok([latency(1, bench.slice, sync)?])),
                Box::new(|| Ok([latency(callers, bench.slice, call)?])),
            ],
        )?;
        table
            .add(format!("busy cores: {title}"), Unit::Milliseconds, &spinney)
            .baseline("a bare fsync", &bare)
            .threshold(threshold);
        Ok(())
    };

    let store = Store::open(bench.scratch.join("standalone"))?;
    add("standalone set", 1, thresholds::BUSY_SET, &|| members::set(&store, KEY))?;
    add("standalone set, 8 callers", 8, thresholds::BUSY_SET, &|| members::set(&store, KEY))?;
    add("submit, until its callback", 1, thresholds::BUSY_SET, &|| set_with_callback(&store))?;

    let watch = store.watch(KEY).start()?;
    add("submit, until its event", 1, thresholds::BUSY_SET, &|| {
        let _write = store.put(KEY).value(VALUE).submit();
        Ok(watch.recv_timeout(TIMEOUT).map(drop)?)
    })?;
    drop(watch);

    let awaited = Arc::new(Mutex::new(Arc::new(OnceLock::new())));
    let slot = Arc::clone(&awaited);
    let report = move |_| drop(slot.lock().set(Ok(())));
    let _subscription = store.watch(KEY).start()?.on_event(report)?;
    add("submit, until the callback of a watch", 1, thresholds::BUSY_SET, &|| {
        let result = Arc::new(OnceLock::new());
        let sender = Arc::clone(&result);
        *awaited.lock() = Arc::clone(&result);
        // A write that fails has no event.
        store.put(KEY).value(VALUE).submit().on_done(move |written| {
            if let Err(error) = written {
                drop(sender.set(Err(error.to_string())));
            }
        });
        Ok(result.wait().clone()?)
    })?;

    let _guard = store.guard("/guarded", |_| Ok(())).wait()?;
    add("guarded submit", 1, thresholds::BUSY_SET, &|| {
        Ok(store.put("/guarded/key").value(VALUE).submit().wait().map(drop)?)
    })?;

    add("guarded set, 2 callers", 2, thresholds::BUSY_SET, &|| members::set(&store, "/guarded/key"))?;

    let members = Members::start(bench.scratch)?;
    let leader = members.leader()?;
    add("replicated set", 1, thresholds::BUSY_SET, &|| members::set(&leader, KEY))?;

    #[cfg(all(feature = "http", feature = "connect"))]
    {
        use crate::shared::load;

        let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
        let server = spinney::http::Server::new(leader.clone()).listen(listener).start()?;
        let connection = Mutex::new(load::Connection::new(server.addresses()[0])?);
        let put = load::put(0);
        add("replicated PUT over HTTP", 1, thresholds::BUSY_REMOTE_SET, &|| match connection
            .lock()
            .call(&put)?
        {
            200 | 201 => Ok(()),
            status => Err(format!("status {status}").into()),
        })?;

        let mirror = Store::connect([format!("http://{}", server.addresses()[0])])?;
        add("replicated set by a mirror", 1, thresholds::BUSY_REMOTE_SET, &|| members::set(&mirror, KEY))?;
    }
    Ok(())
}

fn set_with_callback(store: &Store) -> Result<()> {
    // Unlike a channel, a `OnceLock` parks its waiter without yielding first.
    let result = Arc::new(OnceLock::new());
    let sender = Arc::clone(&result);
    store.put(KEY).value(VALUE).submit().on_done(move |written| drop(sender.set(written)));
    Ok(result.wait().as_ref().map(drop).map_err(ToString::to_string)?)
}

pub(crate) fn throughput(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let keys = keys();
    let members = Members::start(bench.scratch)?;
    let leader = members.leader()?;
    for callers in [2, 64] {
        let writer = || Ok(|key: &str| members::set(&leader, key));
        let [busy, idle] = busy_and_idle(bench, || per_second(&keys, callers, bench.slice, 1, writer))?;
        table
            .add(format!("busy cores: replicated sets, {callers} callers"), Unit::PerSecond, &busy)
            .baseline("an idle process", &idle)
            .threshold(thresholds::BUSY_THROUGHPUT);
    }
    Ok(())
}

/// Measures how close a lock comes to its expiry between two renewals.
pub(crate) fn renewals(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    const TTL: Duration = Duration::from_secs(2);

    let members = Members::start(bench.scratch)?;
    let lock = members.leader()?.lock("/lock").ttl(TTL).acquire().wait()?;
    let [busy, idle] = busy_and_idle(bench, || {
        let began = Instant::now();
        let mut least = TTL;
        while began.elapsed() < TTL {
            least = least.min(lock.remaining());
            std::thread::sleep(Duration::from_millis(2));
        }
        Ok((TTL - least).as_secs_f64() * 1e3)
    })?;
    table
        .add("busy cores: used part of a lock's TTL of 2 s", Unit::Milliseconds, &busy)
        .baseline("an idle process", &idle)
        .threshold(thresholds::BUSY_RENEWAL);
    Ok(())
}

/// Measures a failover that needs an election timeout, which late ticks would stretch.
#[cfg(feature = "testing")]
pub(crate) fn failovers(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let [busy, idle] = busy_and_idle(bench, || {
        let cluster = spinney::testing::Cluster::start(3)?;
        let leader = cluster.leader().ok_or("there is no leader")?;
        let survivor = cluster.store((leader + 1) % 3);
        members::set(&survivor, KEY)?;

        let began = Instant::now();
        cluster.isolate(&[leader]);
        members::set(&survivor, KEY)?;
        Ok(began.elapsed().as_secs_f64() * 1e3)
    })?;
    table
        .add("busy cores: the leader is cut off, until the next write", Unit::Milliseconds, &busy)
        .baseline("an idle process", &idle)
        .threshold(thresholds::BUSY_TIMEOUT);
    Ok(())
}

/// Runs `measure` alternately beside busy threads and without them.
fn busy_and_idle(bench: &Bench<'_>, measure: impl Fn() -> Result<f64>) -> Result<[Series; 2]> {
    let busy = || {
        let busy = BusyCores::start()?;
        let value = measure()?;
        drop(busy);
        std::thread::sleep(COOL_DOWN);
        Ok([value])
    };
    let [[busy], [idle]] = in_turns(bench.rounds, [Box::new(busy), Box::new(|| Ok([measure()?]))])?;
    Ok([busy, idle])
}
