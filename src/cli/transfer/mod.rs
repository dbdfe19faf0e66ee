//! Transfers keys between files and a store, for the commands `import`, `export` and `snapshot restore`.
//!
//! ```text
//!   import   file ─► formats/ ─► document ─┬─► plan ─► apply ─► backend/
//!                    backend/ ─► stored ───┘
//!   export   backend/ ─► stored ─► document ─► formats/ ─► file
//! ```
//!
//! - A [`document`] is the tree of names and values in a file. [`formats`] parses and writes it.
//! - A [`backend`] is the store: a running server, or a data directory. [`stored`] represents its keys.
//! - [`stored_spelling`] matches the names of both sides where they are spelled differently.
//! - A [`plan`] lists the changes that make the store match the document, and the keys that are left alone.
//!   [`apply`] makes these changes.
//! - A queue is copied as a whole, or not at all. [`queues`] has its form in a file.
//!
//! Parsing and planning never access a file or a store. Start reading at `import_source` in
//! `cli/commands/import.rs`, which calls the modules in order.

pub(super) mod apply;
pub(super) mod backend;
pub(super) mod document;
pub(super) mod formats;
pub(super) mod plan;
pub(super) mod queues;
pub(super) mod stored;
pub(super) mod stored_spelling;

use std::path::Path;

use super::failure::CommandFailure;

/// Fails if `path` is a data directory of etcd.
pub(super) fn reject_etcd_directory(path: &Path) -> Result<(), CommandFailure> {
    if !path.join("member").join("snap").is_dir() {
        return Ok(());
    }
    Err(CommandFailure::plain(format_args!(
        "{} is a data directory of etcd, which Spinney cannot read; to copy its keys, start etcd with it and use \
         `etcdctl make-mirror` (v3) or `spinney export` and `spinney import` (v2); to restore a backup of Spinney, \
         use `spinney snapshot restore` with another directory",
        path.display()
    )))
}
