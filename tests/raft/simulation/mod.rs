//! Simulator of whole clusters: real replicas on a simulated network, with simulated disks, clocks and
//! processes that fail in all the ways that real ones do.
//!
//! ```text
//!   seed ─► Plan ─► World ─┬─ Machine: Replica (core, log, snapshots, tree, deduplication, watchers)
//!                          │     SimulatedDisk, clocks, process
//!                          ├─ Network, Clients, Admin, and faults: nemesis, leader_faults
//!                          └─ checkers: ReferenceLog, invariants, promise_checker, linear, watch_checker
//!
//!   faults ─► heal ─► recovery within a limit ─► faults that last (liveness) ─► heal ─► final checks
//! ```
//! One seed in eight runs the replica of a standalone store, with or without deferred syncs.
//!
//! Every fourth seed enables etcd's v3 API, mixes its commands with the others, and registers services. `grace_laws`
//! checks what outages do to those registrations and leases.
//!
//! There is one thread, and one clock that jumps from event to event. All random numbers come from the seed,
//! so a seed that fails does so every time. [`run`] runs one seed, and [`shrink`] finds the faults that it
//! needs to fail.

mod admin;
mod bootstrap;
mod budget;
mod clients;
pub mod coverage;
mod dedup_model;
mod false_alarms;
mod final_checks;
mod grace_laws;
mod invariants;
mod leader_faults;
#[path = "../../support/linearizability.rs"]
pub mod linearizability;
mod liveness;
mod log_time;
mod machine;
mod nemesis;
mod network;
mod options;
pub mod plan;
mod process;
mod promise_checker;
pub(crate) mod random;
mod rare_events;
mod recovery_phase;
mod reference_log;
pub mod report;
#[cfg(test)]
mod scenarios;
mod steps;
pub mod sweep;
mod v3;
mod voter_changes;
mod watch_checker;
mod workload;
mod world;

use std::panic::{self, AssertUnwindSafe};

use plan::{Faults, Plan};
use report::Report;
use world::World;

/// Result of a run.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// Counts of what happened.
    pub report: Report,
    /// Hash of all events. Equal for two runs of one seed.
    pub trace: u64,
}

/// Violation that a run has found.
#[derive(Clone, Debug)]
pub struct Violation {
    /// Seed of the run.
    pub seed: u64,
    /// Faults that were allowed.
    pub faults: Faults,
    /// Description.
    pub what: String,
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        writeln!(f, "seed {}: {}", self.seed, self.what)?;
        write!(
            f,
            "replay: cargo run --profile sweep --example simulate -- --seed {} --seeds 1 --only {}",
            self.seed, self.faults
        )
    }
}

/// Runs one seed with the allowed faults.
///
/// # Errors
///
/// The first violation.
pub fn run(seed: u64, allowed: &Faults) -> Result<Outcome, Violation> {
    let plan = Plan::of(seed, allowed);
    let faults = plan.faults.clone();
    let ran = panic::catch_unwind(AssertUnwindSafe(|| {
        let mut world = World::new(plan);
        world.run();
        world.outcome()
    }));
    ran.map_err(|cause| {
        let text = cause.downcast_ref::<String>().cloned();
        let text = text.or_else(|| cause.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        Violation { seed, faults, what: text.unwrap_or_else(|| "a panic without a message".to_owned()) }
    })
}

/// Removes faults one by one as long as the seed still fails.
#[must_use]
pub fn shrink(violation: Violation) -> Violation {
    let mut smallest = violation;
    for fault in smallest.faults.0.clone() {
        let mut fewer = smallest.faults.clone();
        fewer.0.remove(&fault);
        if let Err(again) = run(smallest.seed, &fewer) {
            smallest = Violation { faults: fewer, ..again };
        }
    }
    smallest
}
