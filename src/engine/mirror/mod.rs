//! Mirrors: stores that keep a local copy of part of a cluster's tree, without being members of the cluster.
//!
//! A mirror connects to one member as a client. It serves reads and watches from its copy, and forwards
//! writes to that member. If the member fails, the mirror moves to another one.
//!
//! Start with [`protocol`], which defines the messages. `client` contains the mirror's side of a connection,
//! and `src/http/mirror/` the member's side. `docs/design/mirrors.md` gives the reasons for the rules.
//!
//! These terms are used throughout:
//! - The *prefixes* are the keys that a mirror copies, each with everything below it. The copy is the
//!   mirror's *content*.
//! - An *image* is a complete copy of the prefixes. A member sends one when it cannot bring the mirror up to
//!   date with individual changes.
//! - A *position* is the point in the cluster's history that the content has reached.
//! - A *lineage* identifies the store that some data comes from, including its restores and recoveries.
//! - A *fence* is a key that blocks the unanswered writes of a broken connection, so that they cannot be
//!   applied after newer writes.
//! - *Log time* is the cluster's clock. Deadlines are sent in log time, so the mirror's wall clock does not
//!   matter.

#[cfg(feature = "connect")]
pub(crate) mod client;
#[cfg(any(feature = "connect", feature = "http"))]
pub(crate) mod protocol;
