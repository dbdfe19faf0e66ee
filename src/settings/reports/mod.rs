//! Reports of the replicas about their settings, and the verdicts that are computed from them.

pub(super) mod fleet;
#[cfg(feature = "http")]
pub(super) mod judge;
pub(super) mod keys;
pub(super) mod members;
#[cfg(feature = "http")]
pub(super) mod mirror_reporter;
#[cfg(feature = "http")]
pub(super) mod mirror_writes;
#[cfg(any(feature = "connect", feature = "http"))]
pub(super) mod mirrored;
#[cfg(any(feature = "http", feature = "client"))]
pub(super) mod outline;
#[cfg(any(feature = "http", feature = "client"))]
pub(super) mod overview;
pub(super) mod record;
pub(super) mod summary;
#[cfg(feature = "http")]
pub(super) mod tally;
#[cfg(any(feature = "http", feature = "client"))]
pub(super) mod verdict;
