//! Everyday calls on the directory `/app`, and the data that can grow around them.

use std::any::Any;
use std::time::Duration;

use spinney::Store;

use super::{App, HOUR, StoreResult, fill, many, start_tenants, time};
use crate::Result;
use Data::{Directory, History, Unrelated};

/// How often a call runs in one turn.
const REPETITIONS: usize = 9;

/// What a [`Surrounding`] makes larger.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Data {
    /// The content of `/app`, and the history with it.
    Directory,
    /// Other keys, and the history with them.
    History,
    Unrelated,
}

pub(crate) struct Surrounding {
    pub(crate) name: &'static str,
    pub(crate) data: Data,
    /// A usual size.
    pub(crate) size: usize,
    /// Returns the handles that have to stay alive.
    create: fn(&Store, usize) -> Result<Box<dyn Any>>,
}

pub(crate) struct Call {
    pub(crate) name: &'static str,
    /// The call may take time in proportion to this data.
    pub(crate) grows_with: &'static [Data],
    time: fn(&Store) -> Result<Duration>,
}

impl Surrounding {
    /// Returns the time of each of the [`CALLS`] in nanoseconds.
    pub(crate) fn time_calls(&self, size: usize) -> Result<[f64; CALLS.len()]> {
        let store = Store::in_memory();
        App::with_routes(10).write(&store)?;
        let _handles = (self.create)(&store, size)?;

        let mut times = [0.0; CALLS.len()];
        for (call, time) in CALLS.iter().zip(&mut times) {
            *time = (call.time)(&store)?.as_secs_f64() * 1e9;
        }
        Ok(times)
    }
}

pub(crate) const SURROUNDINGS: &[Surrounding] = &[
    Surrounding {
        name: "own routes",
        data: Directory,
        size: 300,
        create: |store, count| App::with_routes(count).write(store).map(keep),
    },
    Surrounding {
        name: "other keys",
        data: History,
        size: 5_000,
        create: |store, count| fill(store, "/other/*", count).map(keep),
    },
    Surrounding {
        name: "other edits",
        data: History,
        size: 1_000,
        create: |store, count| Ok(keep(many(count, |name| store.set("/other", name))?)),
    },
    Surrounding {
        name: "tenants",
        data: History,
        size: 100,
        create: |store, count| Ok(keep(start_tenants(store, count)?)),
    },
    Surrounding {
        name: "locks",
        data: History,
        size: 300,
        create: |store, count| Ok(keep(many(count, |name| store.lock(name).ttl(HOUR).acquire().wait())?)),
    },
    Surrounding {
        name: "guards",
        data: Unrelated,
        size: 100,
        create: |store, count| Ok(keep(many(count, |name| store.guard(name, |_| Ok(())).wait())?)),
    },
    Surrounding {
        name: "watches",
        data: Unrelated,
        size: 2_000,
        create: |store, count| Ok(keep(many(count, |name| store.watch(name).buffer(4).start())?)),
    },
];

pub(crate) const CALLS: &[Call] = &[
    Call { name: "get", grows_with: &[], time: |store| median(|_| store.get("/app/rate")) },
    Call { name: "set", grows_with: &[], time: |store| median(|number| store.set("/app/rate", number)) },
    Call { name: "status", grows_with: &[], time: |store| median(|_| Ok(store.status())) },
    Call {
        name: "dry run",
        grows_with: &[],
        time: |store| median(|number| store.txn().set("/app/rate", number).dry_run().wait()),
    },
    Call { name: "watch", grows_with: &[], time: |store| median(|_| store.watch("/app").start()) },
    Call {
        name: "lock and release",
        grows_with: &[],
        time: |store| median(|_| store.lock("/lock").acquire().wait()?.release().wait()),
    },
    Call {
        name: "announce",
        grows_with: &[],
        time: |store| median(|number| store.announce(format!("/up/{number}"), 1, HOUR)),
    },
    Call { name: "list", grows_with: &[Directory], time: |store| median(|_| store.list("/app/routes")) },
    Call { name: "get_as", grows_with: &[Directory], time: |store| median(|_| store.get_as::<App>("/app")) },
    Call { name: "write", grows_with: &[Directory], time: write },
    Call { name: "start settings", grows_with: &[Directory], time: |store| median(|_| App::start(store)) },
    Call { name: "apply an edit", grows_with: &[Directory], time: apply_edit },
    Call { name: "update", grows_with: &[Directory], time: update },
    Call { name: "revert", grows_with: &[Directory], time: revert },
    Call {
        name: "edits",
        grows_with: &[Directory, History],
        time: |store| median(|_| store.edits("/app/rate").wait()),
    },
    Call {
        name: "backup",
        grows_with: &[Directory, History],
        time: |store| median(|_| store.backup(std::io::sink())),
    },
];

fn write(store: &Store) -> Result<Duration> {
    let mut app: App = store.get_as("/app")?.unwrap_or_default();
    median(|number| {
        app.rate = number;
        store.txn().write("/app", &app).commit()
    })
}

fn apply_edit(store: &Store) -> Result<Duration> {
    let app = App::start(store)?;
    median(|number| app.applied(store.set("/app/rate", number)?.index()).wait())
}

fn update(store: &Store) -> Result<Duration> {
    let app = App::start(store)?;
    median(|_| app.update(|app| app.rate += 1).wait())
}

fn revert(store: &Store) -> Result<Duration> {
    let index = store.index();
    median(|number| {
        store.set("/app/rate", number)?;
        store.revert("/app", index).wait()
    })
}

fn keep(handles: impl Any) -> Box<dyn Any> {
    Box::new(handles)
}

/// Returns the median time of `call`, which gets a new number each time.
fn median<T>(mut call: impl FnMut(usize) -> StoreResult<T>) -> Result<Duration> {
    let mut times = (0..REPETITIONS).map(|number| time(|| call(number))).collect::<Result<Vec<_>>>()?;
    times.sort();
    Ok(times[REPETITIONS / 2])
}
