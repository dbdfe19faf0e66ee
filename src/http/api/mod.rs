//! Routes and their handlers. Nothing here knows a socket.

mod auth;
pub(super) mod context;
pub(super) mod cors;
mod encode;
pub(super) mod error;
mod keys;
mod members;
pub(super) mod route;
pub(super) mod router;
mod settings;
mod snapshot;
mod stats;
pub(super) mod status;
mod store_metrics;
mod transaction;
