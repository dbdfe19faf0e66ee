//! Everything that is needed to replicate a log across the members of a cluster. The commands in the log are
//! opaque bytes here: nothing in this folder knows about keys.
//!
//! - [`raft`] is the consensus algorithm. It decides what to store, send and apply, but does no I/O.
//! - [`wal`] is the write-ahead log, which stores the entries and the snapshots of one member on disk.
//! - `net` carries messages between members over TCP. It requires the feature `cluster`.
//! - [`voters`] chooses which members vote, if the cluster is set to keep a fixed number of voters.
//!
//! Start reading at [`raft`]. `crate::state::replica` connects Raft to the write-ahead log, and
//! `crate::engine` adds threads, a clock and the network.

#[cfg(feature = "cluster")]
pub(crate) mod net;
pub(crate) mod raft;
pub(crate) mod voters;
pub(crate) mod wal;
