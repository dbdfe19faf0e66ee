//! Results of requests: how one reaches a thread, a task or a callback.

pub(super) mod callbacks;
pub(super) mod latch;
pub(super) mod oneshot;
pub(super) mod pending;
pub(super) mod responder;
pub(super) mod sleep;

// `tests/thread_orders` includes files of this folder, and gives them its own module of this name.
use super::sync_primitives;
