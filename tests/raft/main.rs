//! Tests of the consensus core and the replicated state, without threads, clocks and sockets: scripts, random
//! inputs, exhaustive search, the simulator of whole clusters, and that of an operator's actions on whole members.
//!
//! A test belongs here if a script or a seed decides everything that happens.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod changes;
mod cores;
mod exhaustive;
mod lineage;
mod log_time;
#[path = "../support/model/mod.rs"]
#[allow(dead_code, reason = "tests/api plays the model against the tree")]
mod model;
#[cfg(feature = "testing")]
mod operators;
mod outages;
mod partial_graphs;
mod random;
mod replica;
mod replicas;
mod scripts;
#[allow(unreachable_pub, reason = "examples/simulate.rs has it as a public module")]
mod simulation;
mod simulation_seeds;
#[path = "../support/mod.rs"]
mod support;
