//! The plain data types that all layers share. Nothing here performs I/O.
//!
//! Start with `key`, `ids` and `event`, which define most of what users of a store see. The modules fall into
//! these groups:
//! - Content: `key` (paths), `event` (changes), `edit` (the changes of one write, with their author), and
//!   `v3_metadata` (the metadata of a key in etcd's v3 API).
//! - Replication: `entry` (the Raft log), `dedup` (applying a retried write only once), and `lineage` and
//!   `term_history` (detecting members whose data does not belong together).
//! - Typed settings: `settings_problem` and `settings_fallback`, whose types are also sent between a mirror
//!   and a member.
//! - Helpers: `codec` (the binary encoding), `duration`, `random`, `redact`, `rfc3339`, `spelling` and `url`.
//!
//! Two counters are easy to confuse. An *index* counts the changes of the tree, whereas a *log index* is a
//! position in the Raft log. *Log time* is the cluster's shared clock, which the leader records in each log
//! entry. A *boot* is one run of a member's process.

pub(crate) mod codec;
pub(crate) mod dedup;
pub(crate) mod duration;
pub(crate) mod edit;
pub(crate) mod entry;
pub(crate) mod event;
pub(crate) mod ids;
pub(crate) mod key;
pub(crate) mod lineage;
pub(crate) mod random;
#[cfg(any(feature = "cluster", feature = "connect", feature = "http"))]
#[cfg_attr(
    not(any(feature = "cluster", feature = "connect")),
    allow(dead_code, reason = "a server alone hides only passwords in URLs")
)]
pub(crate) mod redact;
pub(crate) mod rfc3339;
#[cfg_attr(
    not(any(feature = "connect", feature = "http")),
    allow(unreachable_pub, reason = "the protocol of mirrors exports these types")
)]
pub(crate) mod settings_fallback;
pub(crate) mod settings_problem;
pub(crate) mod spelling;
pub(crate) mod term_history;
pub(crate) mod url;
pub(crate) mod v3_metadata;
