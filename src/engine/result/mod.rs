//! Delivers the result of a request to its caller, which may be a blocked thread, an async task or a
//! callback.
//!
//! Each request has a [`oneshot`] channel. The engine holds the sending end, a [`responder`], and the caller
//! holds the receiving end, a [`Pending`](pending::Pending). Start reading there. [`callbacks`] runs
//! completion callbacks, and [`latch`] wakes all blocked callers of a batch at once.

pub(super) mod callbacks;
pub(super) mod latch;
pub(super) mod oneshot;
pub(super) mod pending;
pub(super) mod responder;

// The files of this folder import their locks from `super::sync_primitives`, so that `tests/thread_orders`
// can include the files and substitute its own locks.
use super::sync_primitives;
