//! Reads and writes keys as Rust types. [`settings`](crate::settings) adds layers, checks and reports on top.
//!
//! - [`convert`] translates between nodes and Rust values. The store keeps every value as text, so the Rust
//!   type decides how a value is parsed. Start reading there.
//! - [`mod@write`] turns a value into the operations of a transaction.
//! - [`entries`] follows the children of a directory one by one.
//! - [`table`] reads and writes those children as a map.
//! - [`secret`] keeps a value out of logs and error messages.
//! - [`directory`] builds directory nodes outside the store.

pub(crate) mod convert;
pub(crate) mod directory;
pub(crate) mod entries;
pub(crate) mod secret;
pub(crate) mod table;
pub(crate) mod write;
