//! Spinney's own routes, and those for health and metrics.

pub(super) mod settings;
pub(super) mod snapshot;
pub(super) mod status;
pub(super) mod store_metrics;
pub(super) mod transaction;
pub(super) mod verdict;
