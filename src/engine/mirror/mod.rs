//! Mirrors: stores that follow a member of a cluster without being members themselves.

#[cfg(feature = "connect")]
pub(crate) mod client;
#[cfg(any(feature = "connect", feature = "http"))]
pub(crate) mod protocol;
