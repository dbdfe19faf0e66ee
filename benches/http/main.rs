//! Benchmark of the HTTP server. It is compared with etcd 3.4, if that is installed.
//!
//! ```text
//!   cargo bench --features http --bench http                 every row
//!   cargo bench --features http --bench http -- get put      only the rows whose name contains one of these
//!   cargo bench --features http --bench http -- --quick      fewer and shorter rounds, fewer keys
//!   cargo bench --features v3 --bench http -- v3:            the rows of the v3 API, which need that feature
//!   cargo bench --features v3 --bench http -- "paging through 25000"    a single row
//! ```
//!
//! With `--earlier=PROGRAM`, a build of this benchmark from another commit takes the place of etcd, and each ratio
//! comes with its spread over the rounds. `cargo bench --no-run` prints the path of that program. With `--enable-v3`,
//! this build's store has v3 enabled in the rows of the v2 API, too.
//!
//! Each server is a process. All use the same disk, and sync every write. The servers get the same load in
//! turns, from one thread of this process over keep-alive connections. The table has medians over the rounds;
//! a ratio is the median of the ratios of each round.
//!
//! Clients and servers share the machine, so the clients do as little work as possible. The server `bare`
//! only receives, syncs and responds: it is the limit of this machine and these clients.

#![allow(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

mod bare;
mod rows;
#[path = "../shared/mod.rs"]
mod shared;
#[cfg(feature = "v3")]
mod v3;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use shared::{Result, servers};

/// Options of the command line.
struct Options {
    rounds: usize,
    slice: Duration,
    /// Number of keys in the row about memory.
    keys: usize,
    wanted: Vec<String>,
    /// Build of this benchmark from another commit.
    earlier: Option<PathBuf>,
    enables_v3: bool,
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let outcome = match arguments.first().map(String::as_str) {
        Some(servers::FLAG) => servers::serve(&arguments[1..]),
        Some(bare::FLAG) => bare::serve(&arguments[1..]),
        // Only `cargo bench` passes `--bench`. `cargo test --all-targets` starts this program too.
        _ if arguments.iter().all(|argument| argument != "--bench") => {
            println!("nothing is measured except by `cargo bench`");
            Ok(())
        }
        _ => rows::measure(&Options::parse(&arguments), &scratch()),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

impl Options {
    fn parse(arguments: &[String]) -> Self {
        let is_quick = arguments.iter().any(|argument| argument == "--quick");
        let wanted = arguments.iter().filter(|argument| !argument.starts_with("--")).cloned().collect();
        let earlier =
            arguments.iter().find_map(|argument| argument.strip_prefix("--earlier=")).map(PathBuf::from);
        let enables_v3 = arguments.iter().any(|argument| argument == servers::ENABLE_V3);
        if is_quick {
            Self { rounds: 3, slice: Duration::from_millis(500), keys: 50_000, wanted, earlier, enables_v3 }
        } else {
            Self { rounds: 7, slice: Duration::from_secs(2), keys: 1_000_000, wanted, earlier, enables_v3 }
        }
    }

    fn wants(&self, row: &str) -> bool {
        self.wanted.is_empty() || self.wanted.iter().any(|part| row.contains(part.as_str()))
    }
}

/// Returns the directory of this run, on the disk of the build directory.
fn scratch() -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("http-{}", std::process::id()))
}
