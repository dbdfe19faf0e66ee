//! Thin wrappers around the operating system.
//!
//! `calls` provides the system calls that the standard library lacks, mostly for files, and is the only
//! module that may use `unsafe`. `threads` starts named threads.

pub(crate) mod calls;
pub(crate) mod threads;
