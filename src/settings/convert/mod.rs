//! Conversion between nodes and Rust values, with serde.

pub(super) mod bad_keys;
pub(super) mod content;
pub(super) mod de;
pub(super) mod duration;
pub(super) mod forward;
pub(super) mod hints;
pub(super) mod json;
pub(super) mod names;
pub(super) mod probe;
pub(super) mod read_error;
pub(super) mod refusal;
pub(super) mod scalar;
pub(super) mod ser;
pub(super) mod shape;
pub(super) mod source;
