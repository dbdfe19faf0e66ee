//! Routes and their handlers. Nothing here knows a socket.
//!
//! ```text
//!   router ─► route ─┬─► keys/, transaction/, settings, verdict, snapshot ─► encode, error
//!   (cors)           ├─► auth/, members/, browse/
//!                    └─► status, store_metrics ─► stats/
//! ```
//! A handler is a function of the [`ApiContext`](context::ApiContext), which holds the shared state.
//!
//! A new route needs:
//!
//! 1. a variant of [`Route`](route::Route), with its path below `/spinney/v1/`: `/v2/` is etcd's;
//! 2. a file with its handler, which checks the method and the client's rights. `settings.rs` is a short one to copy;
//! 3. an arm in `dispatch` of [`router`].

pub(super) mod auth;
#[cfg(feature = "ui")]
mod browse;
pub(super) mod context;
pub(super) mod cors;
mod encode;
pub(super) mod error;
mod keys;
pub(super) mod members;
mod mirror;
pub(super) mod route;
pub(super) mod router;
mod settings;
mod snapshot;
mod stats;
pub(super) mod status;
mod store_metrics;
mod transaction;
mod verdict;
