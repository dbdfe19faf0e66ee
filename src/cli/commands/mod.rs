//! The commands of the client, and what `export` and `import` need.

mod apply;
pub(super) mod auth;
mod backend;
pub(super) mod backup;
mod compare;
pub(super) mod completions;
pub(super) mod config_file;
mod confirm;
mod current;
mod document;
pub(super) mod edit;
pub(super) mod exec_watch;
pub(super) mod export;
pub(crate) mod formats;
pub(super) mod health;
pub(super) mod history;
pub(super) mod import;
mod import_plan;
mod import_report;
pub(super) mod interrupt;
pub(super) mod member;
pub(super) mod read;
pub(super) mod recover;
pub(super) mod remove;
pub(super) mod role;
pub(super) mod settings;
pub(super) mod snapshot;
pub(super) mod tree;
pub(super) mod user;
pub(super) mod watch;
pub(super) mod write;

use std::path::Path;

use super::failure::Failure;

/// Fails if `path` is a data directory of etcd.
pub(super) fn reject_etcd_directory(path: &Path) -> Result<(), Failure> {
    if !path.join("member").join("snap").is_dir() {
        return Ok(());
    }
    Err(Failure::plain(format_args!(
        "{} is a data directory of etcd, which Spinney cannot read; to copy its keys, start etcd with it and use \
         `spinney export` and `spinney import`",
        path.display()
    )))
}
