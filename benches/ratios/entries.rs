//! Rows whose callers read, modify and write: entries of tables, settings and a lock.
//!
//! A call opens its table anew, as the handler of a request would.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use spinney::Error;

use crate::Result;
use crate::callers::{Style, Tally, Turn, WORK_DIR, complete};

/// The name of the entry that all callers change.
const HOT: &str = "50000";

const ACCOUNTS: u64 = 10;
const LARGE_TABLE_ENTRIES: usize = 100_000;

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Tenant {
    name: String,
    requests: u64,
    quota: u64,
    active: bool,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Settings {
    count: u64,
    limits: BTreeMap<String, u32>,
}

/// The floor: each caller sets a key of its own.
pub(crate) fn sets(turn: &Turn<'_>) -> Result<Tally> {
    turn.repeat(async |call| {
        let put = call.store.put(format!("/plain/{}", call.caller)).value("0123456789");
        match call.style {
            Style::Awaited => put.await.map(drop),
            Style::Blocking => put.send().map(drop),
        }
    })
}

/// Each caller increments an entry of its own.
pub(crate) fn own_entries(turn: &Turn<'_>) -> Result<Tally> {
    turn.callers.remove(WORK_DIR)?;
    let tally = turn.repeat(async |call| {
        let (table, name) = (call.store.table(WORK_DIR)?, call.caller.to_string());
        complete!(call, call.store.transact(|txn| txn.update(&table, &name, increment)))
    })?;
    tally.verify("the sum", sum(turn)?)
}

/// All callers increment one entry.
pub(crate) fn one_entry(turn: &Turn<'_>) -> Result<Tally> {
    contend(turn, &0, |count| count)
}

/// All callers increment one field of one entry.
pub(crate) fn one_struct(turn: &Turn<'_>) -> Result<Tally> {
    let tenant = Tenant { name: "Example Ltd".to_owned(), requests: 0, quota: 1_000, active: true };
    contend(turn, &tenant, |tenant| &mut tenant.requests)
}

/// As [`one_entry`], among many other entries.
pub(crate) fn large_table(turn: &Turn<'_>) -> Result<Tally> {
    let store = turn.callers.store();
    let table = store.table::<u64>(WORK_DIR)?;
    // The entries stay for the row's later turns.
    if table.get(HOT)?.is_none() {
        let names = Vec::from_iter((0..LARGE_TABLE_ENTRIES).map(|number| number.to_string()));
        for batch in names.chunks(1_000) {
            store.transact(|txn| batch.iter().try_for_each(|name| txn.insert(&table, name, &0))).wait()?;
        }
    }
    one_entry(turn)
}

/// Lets all callers increment the `counter` of one entry, which starts as `initial`.
fn contend<T>(turn: &Turn<'_>, initial: &T, counter: fn(&mut T) -> &mut u64) -> Result<Tally>
where
    T: Default + PartialEq + Serialize + DeserializeOwned + 'static,
{
    let table = turn.callers.store().table::<T>(WORK_DIR)?;
    table.insert(HOT, initial).wait()?;
    let tally = turn.repeat(move |call| async move {
        let table = call.store.table::<T>(WORK_DIR)?;
        let increment = |entry: &mut Option<T>| *counter(entry.get_or_insert_default()) += 1;
        complete!(call, call.store.transact(|txn| txn.update(&table, HOT, increment)))
    })?;
    tally.verify("the counter", *counter(&mut table.get(HOT)?.unwrap_or_default()))
}

/// As [`one_entry`], with `Table::update`.
pub(crate) fn table_update(turn: &Turn<'_>) -> Result<Tally> {
    turn.callers.store().table::<u64>(WORK_DIR)?.insert(HOT, &0).wait()?;
    let tally =
        turn.repeat(async |call| complete!(call, call.store.table(WORK_DIR)?.update(HOT, increment)))?;
    tally.verify("the counter", sum(turn)?)
}

/// Each call moves an amount from one of a few accounts to another, and both count the transfer.
pub(crate) fn transfers(turn: &Turn<'_>) -> Result<Tally> {
    #[derive(Default, PartialEq, Serialize, Deserialize)]
    struct Account {
        balance: i64,
        transfers: u64,
    }

    turn.callers.remove(WORK_DIR)?;
    let tally = turn.repeat(async |call| {
        let table = call.store.table::<Account>(WORK_DIR)?;
        let from = call.number % ACCOUNTS;
        let to = (from + 1 + call.number % (ACCOUNTS - 1)) % ACCOUNTS;
        let transfer = call.store.transact(|txn| {
            [(from, -5), (to, 5)].into_iter().try_for_each(|(account, amount)| {
                txn.update(&table, &account.to_string(), |account| {
                    let account = account.get_or_insert_default();
                    account.balance += amount;
                    account.transfers += 1;
                })
            })
        });
        complete!(call, transfer)
    })?;

    let (mut balances, mut transfers) = (0, 0);
    for entry in turn.callers.store().table::<Account>(WORK_DIR)?.iter()? {
        let (_, account) = entry?;
        balances += account.balance;
        transfers += account.transfers;
    }
    if balances != 0 {
        return Err(format!("the transfers have changed the sum of the balances by {balances}").into());
    }
    tally.verify("the number of transfers", transfers / 2)
}

/// All callers increment one setting with `Live::update`, beside so many `other_keys`.
pub(crate) fn settings(turn: &Turn<'_>, other_keys: u32) -> Result<Tally> {
    let open = |store: &spinney::Store| {
        store.settings::<Settings>(WORK_DIR).defaults(Settings::default()).start().wait()
    };
    let lives = turn.callers.stores().iter().map(open).collect::<std::result::Result<Vec<_>, Error>>()?;
    let initial = Settings { count: 0, limits: (0..other_keys).map(|n| (format!("plan{n}"), n)).collect() };
    lives[0].update(move |settings| settings.clone_from(&initial)).wait()?;

    let tally = turn.repeat(move |call| {
        let live = lives[call.store_number].clone();
        async move { complete!(call, live.update(|settings| settings.count += 1)).map(drop) }
    })?;
    tally.verify("the counter", open(turn.callers.store())?.load().count)
}

/// All callers acquire and release one lock.
pub(crate) fn lock(turn: &Turn<'_>) -> Result<Tally> {
    #[derive(Default)]
    struct Fence {
        last_token: AtomicU64,
        has_seen_stale_token: AtomicBool,
    }

    let fence = Arc::new(Fence::default());
    let callers_fence = Arc::clone(&fence);
    let tally = turn.repeat(move |call| {
        let fence = Arc::clone(&callers_fence);
        async move {
            let lock = complete!(call, call.store.lock(WORK_DIR).acquire())?;
            let token = lock.token().get();
            if fence.last_token.swap(token, Ordering::Relaxed) >= token {
                fence.has_seen_stale_token.store(true, Ordering::Relaxed);
            }
            complete!(call, lock.release())
        }
    })?;

    if fence.has_seen_stale_token.load(Ordering::Relaxed) {
        return Err("a holder of the lock had no higher token than the holder before".into());
    }
    match turn.callers.store().lock(WORK_DIR).try_acquire().wait()? {
        Some(lock) => lock.release().wait()?,
        None if tally.errors.is_empty() => return Err("the lock is held after its last release".into()),
        None => {}
    }
    Ok(tally)
}

fn increment(count: &mut Option<u64>) {
    *count.get_or_insert(0) += 1;
}

/// Returns the sum of the table of counters.
fn sum(turn: &Turn<'_>) -> Result<u64> {
    turn.callers.store().table::<u64>(WORK_DIR)?.iter()?.map(|entry| Ok(entry?.1)).sum()
}
