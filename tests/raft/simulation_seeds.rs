//! Simulated clusters under all kinds of faults, by seed. `examples/simulate.rs` runs any number of them.

use std::hash::{BuildHasher, RandomState};

use crate::simulation::plan::Faults;
use crate::simulation::report::Report;
use crate::simulation::sweep::Sweep;

/// Seeds that have found a bug, with its description. Each bug has a script or a test of its own, too,
/// because a seed leads to another run as soon as the simulator changes.
const FOUND: &[(u64, &str)] = &[
    (800_059, "a leader and a member wait for each other's next number: raft::tests"),
    (800_123, "the same"),
    (5_001_817, "a member that was removed while it was down never learns of that: scripts e18 and e19"),
    (5_004_388, "simulator: a leader without ticks counts as running"),
    (5_010_375, "the same"),
    (5_016_167, "simulator: a pause is cut short by a shorter one"),
    (5_019_265, "the same"),
    (5_004_066, "a repeated request for a vote makes a member forget its leader: script a18"),
    (7_000_882, "a leader sends the same entries to a member with a full disk after every answer"),
    (8_000_517, "a member with a full disk requests a snapshot again after every part"),
    (5_000_581, "simulator: a damaged frame breaks a connection that is broken already, without end"),
    (
        5_003_635,
        "a member that has become the only one gives a caller the result of another write: tests/raft/replica.rs",
    ),
    (5_005_433, "simulator: a removed member continues while the cluster must be idle"),
    (5_006_954, "an older answer ends a probe, and all entries are sent again: script b15"),
    (5_011_958, "simulator: a damaged copy replaces a disk"),
    (5_019_055, "as 5006954"),
    (8_001_468, "simulator: no leader can notice an old copy of a disk any more"),
    (9_661_785_617_954, "simulator: all members that a removed one knows are removed, too"),
    (802_011, "simulator: a learner that was just added looks like a removed member that nothing can reach"),
    (1_386, "a follower takes the log time of its own uncommitted entries: src/consensus/raft/terms.rs"),
    (9_200_066, "the only electable member is a learner by its own log and does not campaign: script e26"),
    (4_454_408, "simulator: a commit is judged by a membership that was appended after it: script e29"),
    (4_455_305, "the same"),
    (4_453_509, "simulator: a disk is lost that a membership in a late message needs: script e30"),
    (718_413_611, "later terms inherit the time of a truncated entry: tests/raft/log_time.rs"),
    (61_000_257, "simulator: a leader starts from its wall clock, and dies before the checker sees that"),
    (62_010_250, "simulator: the former id of a member that has joined anew counts as a running peer"),
    (
        62_022_395,
        "a removed voter asks only voters that are gone, and never learns of that: scripts e31 and e32",
    ),
];

fn sweep(first: u64, seeds: u64, twice: bool) -> Report {
    let sweep = Sweep { first, seeds, faults: Faults::all(), twice, shrinks: true, violations_max: 1 };
    let swept = sweep.run(|_| {});
    println!("{}", swept.report);
    for violation in &swept.violations {
        println!("{violation}");
    }
    assert!(swept.violations.is_empty(), "{} violations", swept.violations.len());
    assert!(!swept.report.is_undecided(), "too many histories were too hard to check");
    swept.report
}

/// Runs seeds that lose, duplicate and damage messages in a short time. A random seed can take thirty times as long.
#[test]
fn a_few_short_seeds_pass() {
    for seed in [8, 9, 13] {
        sweep(seed, 1, false);
    }
}

/// Every fifth seed has automatic voters.
#[test]
fn seeds_with_automatic_voters_pass() {
    for seed in crate::support::seeds(1..3) {
        sweep(5 * seed, 1, false);
    }
}

/// Every fourth seed has commands of etcd's v3 API.
#[test]
fn seeds_with_v3_pass() {
    let reports = crate::support::seeds(0..2).map(|seed| sweep(4 * seed + 3, 1, false));
    let has_run = |report: &Report| report.coverage.iter().any(|(mark, _)| mark == "a command of v3 has run");
    assert_ne!(reports.filter(has_run).count(), 0);
}

/// Runs the same seeds each time, and each of them twice to check that a run depends on its seed only. Many
/// seeds must also meet all rare events, or they prove little.
#[test]
#[ignore = "long"]
fn fixed_seeds_pass_and_repeat_exactly() {
    let missing = sweep(1, 100, true).coverage.missing_after(100);
    assert!(missing.is_empty(), "never met: {missing:?}");
}

#[test]
#[ignore = "long"]
fn seeds_that_have_found_bugs_pass() {
    for (seed, what) in FOUND {
        println!("{seed}: {what}");
        sweep(*seed, 1, false);
    }
}

/// Runs new seeds each time. A failure prints the command that repeats it.
#[test]
#[ignore = "long"]
fn new_seeds_pass() {
    sweep(RandomState::new().hash_one(0u8) >> 20, 100, false);
}
