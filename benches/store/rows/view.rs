//! Views of the whole store, and the first write after taking one.

use std::time::{Duration, Instant};

use super::{MILLION, fill};
use crate::shared::keys::{self, VALUE, Values};
use crate::shared::table::{Table, Unit};
use crate::shared::turns::{Turn, in_warm_turns};
use crate::subject::{Store, View};
use crate::{Bench, Result, thresholds};

/// Number of views per turn.
const VIEWS: usize = 10_000;

/// Number of first writes per turn.
const CHANGES: usize = 200;

/// Number of children of the wide directory.
const WIDE: usize = 100_000;

pub(super) fn views(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let (small, large, wide) = (Store::in_memory(), Store::in_memory(), Store::in_memory());
    fill(&small, 1_000)?;
    fill(&large, MILLION)?;
    for number in 0..WIDE {
        wide.set(&wide_key(number), &VALUE)?;
    }
    let turns: [Turn<'_, 1>; 4] = [
        Box::new(|| Ok(nanoseconds_a_view(&small))),
        Box::new(|| Ok(nanoseconds_a_view(&large))),
        Box::new(|| nanoseconds_per_set(&wide, || Some(wide.view()))),
        Box::new(|| nanoseconds_per_set(&wide, || None)),
    ];
    let [[small], [large], [after_view], [without_view]] = in_warm_turns(bench.rounds, turns)?;

    table
        .add("view of 1M keys", Unit::Nanoseconds, &large)
        .baseline("a view of 1,000 keys", &small)
        .threshold(thresholds::VIEW);
    table
        .add("first set after a view, among 100k siblings", Unit::Nanoseconds, &after_view)
        .baseline("without a view", &without_view)
        .threshold(thresholds::SET_AFTER_VIEW);
    Ok(())
}

fn wide_key(number: usize) -> String {
    format!("/wide/{number:06}")
}

/// Measures taking and dropping a view.
fn nanoseconds_a_view(store: &Store) -> [f64; 1] {
    let start = Instant::now();
    for _ in 0..VIEWS {
        drop(std::hint::black_box(store.view()));
    }
    [start.elapsed().as_nanos() as f64 / VIEWS as f64]
}

/// Measures a write while the result of `take_view` exists. The write has to copy the nodes that a view shares.
fn nanoseconds_per_set(store: &Store, take_view: impl Fn() -> Option<View>) -> Result<[f64; 1]> {
    let mut values = Values::new();
    let mut random = keys::Random::new(2);
    let mut spent = Duration::ZERO;
    for _ in 0..CHANGES {
        let key = wide_key(random.below(WIDE as u64) as usize);
        let view = take_view();
        let start = Instant::now();
        store.set(&key, &values.next())?;
        spent += start.elapsed();
        drop(view);
    }
    Ok([spent.as_nanos() as f64 / CHANGES as f64])
}
