//! Benchmark of the store. The baselines are small programs for the same job: a file, a map, a channel.
//!
//! Run it with `cargo bench --bench store`. [`shared::harness`] describes the options, and [`shared::table`] the output.
//!
//! [`rows`] contains the measurements, and [`subject`] the calls to Spinney. Other databases are measured by the
//! package `benches/peers`.

#![allow(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

mod baselines;
mod child;
mod device;
mod rows;
#[path = "../shared/mod.rs"]
mod shared;
mod subject;
mod thresholds;

use std::process::ExitCode;
use std::time::Duration;

use shared::Result;
use shared::harness::{Bench, Effort, Suite};

fn main() -> ExitCode {
    let suite = Suite {
        groups: rows::GROUPS,
        children: &[(child::FLAG, child::run)],
        full: Effort { rounds: 11, slice: Duration::from_millis(300) },
        quick: Effort { rounds: 3, slice: Duration::from_millis(100) },
    };
    suite.main()
}
