//! Rows about the calls of one mirror, beside those of its member. The member leads three in this process.

use std::hint::black_box;
use std::net::TcpListener;
use std::path::Path;
use std::time::{Duration, Instant};

use spinney::Store;
use spinney::http::Server;

use crate::members::{self, Members, keys};
use crate::slice::per_second;
use crate::table::{Reach, Row, Table, Unit};
use crate::turns::in_turns;
use crate::{Options, Result};

const GET: &str = "one mirror: get; its member";
const CONNECT: &str = "one mirror: connect, with 1,000 keys";
const SET: &str = "one mirror: durable set, 1 caller; its member";
const SETS: &str = "one mirror: durable set, 16 callers; its member";

/// Reads need no long turns, and many short ones show a difference of a few percent.
const GET_ROUNDS: usize = 101;
const GET_SLICE: Duration = Duration::from_millis(10);

const CONNECTS: usize = 51;

pub(crate) fn measure(options: &Options, scratch: &Path, table: &mut Table) -> Result<()> {
    if ![GET, CONNECT, SET, SETS].iter().any(|name| options.wants(name)) {
        return Ok(());
    }
    let members = Members::start(&scratch.join("one-mirror"))?;
    let member = members.leader()?;
    let server = Server::new(member.clone()).listen(TcpListener::bind("127.0.0.1:0")?).start()?;
    let url = format!("http://{}", server.addresses()[0]);
    if options.wants(CONNECT) {
        table.add(connects(&member, &url)?);
    }
    let (mirror, keys) = (Store::connect([&url])?, keys());
    let mut compare = |what: &str, rounds, unit, reach, turn: &dyn Fn(&Store) -> Result<f64>| -> Result<()> {
        if options.wants(what) {
            let [[spinney], [limit]] =
                in_turns(rounds, [Box::new(|| Ok([turn(&mirror)?])), Box::new(|| Ok([turn(&member)?]))])?;
            table.add(Row { what: what.to_owned(), unit, spinney, limit: Some(limit), reach });
        }
        Ok(())
    };
    compare(GET, GET_ROUNDS, Unit::PerSecond, Reach::TimesAtLeast(0.95), &|store| {
        let get = |key: &str| {
            black_box(store.get(key)?.value().first());
            Ok(())
        };
        per_second(&keys, 1, GET_SLICE, 64, || Ok(get))
    })?;
    let sets = |store: &Store, callers| {
        per_second(&keys, callers, options.slice, 1, || Ok(|key: &str| members::set(store, key)))
    };
    compare(SET, options.rounds, Unit::Nanoseconds, Reach::ToCompare, &|store| Ok(1e9 / sets(store, 1)?))?;
    compare(SETS, options.rounds, Unit::PerSecond, Reach::ToCompare, &|store| sets(store, 16))
}

/// Measures `connect` for a tenth of the keys.
fn connects(member: &Store, url: &str) -> Result<Row> {
    let directories = member.list("/svc")?;
    let prefixes = directories[..directories.len() / 10].iter().map(|directory| directory.key());
    let connector = prefixes.fold(Store::connector([url]), |connector, prefix| connector.mirror(prefix));
    let connect = || {
        let began = Instant::now();
        let _mirror = connector.clone().connect()?;
        Ok([began.elapsed().as_secs_f64() * 1e3])
    };
    let [[spinney]] = in_turns(CONNECTS, [Box::new(connect)])?;
    Ok(Row {
        what: CONNECT.to_owned(),
        unit: Unit::Milliseconds,
        spinney,
        limit: None,
        reach: Reach::AtMost(10.0),
    })
}
