//! Typed settings: a directory of the store as a Rust value that follows each edit.
//!
//! [`Store::settings`](crate::Store::settings) reads a directory as any type that implements `Deserialize`, and returns
//! a [`Live`] value. [`Live::load`] takes no lock, so call it for each request.
//!
//! ```
//! use std::time::Duration;
//!
//! #[derive(Clone, serde::Serialize, serde::Deserialize)]
//! struct App {
//!     workers: u32,
//!     timeout: Duration,
//! }
//!
//! let store = spinney::Store::in_memory();
//! store.txn().set("/app/workers", 4).set("/app/timeout", "30s").commit()?;
//! let check = |app: &App| if app.workers > 0 { Ok(()) } else { Err("0 workers do no work") };
//! let app = store.settings::<App>("/app").check(check).guard().start().wait()?;
//!
//! app.update(|app| app.workers *= 2).wait()?; // Writes only `/app/workers`.
//! assert_eq!(app.load().workers, 8);
//!
//! let refused = store.set("/app/workers", 0).unwrap_err();
//! assert_eq!(refused.to_string(), "refused: /app: 0 workers do no work");
//! # Ok::<(), spinney::Error>(())
//! ```
//!
//! # Bad edits
//!
//! With a [`guard`](SettingsBuilder::guard), this process refuses an edit that the type cannot read, or that fails the
//! [`check`](SettingsBuilder::check). A bad edit that reaches the store in another way does no harm: the last good
//! value stays active, also after a restart, and [`Live::problem`] names the key and the reason. A new version of
//! the program that cannot read the values of the other replicas fails to [start](SettingsBuilder::start).
//!
//! # Sources of a value
//!
//! The first of these that has a key wins, and [`Live::origin`] tells which:
//!
//! 1. an environment variable, with [`SettingsBuilder::environment`];
//! 2. the store;
//! 3. an environment variable, with [`SettingsBuilder::environment_defaults`];
//! 4. a file, with `SettingsBuilder::file` or `optional_file` and the feature `settings-file`;
//! 5. the default of the type, such as `#[serde(default)]`.
//!
//! # Other calls
//!
//! | to | use |
//! | --- | --- |
//! | ask before a deploy whether a new type fits | [`SettingsBuilder::dry_run`] |
//! | act on each new value | [`Live::updates`] |
//! | wait until all replicas have an edit | [`Live::applied`], [`Live::members`] |
//! | keep a password out of logs and error messages | [`Secret`] |
//! | read a directory once | [`Node::deserialize`](crate::Node::deserialize), which lists how each type is stored |
//! | write a whole value | [`Transaction::write`](crate::Transaction::write) |
//! | check a directory without a type | [`Store::guard`](crate::Store::guard) |

// How the files work together:
//
//   store ──► follower ──► one view ──► de: the type ──► check ──► active: `Live::load` ──► `Updates`
//                                 │                         │
//                  environment ───┘                         └──► refused: `Live::problem`, the old value stays
//
// The store keeps every value as text, so the type decides how a value is read: `de` has the rules. An `edit` is read
// back before it is written. Each replica reports which edit it has applied, and `fleet` reads these reports. From them,
// `start` decides how far a replica may go back after a bad edit, and `judge` tells a writer whether an edit is active.
// Each replica also reports its `keys`, from the `shape` of its type. `overview` and `outline` sum these reports up.

mod convert;
mod edit;
mod guard;
mod layers;
mod live;
mod reports;
mod secret;
#[cfg(test)]
#[cfg(feature = "http")]
mod tests;

pub use crate::base::model::settings_problem::Problem;
#[cfg(feature = "cli")]
pub(crate) use convert::de::read;
#[cfg(feature = "cli")]
pub(crate) use convert::duration::format as format_duration;
#[cfg(feature = "client")]
pub(crate) use convert::names::{decode as decode_name, encode as encode_name};
pub use guard::Guard;
#[cfg(feature = "client")]
pub(crate) use layers::environment::variable_key;
pub use live::builder::SettingsBuilder;
pub use live::handle::{Current, Live, Updates};
pub use live::reader::Origin;
#[cfg(feature = "http")]
pub(crate) use live::start::on_member::plan_for_mirror;
#[cfg(feature = "http")]
pub(crate) use reports::judge::{directories_near, replica_counts, verdicts, watch_reports};
pub use reports::members::Applied;
#[cfg(feature = "http")]
pub(crate) use reports::members::applied;
#[cfg(feature = "http")]
pub(crate) use reports::mirror_reporter::MirrorReporter;
#[cfg(feature = "http")]
pub(crate) use reports::mirrored::{member_states, saved_state};
pub use secret::Secret;
#[cfg(feature = "client")]
pub(crate) use {convert::source::is_variable_for, secret::REDACTED};
#[cfg(any(feature = "http", feature = "client"))]
pub(crate) use {reports::outline::Outline, reports::overview::Overview, reports::verdict::Verdict};
