//! The operating system: system calls and threads.

pub(crate) mod calls;
pub(crate) mod threads;
