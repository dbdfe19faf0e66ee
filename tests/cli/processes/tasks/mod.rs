//! Processes that share a queue.
//!
//! ```text
//!   faults           three members and a mirror, under kills, freezes and partitions
//!   mixed_versions   workers of this version and of the previous release, during a rolling upgrade
//!   crew             starts the processes, and checks at the end that no task is lost, ended twice or out of order
//!   worker           the program of this version, which checks the start time and the token of each claim
//!   plain_worker     the program of the previous release; both check that no task or group has two live claims
//! ```

mod crew;
mod faults;
mod mixed_versions;
mod plain_worker;
mod worker;
