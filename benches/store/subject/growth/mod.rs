//! The work that the group `growth` measures, in a store in memory. To measure another call, add it to [`CALLS`] or
//! [`CASES`].

mod calls;
mod cases;

use std::collections::{BTreeMap, HashSet};
use std::hint::black_box;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use spinney::Store;
use spinney::settings::Live;

use crate::Result;
pub(crate) use calls::{CALLS, SURROUNDINGS};
pub(crate) use cases::CASES;

type StoreResult<T> = std::result::Result<T, spinney::Error>;

/// A TTL that outlasts the benchmark.
const HOUR: Duration = Duration::from_secs(3_600);

/// The settings in `/app`, and those of each tenant.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct App {
    rate: usize,
    routes: BTreeMap<String, Route>,
    blocked: HashSet<String>,
    hosts: Vec<String>,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Route {
    host: String,
    port: u16,
    weight: u32,
}

impl App {
    fn with_routes(count: usize) -> Self {
        let route = |name: String| (name.clone(), Route { host: name, port: 80, weight: 1 });
        Self { routes: names(count).map(route).collect(), ..Self::default() }
    }

    fn write(&self, store: &Store) -> Result<()> {
        store.txn().write("/app", self).commit()?;
        Ok(())
    }

    fn start(store: &Store) -> StoreResult<Live<Self>> {
        store.settings("/app").start().wait()
    }
}

fn names(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("n{number:06}"))
}

/// Sets `count` keys in few edits. Each key has a name in place of the `*` in `pattern`.
fn fill(store: &Store, pattern: &str, count: usize) -> Result<()> {
    for part in Vec::from_iter(names(count)).chunks(5_000) {
        part.iter().fold(store.txn(), |txn, name| txn.set(pattern.replace('*', name), 1)).commit()?;
    }
    Ok(())
}

/// Calls `make` with each of `count` names.
fn many<T>(count: usize, make: impl FnMut(String) -> StoreResult<T>) -> StoreResult<Vec<T>> {
    names(count).map(make).collect()
}

fn start_tenants(store: &Store, count: usize) -> StoreResult<Vec<Live<App>>> {
    many(count, |name| store.settings(format!("/tenants/{name}")).start().wait())
}

/// Returns the time of `work`, without the time to drop its result.
fn time<T>(work: impl FnOnce() -> StoreResult<T>) -> Result<Duration> {
    let began = Instant::now();
    let _result = black_box(work()?);
    Ok(began.elapsed())
}
