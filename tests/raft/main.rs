//! Tests of the consensus core and the replicated state, without threads, clocks and sockets: scripts, random
//! inputs and exhaustive search.
//!
//! A test belongs here if a script or a seed decides everything that happens. Whole members are simulated in
//! `tests/simulation`.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod changes;
mod cores;
mod exhaustive;
mod lineage;
mod log_time;
mod outages;
mod partial_graphs;
mod random;
mod replica;
mod replicas;
mod scripts;
#[path = "../support/mod.rs"]
mod support;
