//! Converts between the store's files and directories and Rust values, using serde.
//!
//! The store keeps every value as text, so the *target type*, the Rust type that is being deserialized,
//! decides whether `80` is a number or a string. Start with `de.rs`, which lists how each type is stored.
//!
//! - Reading: `de.rs` deserializes nodes, and `scalar.rs` the text of a single value, helped by
//!   `json.rs`. `source.rs` merges the *layers* that a value can come from: environment variables, the
//!   store and a settings file.
//! - Reading types with `flatten`, `tag` or `untagged`: serde buffers their values without saying which types
//!   it expects. `hints.rs` finds that out by trial and error, using `probe.rs`, `rejection.rs` and
//!   `read_error.rs`. It also finds the errors that serde hides in a flattened `Option`.
//!   `value_types.rs` supplies the types that values have in their file.
//! - Writing: `ser.rs` serializes a value into the in-memory tree of `content.rs`. `names.rs` escapes map
//!   keys that are not valid node names.
//! - Diagnostics: `shape.rs` asks a type what it expects at a path.

pub(crate) mod content;
pub(crate) mod de;
mod forward;
mod hints;
pub(crate) mod json;
pub(crate) mod names;
mod probe;
pub(crate) mod read_error;
pub(crate) mod rejection;
pub(crate) mod scalar;
pub(crate) mod ser;
pub(crate) mod shape;
pub(crate) mod source;
pub(crate) mod trial;
pub(crate) mod value_types;
