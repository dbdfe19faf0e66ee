//! The simulator. Each of its machines runs the member that we ship, from its options to closing its directory. Only the
//! clocks, the disks, the threads and the sockets are simulated.
//!
//! ```text
//!   seed ──► scenario ──► faults, and actions of the operator ──► world ──► checks, after each step and at rest
//! ```
//! `world` has the machines, the network and the clients. `scenarios` says what happens to them, and `checks` lists the
//! rules that must hold. A run has one thread, and takes all random numbers from its seed, so a seed that fails does so
//! every time. `sweep` runs many seeds.

mod checks;
pub(crate) mod plan;
mod random;
pub(crate) mod scenarios;
#[cfg(test)]
mod scripted;
pub(crate) mod sweep;
mod world;
