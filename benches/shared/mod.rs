//! Servers and clients that several benchmarks use.

#![allow(dead_code, reason = "each benchmark takes what it needs")]

#[path = "../../tests/support/launcher.rs"]
pub(crate) mod launcher;
pub(crate) mod load;
pub(crate) mod servers;
pub(crate) mod waiting;

use std::error::Error;

/// Any error ends the benchmark with its message.
pub(crate) type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;
