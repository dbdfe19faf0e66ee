//! The bottom layer of the crate: data types and system calls that all other layers use.
//!
//! Start with `model::key` and `node`, which describe what a store contains.
//! - `collections` has a map and a sort that are quick to compile.
//! - `diagnostics` emits the debug events of a cluster member.
//! - `model` defines plain data, such as keys, ids, changes and log entries, and their binary encoding.
//! - `node` defines the files and directories that make up the tree of keys.
//! - `options` defines the options with which a store is opened, and how messages spell them.
//! - `os` wraps system calls and starts threads. It contains all `unsafe` code of the crate.
//! - `problem` describes the problems that a store reports, and prints its notices.

pub(crate) mod collections;
#[cfg(feature = "cluster")]
pub(crate) mod diagnostics;
pub(crate) mod model;
pub(crate) mod node;
pub(crate) mod options;
pub(crate) mod os;
pub(crate) mod problem;
