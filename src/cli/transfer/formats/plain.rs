//! Files without flags and metadata, for the fuzz targets.

use clap::ValueEnum as _;

use super::{Selection, Variables};
use crate::cli::args::TextFormat;
pub use crate::cli::transfer::document::Document;

/// Reads a file as `import` does. `None` for a file without keys.
///
/// # Errors
///
/// The message of `import`.
///
/// # Panics
///
/// `--format` does not accept `format`.
pub fn read_file(bytes: &[u8], format: &str) -> Result<Option<Document>, String> {
    let format = TextFormat::from_str(format, false).expect("the caller names a format");
    let text = super::decode(bytes.to_vec(), format)?;
    super::read_selected(&text, format, "/", Selection::default())
        .map(|content| content.document)
        .map_err(|error| error.at("/"))
}

/// Writes a file as `export` does.
///
/// # Errors
///
/// The message of `export`.
///
/// # Panics
///
/// `--format` does not accept `format`.
pub fn write_file(document: &Document, format: &str, lists: bool) -> Result<String, String> {
    let format = TextFormat::from_str(format, false).expect("the caller names a format");
    super::write(document, None, format, lists).map_err(|error| error.at("/"))
}

/// Writes a file as `export --env-prefix` does. Also returns whether `import` creates the same keys from it.
///
/// # Errors
///
/// The message of `export`.
pub fn write_variables(document: &Document, prefix: &str) -> Result<(String, bool), String> {
    let variables = Variables::of(document, prefix).map_err(|error| error.at("/"))?;
    let text = super::write_variables(&variables, None, prefix).map_err(|error| error.at("/"))?;
    Ok((text, variables.empty.is_empty() && variables.respelled.is_empty()))
}
