//! Delivery of an event to many watchers in the process: the duration of a write that returns when all queues
//! have the event.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::baselines::Callbacks;
use crate::shared::keys::{VALUE, Values};
use crate::shared::table::{Table, Threshold, Unit};
use crate::shared::turns::in_warm_turns;
use crate::subject::Store;
use crate::{Bench, Result, thresholds};

/// Number of events per turn.
const EVENTS: usize = 50;

pub(super) fn events(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    events_to(1_000, "1,000", thresholds::WATCH_1_000, bench, table)?;
    events_to(10_000, "10,000", thresholds::WATCH_10_000, bench, table)
}

fn events_to(
    count: usize,
    label: &str,
    threshold: Threshold,
    bench: &Bench<'_>,
    table: &mut Table,
) -> Result<()> {
    const KEY: &str = "/watched/key";

    let callbacks = Callbacks::new(count);
    let store = Store::in_memory();
    let watchers = store.watch(KEY, count)?;

    let tell = || {
        let mut spent = Duration::ZERO;
        for _ in 0..EVENTS {
            let event = Arc::from(VALUE);
            let start = Instant::now();
            callbacks.tell(&event);
            spent += start.elapsed();
        }
        Ok([spent.as_nanos() as f64 / EVENTS as f64, f64::NAN])
    };
    let set = || {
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
    };
    let [[tell, _], [set, received]] = in_warm_turns(bench.rounds, [Box::new(tell), Box::new(set)])?;
    table
        .add(format!("one event to {label} watchers"), Unit::Nanoseconds, &set)
        .baseline("a loop over callbacks", &tell)
        .threshold(threshold);
    // This row reveals a change that only moves work from the writer to the watchers.
    table.add(
        format!("one event to {label} watchers, until all have taken it"),
        Unit::Nanoseconds,
        &received,
    );
    Ok(())
}
