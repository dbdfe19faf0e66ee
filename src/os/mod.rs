//! The operating system: system calls and threads.
