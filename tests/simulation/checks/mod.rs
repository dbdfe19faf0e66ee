//! Verifies the invariants that `invariants.rs` lists.
//!
//! A check that has to remember something is a type with private state, which belongs to the world, a process
//! or a directory, according to how long that state is valid. The other checks are methods of `World`.

pub(crate) mod clients;
pub(crate) mod durable_promises;
mod grace_periods;
pub(crate) mod lineage;
pub(crate) mod log_time;
pub(crate) mod messages;
pub(crate) mod raft;
pub(crate) mod reads;
pub(crate) mod reference_log;
mod replicated_state;
mod rest;
pub(crate) mod scope;
mod settling;
pub(crate) mod shedding;
pub(crate) mod watchers;
pub(crate) mod writes;
