//! Writing settings as Rust values.

pub(super) mod plan;
pub(super) mod round_trip;
pub(super) mod update;
pub(super) mod write;
