//! Mirrors: stores that keep a local copy of part of a cluster's tree, without being members of the cluster.
//!
//! A mirror connects to one member as a client. It serves reads and watches from its copy, and forwards
//! writes to that member. If the member fails, the mirror fails over to another member.
//!
//! Start with [`protocol`], which defines the messages. `client` contains the mirror's side of a connection,
//! and `src/http/mirror/` the member's side. `docs/design.md` gives the reasons for the rules.
//!
//! These terms are used throughout:
//! - The *prefixes* are the keys that a mirror copies, each with everything below it. The copy is the
//!   mirror's *content*.
//! - An *image* is a complete copy of the prefixes. A member sends an image when it cannot bring the mirror
//!   up to date with individual changes.
//! - A *position* is the point in the cluster's timeline that the content has reached.
//! - A *lineage* identifies the store that some data comes from, including its restores and recoveries.
//! - A *fence* is a key that blocks the unanswered writes of a broken connection, so that they cannot be
//!   applied after newer writes.
//! - *Log time* is the cluster's clock. Deadlines are sent in log time, so the mirror's wall clock does not
//!   matter.
//!
//! # Adding a call of `Store` that sends a request to the member
//!
//! A call that only combines existing reads and writes needs no new request. For any other call, follow
//! `Store::get_latest` and its request `MirrorCall::Node`:
//!
//! 1. In `protocol/frames.rs`, add a variant to `MirrorCall`, and one to `CallOutput` if none fits. Put them last,
//!    because the order of the variants defines the wire format.
//! 2. In `client/mod.rs`, add a method that sends the request. Call it from `Store` if
//!    `self.engine().mirror()` returns a mirror. That branch needs `#[cfg(feature = "connect")]`.
//! 3. In `client/requests.rs`, list the request with its outputs in `is_valid_output`. Add a write to
//!    `is_write` and `follows`, and a request that always needs a quorum to `shows_progress`. The compiler
//!    does not notice if you forget any of these.
//! 4. On the member's side, in `src/http/mirror/`, check the user's permissions in `authorization.rs`. In
//!    `requests.rs`, run the request in `prepare`, and count the size of a new output in `limit_size`. A write
//!    must go through `FencedWriter`, and be listed in that file's `is_write`, too.
//! 5. Keep the request away from older members, as described below.
//! 6. Test the call in `tests/mirror/client/calls.rs`, its bytes in `tests/mirror/client/golden.rs`, and its
//!    permissions in `tests/mirror/member/permissions.rs`.
//! 7. Add the call to the table in the comment of `Connector`, and to `CHANGELOG.md`.
//!
//! ## Older members
//!
//! A member closes the connection if it receives a request that it does not know. It reports which commands it accepts,
//! and `PendingRequest::for_version` in `client/requests.rs` rewrites the others.
//!
//! Any other new request needs a new version in `protocol::UPGRADE`. Offer it in `client/connection.rs` and accept it
//! in `src/http/mirror/mod.rs`, beside the previous version, and describe it in `protocol/mod.rs`. The mirror must then
//! fail that request with `Error::NotUpgraded` while its member is older.

#[cfg(feature = "connect")]
pub(crate) mod client;
#[cfg(any(feature = "connect", feature = "http"))]
pub(crate) mod protocol;
