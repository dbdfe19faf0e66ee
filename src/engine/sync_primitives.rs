//! The locks and thread functions that `write_queue`, `oneshot` and `latch` use. `tests/thread_orders`
//! replaces them with the versions from the shuttle crate, which explores many interleavings of the threads.

pub(super) use std::sync::OnceLock;
pub(super) use std::thread::{Thread, current, park, park_timeout};

pub(super) use parking_lot::{Condvar, Mutex, MutexGuard};

pub(super) use crate::base::os::waiting::lock;
