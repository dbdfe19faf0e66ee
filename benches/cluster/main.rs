//! Benchmark of a cluster with three members, and of its mirrors. All of them share the cores and the disk of this
//! machine.
//!
//! `cargo bench --bench cluster` measures members in one process. With `--features cli`, it also measures mirrors, and
//! three `spinney serve` beside three etcd, if that is installed. [`shared::harness`] describes the options, and
//! [`shared::table`] the output.

#![allow(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

mod bare;
mod busy;
#[cfg(feature = "cli")]
mod command;
#[cfg(feature = "cli")]
mod distant;
#[cfg(feature = "cli")]
mod fleet;
mod in_process;
mod members;
#[cfg(all(feature = "cli", feature = "connect"))]
mod mirrors;
#[cfg(all(feature = "http", feature = "connect"))]
mod one_mirror;
#[cfg(feature = "cli")]
mod processes;
#[cfg(feature = "cli")]
mod servers;
#[path = "../shared/mod.rs"]
mod shared;
#[cfg(feature = "testing")]
mod slow_disks;
mod thresholds;
#[cfg(feature = "cli")]
mod usage;

use std::process::ExitCode;
use std::time::Duration;

use shared::Result;
use shared::harness::{Bench, ChildMain, Effort, Group, Suite};

const GROUPS: &[(&str, Group)] = &[
    ("members-set-1", |bench, table| in_process::sets(1, thresholds::SET_1, bench, table)),
    ("members-set-16", |bench, table| in_process::sets(16, thresholds::SET_16, bench, table)),
    ("members-set-64", |bench, table| in_process::sets(64, thresholds::SET_64, bench, table)),
    ("members-set-256", |bench, table| in_process::sets(256, thresholds::SET_256, bench, table)),
    ("members-get", in_process::gets),
    ("members-close", in_process::handovers),
    ("members-catch-up", in_process::catch_up),
    #[cfg(feature = "testing")]
    ("slow-disks", slow_disks::sets),
    ("busy-latency", busy::latencies),
    ("busy-throughput", busy::throughput),
    ("busy-renewals", busy::renewals),
    #[cfg(feature = "testing")]
    ("busy-failover", busy::failovers),
    #[cfg(feature = "cli")]
    ("distant-put", distant::puts),
    #[cfg(feature = "cli")]
    ("distant-killed", distant::failovers),
    #[cfg(feature = "cli")]
    ("servers-put", servers::puts),
    #[cfg(feature = "cli")]
    ("servers-killed", servers::killed),
    #[cfg(feature = "cli")]
    ("servers-frozen", servers::frozen),
    #[cfg(feature = "cli")]
    ("servers-memory", servers::memory),
    #[cfg(feature = "cli")]
    ("proxies", fleet::measure),
    #[cfg(feature = "cli")]
    ("command", command::measure),
    #[cfg(all(feature = "http", feature = "connect"))]
    ("mirror-get", one_mirror::gets),
    #[cfg(all(feature = "http", feature = "connect"))]
    ("mirror-set", one_mirror::sets),
    #[cfg(all(feature = "http", feature = "connect"))]
    ("mirror-connect", one_mirror::connects),
    #[cfg(all(feature = "cli", feature = "connect"))]
    ("mirrors-1000", mirrors::measure::<1_000>),
    #[cfg(all(feature = "cli", feature = "connect"))]
    ("mirrors-10000", mirrors::measure::<10_000>),
    #[cfg(all(feature = "cli", feature = "connect"))]
    ("verdicts-1000", mirrors::verdicts::<1_000>),
    #[cfg(all(feature = "cli", feature = "connect"))]
    ("verdicts-10000", mirrors::verdicts::<10_000>),
    #[cfg(all(feature = "cli", feature = "connect"))]
    ("passwords", mirrors::passwords::measure),
];

const CHILDREN: &[(&str, ChildMain)] = &[
    #[cfg(feature = "cli")]
    (shared::servers::FLAG, shared::servers::serve),
    #[cfg(all(feature = "cli", feature = "connect"))]
    (mirrors::broadcast::FLAG, mirrors::broadcast::serve),
];

fn main() -> ExitCode {
    let suite = Suite {
        groups: GROUPS,
        children: CHILDREN,
        full: Effort { rounds: 9, slice: Duration::from_millis(500) },
        quick: Effort { rounds: 3, slice: Duration::from_millis(200) },
    };
    suite.main()
}
