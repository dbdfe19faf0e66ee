//! Deterministic simulation of a cluster. Each machine runs the member that we ship, from its options to
//! closing its directory. Only the clocks, the disks, the threads and the sockets are simulated.
//!
//! ```text
//!   seed ──► scenario ──► faults and operator actions ──► world ──► checks, after each step and at rest
//! ```
//! `world` has the machines, the network and the clients, and `scenarios` says what happens to them.
//! `invariants` lists what must hold, and `checks` verifies it. A run has one thread, and takes all random
//! numbers from its seed, so a seed that fails does so every time. `sweep` runs many seeds.
//!
//! The tests are in `seeds`, `scripted` and `distant_members`. A test belongs here if it needs whole members, and a seed decides
//! everything that happens. `examples/simulate.rs` is the simulator's command line.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

#[macro_use]
mod invariants;

mod checks;
mod distant_members;
mod old_copies;
mod plan;
mod random;
mod scenarios;
mod scripted;
mod seeds;
#[path = "../support/sizes.rs"]
mod sizes;
mod sweep;
mod world;
