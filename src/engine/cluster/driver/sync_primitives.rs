//! Lock and atomics of `combiner`. `tests/thread_orders` replaces them by those of shuttle, which tries many
//! orders in which the threads can run.

pub(crate) use std::sync::atomic::{AtomicBool, Ordering, fence};

pub(crate) use parking_lot::{Mutex, MutexGuard};

pub(crate) use crate::base::os::waiting::lock;
