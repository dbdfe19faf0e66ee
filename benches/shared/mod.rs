//! The harness that the benchmarks share: their command line, their table, and their servers and clients.

#![allow(dead_code, reason = "each benchmark takes what it needs")]

#[cfg(feature = "v3")]
pub(crate) mod grpc;
pub(crate) mod harness;
pub(crate) mod keys;
#[cfg(feature = "http")]
#[path = "../../tests/support/launcher.rs"]
pub(crate) mod launcher;
#[cfg(feature = "http")]
pub(crate) mod load;
pub(crate) mod machine;
pub(crate) mod raw_log;
#[cfg(feature = "http")]
pub(crate) mod servers;
pub(crate) mod table;
pub(crate) mod throughput;
pub(crate) mod turns;
mod unit;
#[cfg(feature = "http")]
pub(crate) mod waiting;
pub(crate) mod wake_up;

use std::error::Error;

/// Any error ends a measurement with its message.
pub(crate) type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;
