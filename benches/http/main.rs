//! Benchmark of the HTTP server. It is compared with the first etcd in `PATH`. The thresholds are for 3.5.
//!
//! Run it with `cargo bench --features http --bench http`, or with `--features v3` to include the v3 API.
//! [`shared::harness`] describes the options, and [`shared::table`] the output.
//!
//! Each server is a process. All use the same disk, and fsync every write. The servers get the same load in
//! turns, from one thread of this process over keep-alive connections.
//!
//! Clients and servers share the machine, so the clients do as little work as possible. The server [`bare`]
//! only receives, fsyncs and responds. It shows the best that this machine and these clients can do.

#![allow(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

mod bare;
mod contestants;
#[path = "../shared/mod.rs"]
mod shared;
mod thresholds;
mod v2;
#[cfg(feature = "v3")]
mod v3;

use std::process::ExitCode;
use std::time::Duration;

use shared::Result;
use shared::harness::{Bench, Effort, Group, Suite};

const GROUPS: &[(&str, Group)] = &[
    ("v2-get", v2::gets),
    ("v2-put", v2::puts),
    ("v2-watch", v2::event),
    ("v2-idle", v2::idle_clients),
    ("v2-memory", v2::memory),
    #[cfg(feature = "v3")]
    ("v3-range", v3::ranges),
    #[cfg(feature = "v3")]
    ("v3-put", v3::puts),
    #[cfg(feature = "v3")]
    ("v3-watch", v3::event),
    #[cfg(feature = "v3")]
    ("v3-paging", v3::paging::measure),
    #[cfg(feature = "v3")]
    ("v3-memory", v3::memory),
    #[cfg(feature = "v3")]
    ("v3-overhead", v2::puts_with_v3),
];

fn main() -> ExitCode {
    let suite = Suite {
        groups: GROUPS,
        children: &[(shared::servers::FLAG, shared::servers::serve), (bare::FLAG, bare::serve)],
        full: Effort { rounds: 7, slice: Duration::from_secs(2) },
        quick: Effort { rounds: 3, slice: Duration::from_millis(500) },
    };
    suite.main()
}
