//! The state of a store: the key tree, its timer wheel and its watches, and the replica that applies the log to them.

pub(crate) mod replica;
pub(crate) mod revisions;
pub(crate) mod tree;
pub(crate) mod watch;
pub mod wheel;
