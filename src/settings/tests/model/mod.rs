//! A randomized, reproducible simulation of replicas that share settings, and of the people who operate them.
//! Start reading at [`run`], which picks the events.
//!
//! Operators make good edits and typos, with and without a guard. They deploy other versions of an
//! application, roll back, and kill replicas and servers. Reports are delayed and lost, and other writes push
//! the edits out of the history.
//!
//! The model replaces only threads and connections. The store, the records, the members' writes for their
//! mirrors, the plan of a start, the guard and the verdict are the real code. The model remembers each state
//! that the directory has had, and checks these invariants:
//!
//! 1. A replica starts with content that the directory really had at some time, including its secrets,
//!    flattened fields and keys with a TTL. No settings record contains a secret.
//! 2. It starts with the newest state that it can read, and does not fail while the history contains a state
//!    that it is allowed to use.
//! 3. It never starts with a state older than one that a committed report shows as applied, except to match
//!    a replica that reports the same problem.
//! 4. Once all reports have arrived, a replica can start if another replica with the same application is
//!    running.
//! 5. The high-water mark (the newest applied index) never decreases. Idle replicas write nothing but TTL
//!    renewals. Saved copies are discarded once all replicas have applied a repair.
//! 6. A mirror that reaches no member starts with values at least as new as those in its cache.
//! 7. A verdict counts each replica according to its report. Undoing a refused edit restores the previous
//!    state, and loses no other edit.
//! 8. A guard never lets a good key become bad. It accepts every repair, and a return to its active state.
//! 9. A guard never lets an item from the settings file slip into a list in the store.
//! 10. No start falls back across a creation of the directory, unless a running replica uses that state, or
//!     the directory is gone again and the edit log has dropped its deletion.
//!
//! Set `SPINNEY_SEED` to choose the first seed, and `SPINNEY_SEEDS` to choose how many seeds to run.

mod applications;
mod edits;
mod starts;
mod world;

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::test_sizes::quick_and_long;
use applications::Applications;
use world::{REPLICAS, SERVERS, WATCHED_CHANGES, World};

const STEPS: usize = 150;

/// Coverage points, each of which at least one seed must reach. Otherwise, the assertions about them would
/// pass without ever having run.
const COVERAGE_POINTS: &[&str] = &[
    "a start falls back",
    "a start fails although an older state is readable",
    "a start joins replicas behind the floor",
    "a start takes a state that the history has lost",
    "a start takes a secret that the history has lost",
    "a start takes a state of which the edits lack a key",
    "a mirror falls back without a member",
    "a guard refuses a typo while another key is bad",
    "a guard accepts one step of a repair",
    "an edit is reverted",
    "a start fails rather than take a deleted directory",
];

/// Number of seeds from 0 that have to reach all [`COVERAGE_POINTS`]. Other seeds may miss a rare point by
/// chance.
const SEEDS_FOR_FULL_COVERAGE: u64 = 100;

/// Returns the coverage points that the run has reached.
fn run_seed(seed: u64, uses_ttl_key: bool, applications: &Applications) -> BTreeSet<&'static str> {
    // Each refused edit prints a notice, and the test harness captures only `eprintln!`.
    crate::set_notice_handler(|line| eprintln!("spinney: {line}"));
    let mut world = World::new(seed, uses_ttl_key, applications);
    let result = catch_unwind(AssertUnwindSafe(|| {
        run(&mut world);
        run_outage(&mut world);
    }));
    assert!(result.is_ok(), "{}\nrepeat it with SPINNEY_SEED={seed} SPINNEY_SEEDS=1", world.trace.join("\n"));
    world.reached
}

/// In these seeds, a directory is deleted more than once, or after the history has forgotten its beginning.
#[test]
#[ignore = "long"]
fn rare_deletions_keep_the_invariants() {
    let applications = Applications::new();
    for seed in [1_250_404, 1_251_067, 1_252_010, 1_260_457, 1_260_625, 1_320_260, 1_332_741, 1_341_333] {
        run_seed(seed, false, &applications);
    }
    // Here, the only mirror runs while the directory is deleted, so the next edit needs no verdict.
    run_seed(179_870_161_900_637, false, &applications);
    // Here, a stopped member's record has the values from before a deletion that the edit log has dropped.
    run_seed(179_873_604_900_433, false, &applications);
    // Here, a running replica has missed the write of a key with a TTL, and the watch history has dropped that write.
    for seed in [179_909_009_801_557, 179_909_009_801_583, 179_909_009_802_213] {
        run_seed(seed, true, &applications);
    }
}

/// In this seed, a mirror starts from a member's record, and later needs its cache to start without a member.
#[test]
fn a_cache_of_values_from_a_record_serves_the_next_start() {
    run_seed(1_320_391, false, &Applications::new());
}

fn a_fleet_keeps_the_invariants(default_seeds: u64) {
    let variable = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let first = variable("SPINNEY_SEED").unwrap_or(0);
    let seeds = variable("SPINNEY_SEEDS").unwrap_or(default_seeds);

    let applications = Applications::new();
    let mut reached = BTreeSet::new();
    for seed in first..first + seeds {
        let uses_ttl_key = seed % 2 == 1;
        reached.extend(run_seed(seed, uses_ttl_key, &applications));
    }
    if first == 0 && seeds >= SEEDS_FOR_FULL_COVERAGE {
        let missed: Vec<_> = COVERAGE_POINTS.iter().filter(|point| !reached.contains(**point)).collect();
        assert!(missed.is_empty(), "no seed has reached {missed:?}");
    }
}

quick_and_long!(a_fleet_keeps_the_invariants, 2, 100);

/// Runs [`STEPS`] random events, then repairs the settings and checks that all activity stops.
fn run(world: &mut World<'_>) {
    for _ in 0..STEPS {
        if world.uses_ttl_key && world.random_below(12) == 0 {
            world.edit_ttl_key();
        }
        world.keep_trace_of_ttl_key(WATCHED_CHANGES / 2);

        let replica = world.random_below(REPLICAS);
        let server = world.random_below(SERVERS);
        match world.random_below(100) {
            0..8 => world.edit_with_curl(),
            8..10 => world.delete_directory(),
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

/// Edits the settings while all replicas are down, so that nobody saves a copy, and then restarts them.
fn run_outage(world: &mut World<'_>) {
    (0..REPLICAS).for_each(|replica| world.stop(replica));
    (0..4).for_each(|_| world.edit_with_curl());
    world.shorten_history();
    (0..REPLICAS).for_each(|replica| world.restart(replica));
}
