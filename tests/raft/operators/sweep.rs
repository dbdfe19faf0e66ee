//! Runs many seeds, and reports what they have covered.

use std::collections::BTreeMap;
use std::fmt::Debug;

use super::truth::Mark;
use super::world::{TICK, World};
use crate::support::seeds;

/// Number of seeds in the quick tests. They are too few to reach all situations.
pub(super) const QUICK_SEEDS: u64 = 2;

/// Runs `count` seeds. Those of a long test have to carry out all `actions`, and to reach all `situations`.
pub(super) fn sweep(count: u64, run: impl Fn(u64) -> World, actions: &[impl Debug], situations: &[Mark]) {
    let mut counts: BTreeMap<_, _> = actions.iter().map(|action| (format!("{action:?}"), 0)).collect();
    let mut unreached = situations.to_vec();
    let mut ticks = 0;
    let mut steps = 0;
    for seed in seeds(0..count) {
        let truth = &run(seed).truth;
        for (action, count) in &truth.actions {
            *counts.entry(action.clone()).or_default() += count;
        }
        unreached.retain(|mark| !truth.reached.contains(mark));
        ticks += truth.now;
        steps += truth.steps;
    }

    let hours = TICK.as_secs_f64() * ticks as f64 / 3600.0;
    let (survived, never): (BTreeMap<_, _>, BTreeMap<_, _>) =
        counts.into_iter().partition(|(_, count)| *count > 0);
    let never: Vec<_> = never.into_keys().chain(unreached.iter().map(|mark| format!("{mark:?}"))).collect();
    println!("seeds {:?}: {hours:.1} simulated hours in {steps} steps", seeds(0..count));
    println!("  survived: {survived:?}");
    println!("  never happened: {never:?}");
    if count > QUICK_SEEDS && seeds(0..count) == (0..count) {
        assert!(never.is_empty(), "no seed has reached {never:?}");
    }
}
