//! Typed settings: reads directories of the store as Rust types, and follows them.
//!
//! ```text
//!   store ──► follower ──► one view ──► de: the type ──► check ──► in force: `Live::load` ──► `Updates`
//!                                 │                         │
//!                  environment ───┘                         └──► refused: `Live::problem`, the old value stays
//! ```
//! The store keeps every value as text, so the type decides how a value is read: [`de`] has the rules. The last
//! good values of each member are in its [`record`], so that a bad value in the store does no harm when the
//! program starts again. An [`edit`] is read back before it is written.

mod builder;
mod content;
mod de;
mod directory;
mod duration;
mod edit;
mod environment;
#[cfg(feature = "settings-file")]
mod file;
#[cfg(feature = "settings-file")]
mod file_watcher;
mod forward;
mod guard;
mod hints;
mod json;
mod live;
mod members;
mod names;
mod plan;
mod probe;
mod read_error;
mod reader;
mod record;
mod refusal;
mod scalar;
mod secret;
mod ser;
mod source;
mod update;
mod write;

pub use builder::SettingsBuilder;
pub(crate) use de::read;
pub(crate) use duration::format as format_duration;
#[cfg(feature = "client")]
pub(crate) use environment::variable_key;
pub use guard::Guard;
pub use live::{Current, Live, Updates};
pub use members::Applied;
#[cfg(feature = "http")]
pub(crate) use members::members;
pub use reader::{Origin, Problem};
pub use secret::Secret;
#[cfg(feature = "client")]
pub(crate) use source::is_variable_for;
