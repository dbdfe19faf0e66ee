//! Files with several documents, such as one for each profile of a Spring program.

use std::num::NonZeroUsize;

use crate::cli::output::count;
use crate::cli::terminal::list;
use crate::cli::transfer::document::FormatError;

/// A document of a file that has more than comments.
pub(super) struct Part<T> {
    /// First line of the content, from 1.
    pub(super) line: usize,
    pub(super) content: T,
}

/// Returns the content of the document with this `number`, or of the only one. `None` if the file has none. Several
/// documents need a `number`.
pub(super) fn choose<T>(parts: Vec<Part<T>>, number: Option<NonZeroUsize>) -> Result<Option<T>, FormatError> {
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
        _ => Ok(parts.into_iter().nth(number.map_or(0, |number| number.get() - 1)).map(|part| part.content)),
    }
}
