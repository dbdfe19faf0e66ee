//! Tests that need access to the internals of settings. Tests of the public API are in `tests/api/settings/`.
//!
//! `formats` pins the stored encodings. `model` runs random sequences of edits, deploys and crashes against a
//! list of invariants.

mod formats;
#[cfg(all(feature = "connect", feature = "settings-file"))]
mod model;
