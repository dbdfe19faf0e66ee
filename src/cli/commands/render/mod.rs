//! `render`: writes files from templates and the keys that they read.
//!
//! ```text
//!   source ── one view ──► templates ── texts ──► targets: stage ─► check ─► record ─► rename ─► reload
//! ```
//!
//! - [`source`] keeps a local mirror of the keys that the templates read, and takes consistent views of it.
//! - [`template`] turns a view into text. It gets the keys from a [`source::KeyReader`].
//! - [`target`] writes the texts to temporary files, which the user's `--check` command examines in a
//!   [`preview`]. Then it renames them into place, with the [`access`] rights of the old files, and the user's
//!   `--reload` command runs.
//!
//! A working file must not be replaced with older data, or with data from a different cluster. So the
//! [`state`] of each file contains the index that was rendered, and the store's *lineage*, which identifies a
//! cluster's data across restores.
//!
//! Start reading at [`update`], which makes one pass through these steps. [`watch`] repeats that pass.

mod access;
mod preview;
mod source;
mod state;
mod target;
mod template;
mod update;
mod watch;

use std::io::{self, Write as _};
use std::path::Path;

use crate::cli::args::Render;
use crate::cli::context::CommandContext;
use crate::cli::failure::CommandFailure;
use source::RenderSource;
use template::Template;
use update::Renderer;

pub(crate) fn run(context: &CommandContext, flags: &Render) -> Result<(), CommandFailure> {
    flags.validate().map_err(CommandFailure::plain)?;
    let mut source = RenderSource::new(load_templates(flags)?, context.connector()?);
    if flags.files().eq([Path::new("-")]) {
        let text = source.render()?.texts?.concat();
        return Ok(io::stdout().write_all(text.as_bytes())?);
    }

    target::check_distinct(flags)?;
    target::refuse_templates(flags)?;
    let mut renderer = Renderer::new(context, flags, source);
    if flags.watch {
        return watch::run(flags, renderer);
    }

    let written = renderer.write_files();
    renderer.reload()?;
    written.map(drop)
}

fn load_templates(flags: &Render) -> Result<Vec<Template>, CommandFailure> {
    flags.templates().map(|path| Template::load(path, &flags.vars, flags.trim_blocks)).collect()
}
