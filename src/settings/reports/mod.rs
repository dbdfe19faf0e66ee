//! Lets replicas tell each other, and the author of an edit, which settings they run with.
//!
//! A *replica* is any process that follows settings: a single store, a member or a mirror. After each edit,
//! it reports the index of its active value, and its *problem* if it refuses the edit. The reports are stored
//! as keys below `/_spinney`. Start reading in [`fleet`], which shows their layout.
//!
//! # Writing reports
//!
//! - A member writes its own report, called a *settings record* ([`record`]). The record also lists the
//!   [`inheritances`] of enum variants.
//! - A mirror sends its report to its member (`mirror_reporter`). The member collects the reports in memory
//!   (`tally`), and writes one *summary* for all its mirrors ([`summary`]).
//! - Both kinds include a *key report*, which lists the keys that the replica reads, ignores or treats as
//!   secret ([`keys`]), and the [`origin`] of each value. [`kept_secrets`] lists the secret keys of former reports.
//!
//! # Reading reports
//!
//! - [`members`] lists the replicas, and waits until they have applied an edit.
//!   `mirror_requests` responds to a mirror's requests for that list and for saved states.
//! - `judge` computes the *verdict* on an edit: how many replicas have applied it, refused it, or not
//!   responded. `verdict` defines the result.
//! - `overview` shows an administrator where each value comes from, and its `rows` name the replicas that lag or refuse.
//! - `outline` finds the directories that hold settings, and the keys whose values must be masked.

pub(super) mod fleet;
pub(super) mod inheritances;
#[cfg(feature = "http")]
pub(super) mod judge;
mod kept_secrets;
pub(super) mod keys;
pub(super) mod members;
#[cfg(feature = "http")]
pub(super) mod mirror_reporter;
#[cfg(feature = "http")]
pub(super) mod mirror_requests;
pub(super) mod origin;
#[cfg(any(feature = "http", feature = "client"))]
pub(super) mod outline;
#[cfg(any(feature = "http", feature = "client"))]
pub(super) mod overview;
pub(super) mod record;
#[cfg(any(feature = "http", feature = "client"))]
mod rows;
pub(super) mod summary;
#[cfg(feature = "http")]
pub(super) mod tally;
#[cfg(any(feature = "http", feature = "client"))]
pub(super) mod verdict;
