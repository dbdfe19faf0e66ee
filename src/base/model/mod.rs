//! Data that all layers share: keys, ids, changes, log entries and their encoding. No I/O.

pub(crate) mod codec;
pub(crate) mod dedup;
pub(crate) mod edit;
pub(crate) mod entry;
pub(crate) mod event;
pub(crate) mod ids;
pub(crate) mod key;
pub(crate) mod lineage;
pub(crate) mod random;
#[cfg(any(feature = "client", feature = "cluster", feature = "connect"))]
pub(crate) mod redact;
mod rfc3339;
#[cfg_attr(
    not(any(feature = "connect", feature = "http")),
    allow(unreachable_pub, reason = "the protocol of mirrors exports these types")
)]
pub(crate) mod settings_fallback;
pub(crate) mod settings_problem;
pub(crate) mod stamp;
pub(crate) mod term_history;
#[cfg(any(feature = "connect", feature = "http"))]
#[cfg_attr(
    not(feature = "cli"),
    allow(dead_code, reason = "the server, the client and mirrors each use a part")
)]
pub(crate) mod url;
