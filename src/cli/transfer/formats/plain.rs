//! Simplified entry points that let the fuzz targets read and write files, without command-line flags or
//! export metadata.

use clap::ValueEnum as _;

use super::{ExportedVariables, Selection};
use crate::cli::args::TextFormat;
pub use crate::cli::transfer::document::Document;

/// Parses a file as `import` does. Returns `None` if the file is empty or contains only comments.
///
/// # Errors
///
/// Returns the message that `import` would print if the file is invalid.
///
/// # Panics
///
/// Panics if `format` is not a valid value of `--format`.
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
/// Returns the message that `export` would print if the format cannot represent the document.
///
/// # Panics
///
/// Panics if `format` is not a valid value of `--format`.
pub fn write_file(document: &Document, format: &str, lists: bool) -> Result<String, String> {
    let format = TextFormat::from_str(format, false).expect("the caller names a format");
    super::write(document, None, format, lists).map_err(|error| error.at("/"))
}

/// Formats a file as `export --env-prefix` does. Returns the text, and whether importing it would recreate
/// exactly the same keys.
///
/// # Errors
///
/// Returns the message that `export` would print if a key cannot be written as a variable.
pub fn write_variables(document: &Document, prefix: &str) -> Result<(String, bool), String> {
    let variables = ExportedVariables::of(document, prefix, None).map_err(|error| error.at("/"))?;
    let text = super::write_variables(&variables, None, prefix).map_err(|error| error.at("/"))?;
    Ok((text, variables.empty.is_empty()))
}
