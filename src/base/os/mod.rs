//! Thin wrappers around the operating system.
//!
//! `calls` provides the system calls and instructions that the standard library lacks, mostly for files, and is the only
//! module that may use `unsafe`. `links` follows symbolic links, `names` caches the addresses of host names,
//! `sockets` hides a quirk of macOS, `threads` starts named threads, and `waiting` lets a thread wait without losing
//! time to busy threads.

pub(crate) mod calls;
#[cfg(feature = "connect")]
pub(crate) mod links;
#[cfg(feature = "cluster")]
pub(crate) mod names;
#[cfg(any(feature = "cluster", feature = "connect"))]
pub(crate) mod sockets;
pub(crate) mod threads;
pub(crate) mod waiting;
