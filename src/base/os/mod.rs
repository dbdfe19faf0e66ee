//! Thin wrappers around the operating system.
//!
//! `calls` provides the system calls that the standard library lacks, mostly for files, and is the only
//! module that may use `unsafe`. `names` caches the addresses of host names, and `threads` starts named threads.

pub(crate) mod calls;
#[cfg(feature = "cluster")]
pub(crate) mod names;
pub(crate) mod threads;
