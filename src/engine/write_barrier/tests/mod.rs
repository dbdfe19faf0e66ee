//! Tests of the barrier's rules. `tests/api/settings/live/contention.rs` tests them with real threads.

mod model;
