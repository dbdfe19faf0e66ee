//! Locks and thread functions of `write_queue`, `oneshot` and `latch`. `tests/thread_orders` replaces them by
//! those of shuttle, which tries many orders in which the threads can run.

pub(super) use std::sync::OnceLock;
pub(super) use std::thread::{Thread, current, park, park_timeout};

pub(super) use parking_lot::{Condvar, Mutex, MutexGuard};
