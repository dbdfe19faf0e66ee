//! Lock and thread functions of `renewer`. `tests/thread_orders` replaces them by those of shuttle.

pub(super) use std::thread::{park, park_timeout};

pub(super) use parking_lot::Mutex;
