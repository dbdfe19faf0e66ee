//! Selects one document from a file that contains several, such as one for each profile of a Spring program.

use std::num::NonZeroUsize;

use crate::cli::output::count;
use crate::cli::terminal::list;
use crate::cli::transfer::document::FormatError;

/// One of the documents in a YAML or .properties file. Documents that contain only comments are not counted.
pub(super) struct FilePart<T> {
    /// The line of the file at which the document's content begins, counted from 1.
    pub(super) line: usize,
    pub(super) content: T,
}

/// Returns the document selected by `number`, counted from 1. Without a number, returns the file's only
/// document, or `None` if it is empty, and fails if there are several.
pub(super) fn choose<T>(
    parts: Vec<FilePart<T>>,
    number: Option<NonZeroUsize>,
) -> Result<Option<T>, FormatError> {
    match number {
        None if parts.len() > 1 => {
            let lines: Vec<_> = parts.iter().map(|part| part.line.to_string()).collect();
            Err(FormatError::new(format_args!(
                "the file has several documents, which begin in the lines {}; choose one with `import --document N`, from \
                 1 to {}",
                list(&lines),
                parts.len()
            )))
        }
        Some(number) if number.get() > parts.len() => Err(FormatError::new(format_args!(
            "--document is {number}, but the file has {}",
            count(parts.len(), "document", "documents")
        ))),
        _ => {
            let position = number.map_or(0, |number| number.get() - 1);
            Ok(parts.into_iter().nth(position).map(|part| part.content))
        }
    }
}
