//! A map and a sort that are quick to compile.
//!
//! The compiler generates a whole B-tree for each pair of key and value types, and a whole sort for each
//! comparison. Every application that uses this crate waits for that code, so we keep it for the data that
//! can be large.

mod small_map;
pub(crate) mod sort;

pub use small_map::SmallMap;
