//! Rows about the calls of one mirror, beside those of its member. The member leads three in this process.

use std::hint::black_box;
use std::net::TcpListener;
use std::time::{Duration, Instant};

use spinney::Store;
use spinney::http::{Running, Server};

use crate::members::{self, Members, keys};
use crate::shared::keys::shuffled_numbers;
use crate::shared::table::{Table, Unit};
use crate::shared::throughput::per_second;
use crate::shared::turns::{Series, in_warm_turns};
use crate::{Bench, Result, thresholds};

/// Reads need no long turns, and many short ones show a difference of a few percent.
const GET_ROUNDS: usize = 101;
const GET_SLICE: Duration = Duration::from_millis(10);

const CONNECTS: usize = 51;

/// A cluster whose leader accepts mirrors at `url`.
struct ServingLeader {
    url: String,
    _server: Running,
    store: Store,
    _members: Members,
}

impl ServingLeader {
    fn start(bench: &Bench<'_>) -> Result<Self> {
        let members = Members::start(bench.scratch)?;
        let store = members.leader()?;
        let server = Server::new(store.clone()).listen(TcpListener::bind("127.0.0.1:0")?).start()?;
        let url = format!("http://{}", server.addresses()[0]);
        Ok(Self { url, _server: server, store, _members: members })
    }

    /// Runs `turn` alternately on a new mirror and on the leader. Returns their results in that order.
    fn beside_mirror(&self, rounds: usize, turn: impl Fn(&Store) -> Result<f64>) -> Result<[Series; 2]> {
        let mirror = Store::connect([&self.url])?;
        let [[mirror], [member]] = in_warm_turns(
            rounds,
            [Box::new(|| Ok([turn(&mirror)?])), Box::new(|| Ok([turn(&self.store)?]))],
        )?;
        Ok([mirror, member])
    }
}

pub(crate) fn gets(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    // The member has its keys in memory in the order of their writing, and the mirror in that of their names. Reading
    // them in either order would favour one of the two.
    let written = keys();
    let keys: Vec<_> =
        shuffled_numbers(written.len()).into_iter().map(|number| written[number].clone()).collect();
    let [mirror, member] = ServingLeader::start(bench)?.beside_mirror(GET_ROUNDS, |store| {
        let get = |key: &str| {
            black_box(store.get(key)?.value().first());
            Ok(())
        };
        per_second(&keys, 1, GET_SLICE, 64, || Ok(get))
    })?;
    table
        .add("one mirror: get", Unit::PerSecond, &mirror)
        .baseline("its member", &member)
        .threshold(thresholds::MIRROR_GET);
    Ok(())
}

pub(crate) fn sets(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let keys = keys();
    let leader = ServingLeader::start(bench)?;
    let rate = |store: &Store, callers| {
        per_second(&keys, callers, bench.slice, 1, || Ok(|key: &str| members::set(store, key)))
    };

    let [mirror, member] = leader.beside_mirror(bench.rounds, |store| Ok(1e9 / rate(store, 1)?))?;
    table
        .add("one mirror: durable set, 1 caller", Unit::Nanoseconds, &mirror)
        .baseline("its member", &member)
        .threshold(thresholds::MIRROR_SET_1);

    let [mirror, member] = leader.beside_mirror(bench.rounds, |store| rate(store, 16))?;
    table
        .add("one mirror: durable set, 16 callers", Unit::PerSecond, &mirror)
        .baseline("its member", &member)
        .threshold(thresholds::MIRROR_SET_16);
    Ok(())
}

/// Measures `connect` for a tenth of the keys.
pub(crate) fn connects(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let keys = keys();
    let leader = ServingLeader::start(bench)?;
    let directories = leader.store.list("/svc")?;
    let prefixes = directories[..directories.len() / 10].iter().map(|directory| directory.key());
    let connector =
        prefixes.fold(Store::connector([&leader.url]), |connector, prefix| connector.mirror(prefix));

    let connect = || {
        let began = Instant::now();
        let _mirror = connector.clone().connect()?;
        Ok([began.elapsed().as_secs_f64() * 1e3])
    };
    let fill = || {
        let began = Instant::now();
        let store = Store::in_memory();
        keys[..keys.len() / 10].iter().try_for_each(|key| members::set(&store, key))?;
        Ok([began.elapsed().as_secs_f64() * 1e3])
    };
    let [[connect], [fill]] = in_warm_turns(CONNECTS, [Box::new(connect), Box::new(fill)])?;
    table
        .add("one mirror: connect, with 1,000 keys", Unit::Milliseconds, &connect)
        .baseline("filling a store in memory", &fill)
        .threshold(thresholds::MIRROR_CONNECT);
    Ok(())
}
