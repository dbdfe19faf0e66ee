//! Import and export: documents, their formats, and how one is written to a store.
//!
//! ```text
//!   import   file ─► formats/ ─► document ─┬─► plan ─► report, apply ─► backend/
//!                    backend/ ─► current ──┘
//!   export   backend/ ─► current ─► document ─► formats/ ─► file
//! ```
//! A backend is a server or a data directory. `formats/` and `plan` are pure.

pub(super) mod apply;
pub(super) mod backend;
pub(super) mod current;
pub(super) mod document;
pub(super) mod formats;
pub(super) mod moves;
pub(super) mod plan;
pub(super) mod report;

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
