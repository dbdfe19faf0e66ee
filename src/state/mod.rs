//! The state of a store: its keys, their watchers, and the code that applies the Raft log to them.
//!
//! - [`tree`] stores the keys as files and directories, and defines what each command does to them.
//! - [`wheel`] is the timer wheel with which the tree finds the keys whose TTL has run out.
//! - [`watch`] delivers the tree's changes to watchers, and keeps a history of recent changes.
//! - [`revisions`] keeps the recent events of etcd's v3 API, which v3 watches read.
//! - [`replica`] connects these parts to Raft and to the log on disk. It applies each committed command to
//!   the tree, and publishes the resulting changes.
//!
//! Start with `Applier::run` in `replica/apply.rs`, which runs each committed write. `ARCHITECTURE.md` shows
//! how a write gets there.

pub(crate) mod replica;
pub(crate) mod revisions;
pub(crate) mod tree;
pub(crate) mod watch;
pub mod wheel;
