//! A seeded model of a fleet, and of the people who operate it.
//!
//! People make good edits and typos, with and without a guard. They deploy other versions of a program, roll back, and kill
//! replicas and servers. Reports are delayed and lost, and other writes push the edits out of the history.
//!
//! The model replaces only threads and connections. The store, the records, the members' writes for their mirrors, the
//! plan of a start, the guard and the verdict are the real code. The model remembers each state that the directory has
//! had, and checks these invariants:
//!
//! 1. A start takes a state that the directory once had, apart from a value that a record leaves out.
//! 2. It takes the newest state that it can read, and does not fail while the history has one that it may take.
//! 3. It never goes behind a state whose report was committed, unless it joins a replica that has its problem.
//! 4. Once reports have settled, a replica starts if another one with the same program runs.
//! 5. The mark never decreases. An idle fleet writes only renewals. Copies go when all have applied a repair.
//! 6. Without a member, a mirror starts with values at least as new as those in its cache.
//! 7. A verdict counts each replica by its report. Taking back restores the state before, and no other edit is lost.
//! 8. A guard lets no good key become bad, and accepts each repair and the return to its active state.
//! 9. A guard lets no item of the file into a list of the store.
//!
//! `SPINNEY_SEED` is the first seed, and `SPINNEY_SEEDS` their number.

mod edits;
mod programs;
mod starts;
mod world;

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::test_sizes::quick_and_long;
use programs::Programs;
use world::{REPLICAS, SERVERS, World};

const STEPS: usize = 150;

/// Situations that the seeds must reach. Otherwise the checks for them would pass without having run.
const SITUATIONS: &[&str] = &[
    "a start goes back",
    "a start fails although an older state is readable",
    "a start joins replicas behind the floor",
    "a start takes a state that the history has lost",
    "a mirror goes back without a member",
    "a guard refuses a typo while another key is bad",
    "a guard accepts one step of a repair",
    "an edit is taken back",
];

fn a_fleet_keeps_the_invariants(default_seeds: u64) {
    let variable = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let first = variable("SPINNEY_SEED").unwrap_or(0);
    let seeds = variable("SPINNEY_SEEDS").unwrap_or(default_seeds);

    let programs = Programs::new();
    let mut reached = BTreeSet::new();
    for seed in first..first + seeds {
        let mut world = World::new(seed, &programs);
        let result = catch_unwind(AssertUnwindSafe(|| run(&mut world)));
        assert!(
            result.is_ok(),
            "{}\nrepeat it with SPINNEY_SEED={seed} SPINNEY_SEEDS=1",
            world.log.join("\n")
        );
        reached.extend(world.reached);
    }
    if seeds >= default_seeds {
        let missed: Vec<_> = SITUATIONS.iter().filter(|situation| !reached.contains(**situation)).collect();
        assert!(missed.is_empty(), "no seed has reached {missed:?}");
    }
}

quick_and_long!(a_fleet_keeps_the_invariants, 15, 500);

fn run(world: &mut World<'_>) {
    for _ in 0..STEPS {
        let replica = world.below(REPLICAS);
        let server = world.below(SERVERS);
        match world.below(100) {
            0..10 => world.edit_with_curl(),
            10..20 => world.edit_through_guard(replica),
            20..26 => world.edit_with_verdict(),
            26..30 => world.repair(),
            30..40 => world.follow(replica),
            40..48 => world.deliver_report(replica),
            48..54 => world.write_summary(server),
            54..60 => world.settle(),
            60..72 => world.restart(replica),
            72..82 => world.restart_in_settled_fleet(replica),
            82..85 => world.start_without_member(replica),
            85..92 => world.stop(replica),
            92..94 => (0..REPLICAS).for_each(|replica| world.stop(replica)),
            94..96 => world.crash_server(server),
            _ => world.shorten_history(),
        }
        world.check_mark();
    }

    world.repair();
    world.restart(REPLICAS - 1);
    world.settle();
    world.check_idle_fleet();
}
