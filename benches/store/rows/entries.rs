//! Typed subscriptions: the cost of one change, the time to wake a thread, and the memory of idle subscriptions.
//!
//! The calls to Spinney are here and not in `subject`, so that `benches/compare` can leave this module out for a
//! commit that lacks them.

use std::path::Path;
use std::task::{Context, Waker};
use std::time::Instant;

use spinney::{Entries, Store};

use crate::child::run_in_child;
use crate::shared::keys::Random;
use crate::shared::machine::Memory;
use crate::shared::table::{Table, Unit};
use crate::shared::turns::{Series, Turn, in_warm_turns};
use crate::shared::wake_up::{time_channels, time_wake_ups};
use crate::{Bench, Result, thresholds};

const DIR: &str = "/routes";

/// Number of changes per turn. The turn that warms up also fills the histories.
const CHANGES: usize = 10_000;

const IDLE_SUBSCRIPTIONS: usize = 10_000;
const IDLE_SUBSCRIPTION_BYTES_MAX: f64 = 2_000.0;

/// Subscribes to `dir`, and takes the first batch.
fn subscribe(store: &Store, dir: &str) -> Result<Entries<u64>> {
    let mut entries = store.watch_entries(dir)?;
    entries.try_recv()?;
    Ok(entries)
}

pub(super) fn changes(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let [[few], [many]] = in_warm_turns(bench.rounds, [changes_among(100)?, changes_among(10_000)?])?;
    table
        .add("a set and its batch, among 10,000 entries", Unit::Nanoseconds, &many)
        .baseline("among 100", &few)
        .threshold(thresholds::CHANGE_AMONG_ENTRIES);
    Ok(())
}

/// Returns a turn that measures the nanoseconds to change a random one of `count` entries, and to receive it.
fn changes_among(count: usize) -> Result<Turn<'static, 1>> {
    let store = Store::in_memory();
    let keys: Vec<_> = (0..count).map(|number| format!("{DIR}/{number:05}")).collect();
    for key in &keys {
        store.set(key, 0)?;
    }
    let mut entries = subscribe(&store, DIR)?;

    let mut random = Random::new(1);
    Ok(Box::new(move || {
        let start = Instant::now();
        for _ in 0..CHANGES {
            store.set(random.pick(&keys), random.next_u64())?;
            if entries.try_recv()?.len() != 1 {
                return Err("a batch has more than the changed entry".into());
            }
        }
        Ok([start.elapsed().as_nanos() as f64 / CHANGES as f64])
    }))
}

pub(super) fn wake_ups(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    for (count, label) in [(1, "a waiting thread"), (1_000, "the last of 1,000 waiting threads")] {
        let [[channels], [entries]] = in_warm_turns(
            bench.rounds,
            [Box::new(|| Ok([time_channels(count)?])), Box::new(|| Ok([time_subscribers(count)?]))],
        )?;
        table
            .add(format!("from a set to {label}"), Unit::Nanoseconds, &entries)
            .baseline("bare channels", &channels);
    }
    Ok(())
}

fn time_subscribers(count: usize) -> Result<f64> {
    let store = Store::in_memory();
    let key = format!("{DIR}/a");
    let subscribers = (0..count).map(|_| Ok(subscribe(&store, DIR)?.into_iter())).collect::<Result<_>>()?;
    time_wake_ups(subscribers, |number| Ok(store.set(&key, number).map(drop)?))
}

pub(super) fn idle(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let [bytes] = run_in_child("memory-entries", bench.scratch)?;
    table
        .add("memory per idle subscription, of 10,000", Unit::Bytes, &Series::of([bytes]))
        .baseline("its budget", &Series::of([IDLE_SUBSCRIPTION_BYTES_MAX]))
        .threshold(thresholds::MEMORY_PER_SUBSCRIPTION);
    Ok(())
}

/// Task of a child: starts subscriptions for which a task waits. Each has its own directory, which costs the most.
pub(super) fn idle_memory(_: &Path) -> Result<Vec<f64>> {
    let store = Store::in_memory();
    let before = Memory::now()?;
    let mut subscriptions = Vec::with_capacity(IDLE_SUBSCRIPTIONS);
    for number in 0..IDLE_SUBSCRIPTIONS {
        let mut entries = subscribe(&store, &format!("/tenants/{number}"))?;
        if entries.poll_recv(&mut Context::from_waker(Waker::noop())).is_ready() {
            return Err("an idle subscription has a batch".into());
        }
        subscriptions.push(entries);
    }
    Ok(vec![Memory::now()?.since(&before).own as f64 / subscriptions.len() as f64])
}
