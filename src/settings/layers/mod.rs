//! The sources of settings besides the store: environment variables and a settings file.
//!
//! Each source is called a *layer*. From the highest priority to the lowest, the layers are: environment
//! overrides, the store, environment defaults, and the file. Only the store is shared between processes.
//!
//! Start with `environment.rs`, which turns variables into a tree of nodes. `file.rs` holds the parsed file
//! and merges it with the store, and `file_watcher.rs` notices when the file changes. `unknown.rs` describes
//! keys in these layers that the program does not use. All layers are combined in `convert/source.rs`.

pub(super) mod environment;
#[cfg(feature = "settings-file")]
pub(super) mod file;
#[cfg(feature = "settings-file")]
pub(super) mod file_watcher;
pub(super) mod unknown;
