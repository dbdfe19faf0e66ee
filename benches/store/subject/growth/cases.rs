//! Work on many items at once.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::task::{Context, Waker};
use std::time::Duration;

use serde::Deserialize;
use spinney::Store;

use super::{App, HOUR, Route, fill, many, names, start_tenants, time};
use crate::Result;

type TimedWork = fn(&Store, usize) -> Result<Duration>;

pub(crate) struct Case {
    /// `N` stands for the size.
    pub(crate) name: &'static str,
    /// A usual size.
    pub(crate) size: usize,
    /// False if the documentation says that the work grows faster than its size.
    pub(crate) is_linear: bool,
    work: TimedWork,
}

impl Case {
    const fn linear(name: &'static str, size: usize, work: TimedWork) -> Self {
        Self { name, size, is_linear: true, work }
    }

    const fn quadratic(name: &'static str, size: usize, work: TimedWork) -> Self {
        Self { name, size, is_linear: false, work }
    }

    pub(crate) fn time(&self, size: usize) -> Result<Duration> {
        (self.work)(&Store::in_memory(), size)
    }
}

pub(crate) const CASES: &[Case] = &[
    Case::linear("start N tenants", 100, |store, count| time(|| start_tenants(store, count))),
    Case::linear("drop N deleted tenants", 40, drop_deleted_tenants),
    Case::linear("exit with N tenants that have only defaults", 30, exit_with_tenants),
    Case::linear("start with N routes as defaults", 200, start_with_defaults),
    Case::linear("N typed writes in one transaction", 100, write_in_one_transaction),
    Case::linear("add to a HashSet of N", 200, add_to_set),
    Case::linear("add to a Vec of N", 200, add_to_list),
    Case::linear("update N routes that have an unknown key", 30, update_beside_unknown_keys),
    Case::linear("delete and revert N keys", 1_000, delete_and_revert),
    Case::linear("N puts of a lease", 300, put_with_lease),
    Case::quadratic("N puts of a lease while `lost` is awaited", 100, put_while_awaiting_loss),
    Case::quadratic("N shared holders of a lock", 100, share_lock),
    Case::quadratic("release one of N permits, with N waiters", 20, release_permit),
    Case::quadratic("read N routes in a tagged enum", 30, read_tagged_enum),
];

fn drop_deleted_tenants(store: &Store, count: usize) -> Result<Duration> {
    fill(store, "/tenants/*/rate", count)?;
    let tenants = start_tenants(store, count)?;
    time(|| {
        for (name, _tenant) in names(count).zip(tenants) {
            store.remove(format!("/tenants/{name}")).recursive().send()?;
        }
        Ok(())
    })
}

fn exit_with_tenants(store: &Store, count: usize) -> Result<Duration> {
    let tenants = start_tenants(store, count)?;
    time(|| {
        store.shutdown().wait()?;
        drop(tenants);
        Ok(())
    })
}

fn start_with_defaults(store: &Store, count: usize) -> Result<Duration> {
    fill(store, "/app/routes/*/port", count)?;
    time(|| store.settings::<App>("/app").defaults(App::with_routes(count)).start().wait())
}

fn write_in_one_transaction(store: &Store, count: usize) -> Result<Duration> {
    time(|| names(count).fold(store.txn(), |txn, name| txn.write(name, &Route::default())).commit())
}

fn add_to_set(store: &Store, count: usize) -> Result<Duration> {
    App { blocked: names(count).collect(), ..App::default() }.write(store)?;
    time_update(store, |app| _ = app.blocked.insert("new".to_owned()))
}

fn add_to_list(store: &Store, count: usize) -> Result<Duration> {
    App { hosts: names(count).collect(), ..App::default() }.write(store)?;
    time_update(store, |app| app.hosts.push("new".to_owned()))
}

fn update_beside_unknown_keys(store: &Store, count: usize) -> Result<Duration> {
    fill(store, "/app/routes/*/comment", count)?;
    time_update(store, |app| app.routes.values_mut().for_each(|route| route.weight = 2))
}

fn time_update(store: &Store, edit: fn(&mut App)) -> Result<Duration> {
    let app = App::start(store)?;
    time(|| app.update(edit).wait())
}

fn delete_and_revert(store: &Store, count: usize) -> Result<Duration> {
    fill(store, "/app/*", count)?;
    let index = store.index();
    time(|| {
        store.remove("/app").recursive().send()?;
        store.revert("/app", index).wait()
    })
}

fn put_with_lease(store: &Store, count: usize) -> Result<Duration> {
    let lease = store.lease(HOUR).wait()?;
    time(|| many(count, |name| lease.put(name, 1).wait()))
}

fn put_while_awaiting_loss(store: &Store, count: usize) -> Result<Duration> {
    let lease = store.lease(HOUR).wait()?;
    let mut lost = lease.lost();
    time(|| many(count, |name| lease.put(name, 1).wait().inspect(|_| poll(&mut lost))))
}

fn share_lock(store: &Store, count: usize) -> Result<Duration> {
    time(|| many(count, |_| store.lock("/lock").shared().ttl(HOUR).acquire().wait()))
}

fn release_permit(store: &Store, count: usize) -> Result<Duration> {
    let permits = u32::try_from(count)?;
    let acquire = || store.semaphore("/pool", permits).ttl(HOUR).acquire();
    let mut held = many(count, |_| acquire().wait())?;
    let mut waiters = Vec::from_iter((0..count).map(|_| acquire()));
    for _ in 0..3 {
        waiters.iter_mut().for_each(poll);
        // This write queues behind those of the waiters.
        drop(store.lock("/settled").acquire().wait()?);
    }

    // Every waiter watches the newest holder.
    let newest = held.pop().ok_or("a semaphore has a permit")?;
    time(|| {
        newest.release().wait()?;
        let next = waiters.remove(0).wait()?;
        waiters.iter_mut().for_each(poll);
        Ok(next)
    })
}

fn read_tagged_enum(store: &Store, count: usize) -> Result<Duration> {
    #[derive(Deserialize)]
    #[serde(tag = "kind")]
    enum Backend {
        Pool { routes: BTreeMap<String, Route> },
    }
    App::with_routes(count).write(store)?;
    store.set("/app/kind", "Pool")?;
    time(|| Ok(store.get_as("/app")?.map(|Backend::Pool { routes }| routes)))
}

fn poll(waiter: &mut (impl Future + Unpin)) {
    let _ = Pin::new(waiter).poll(&mut Context::from_waker(Waker::noop()));
}
