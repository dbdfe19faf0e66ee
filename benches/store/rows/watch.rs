//! Delivery of an event to many watchers in the process: the duration of a write that returns when all queues
//! have the event.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::baselines::{Callbacks, Channels};
use crate::shared::keys::{Random, VALUE, Values};
use crate::shared::table::{Table, Unit};
use crate::shared::throughput::per_second;
use crate::shared::turns::in_warm_turns;
use crate::subject::{Store, Watchers};
use crate::{Bench, Result, thresholds};

/// Number of events per turn.
const EVENTS: usize = 50;

const KEY: &str = "/watched/key";

/// The largest allocation between two scattered watchers.
const GAP_BYTES_MAX: u64 = 8 << 10;

pub(super) fn events(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    events_to(1_000, "1,000", bench, table)?;
    events_to(10_000, "10,000", bench, table)
}

fn events_to(count: usize, label: &str, bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let callbacks = Callbacks::new(count);
    let channels = Channels::new(count);
    let store = Store::in_memory();
    let watchers = store.watch(KEY, count, || {})?;

    // Watchers that start together lie at equal distances in memory, so the CPU can load them ahead.
    // An application that starts them over time allocates other things in between.
    let mut random = Random::new(1);
    let mut gaps: Vec<Vec<u8>> = Vec::new();
    let other_store = Store::in_memory();
    let allocate_gap = || gaps.push(vec![1; random.below(GAP_BYTES_MAX) as usize]);
    let scattered_watchers = other_store.watch(KEY, count, allocate_gap)?;

    let [[called, _], [sent, _], [set, received], [scattered, _]] = in_warm_turns(
        bench.rounds,
        [
            Box::new(|| Ok([time_baseline(|event| callbacks.notify(event), || {}), f64::NAN])),
            Box::new(|| Ok([time_baseline(|event| channels.notify(event), || channels.drain()), f64::NAN])),
            Box::new(|| time_sets(&store, &watchers, count)),
            Box::new(|| time_sets(&other_store, &scattered_watchers, count)),
        ],
    )?;

    let title = format!("one event to {label} watchers");
    table
        .add(&title, Unit::Nanoseconds, &set)
        .baseline("a loop over callbacks", &called)
        .threshold(thresholds::WATCH_BESIDE_CALLBACKS);
    table
        .add(&title, Unit::Nanoseconds, &set)
        .baseline("a loop over channels", &sent)
        .threshold(thresholds::WATCH_BESIDE_CHANNELS);
    table
        .add(format!("{title}, scattered in memory"), Unit::Nanoseconds, &scattered)
        .baseline("started together", &set)
        .threshold(thresholds::WATCH_SCATTERED);
    // This row reveals a change that only moves work from the writer to the watchers.
    table.add(format!("{title}, until all have taken it"), Unit::Nanoseconds, &received);
    Ok(())
}

/// Measures a writer whose watchers wait on threads. Each watcher that has parked costs the writer a system call.
pub(super) fn followed_sets(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let sets = |watchers| {
        let store = Store::in_memory();
        let threads = store.watch(KEY, watchers, || {})?.follow();
        let began = Instant::now();
        let rate = per_second(&[KEY.to_owned()], 1, bench.slice, 64, || Ok(super::setter(&store)))?;
        drop(store);

        let mut events = 0;
        for thread in threads {
            events += thread.join().map_err(|_| "a watcher has panicked")?;
        }
        Ok([rate, events as f64 / watchers as f64 / began.elapsed().as_secs_f64()])
    };
    let [[alone, _], one, eight] =
        in_warm_turns(bench.rounds, [Box::new(|| sets(0)), Box::new(|| sets(1)), Box::new(|| sets(8))])?;
    for (who, [sets, events]) in [("1 waiting watcher", one), ("8 waiting watchers", eight)] {
        table.add(format!("set in memory, {who}"), Unit::PerSecond, &sets).baseline("no watcher", &alone);
        // A watcher that falls behind the history skips events, which leaves more CPU time to the writer.
        table.add(format!("events per watcher, {who}"), Unit::PerSecond, &events).baseline("sets", &sets);
    }
    Ok(())
}

/// Returns the nanoseconds that `notify` takes per event. `drain` runs after each event, and is not measured.
fn time_baseline(notify: impl Fn(&Arc<[u8]>), drain: impl Fn()) -> f64 {
    let mut spent = Duration::ZERO;
    for _ in 0..EVENTS {
        let event = Arc::from(VALUE);
        let start = Instant::now();
        notify(&event);
        spent += start.elapsed();
        drain();
    }
    spent.as_nanos() as f64 / EVENTS as f64
}

/// Returns the nanoseconds per event until the write returns, and until all `count` watchers have taken it.
fn time_sets(store: &Store, watchers: &Watchers, count: usize) -> Result<[f64; 2]> {
    let mut values = Values::new();
    let began = Instant::now();
    let mut spent = Duration::ZERO;
    for _ in 0..EVENTS {
        let start = Instant::now();
        store.set(KEY, &values.next())?;
        spent += start.elapsed();

        // Empty the queues after each event, so that no watcher falls behind.
        let delivered = watchers.drain();
        if delivered != count {
            return Err(format!("{delivered} of {count} watchers had the event").into());
        }
    }
    Ok([spent, began.elapsed()].map(|time| time.as_nanos() as f64 / EVENTS as f64))
}
