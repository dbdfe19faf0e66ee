//! A replicated log of bytes: Raft, the write-ahead log and the network between members. Nothing here knows about keys.

#[cfg(feature = "cluster")]
pub(crate) mod net;
pub(crate) mod raft;
pub(crate) mod voters;
pub(crate) mod wal;
