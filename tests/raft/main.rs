//! Tests of the consensus core and the replicated state, without threads, clocks and sockets: scripts, random
//! inputs and exhaustive search.
//!
//! A test belongs here if a script or a seed decides everything that happens. Whole members are simulated in
//! `tests/simulation`.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

#[cfg(feature = "testing")]
mod changes;
mod cores;
mod exhaustive;
mod lineage;
#[cfg(feature = "testing")]
mod log_time;
#[cfg(feature = "testing")]
mod outages;
mod partial_graphs;
mod random;
#[cfg(feature = "testing")]
mod replica;
#[cfg(feature = "testing")]
mod replicas;
mod scripts;
mod slow_links;
#[path = "../support/mod.rs"]
mod support;
