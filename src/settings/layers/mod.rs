//! Sources of settings besides the store: environment variables and a file.

pub(super) mod environment;
#[cfg(feature = "settings-file")]
pub(super) mod file;
#[cfg(feature = "settings-file")]
pub(super) mod file_watcher;
pub(super) mod unknown;
