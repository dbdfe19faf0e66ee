//! The mutex and thread functions that `renewer.rs` uses. They are imported through this file so that
//! `tests/thread_orders` can substitute the versions from shuttle, which explores thread interleavings.

pub(super) use std::thread::{park, park_timeout};

pub(super) use parking_lot::Mutex;
