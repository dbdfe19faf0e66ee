//! Finds a bad value whose error serde has swallowed.
//!
//! serde reads a flattened `Option` as `None` after any error, so a typo in a port could switch TLS off. We
//! see each error when it is created, but a pass that succeeds can also create harmless errors, as when an
//! untagged enum tries its variants. Two more passes tell whether a value is to blame:
//!
//! 1. The value's key is offered twice. A struct that has accepted the value complains about the duplicate.
//!    If the errors stay the same, the value was either rejected or never read.
//! 2. The value is *poisoned*: replaced by a value that no type accepts. If the errors change, the value is
//!    read. If their number stays the same, everything that reads the value has rejected the real value, too.
//!
//! A missing field does not count, because that is how such an `Option` is meant to become `None`.

use super::hints::{address, content};
use super::read_error::{ErrorClue, ReadError};
use super::source::Source;
use crate::base::node::Node;

/// Maximum number of values that are examined for one struct, because each costs up to two passes over the
/// struct.
const SUSPECTS_MAX: usize = 256;

/// Replaces a poisoned value. Nearly all types reject a buffered `char`.
pub(crate) const SPOILED: char = char::REPLACEMENT_CHARACTER;

/// How a pass deviates from the real content. Nodes are given by their [`identity`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Experiment {
    /// A value, and the field of the flattened struct that contains it, are offered twice.
    Double([usize; 2]),
    Spoil(usize),
}

pub(crate) fn identity(node: &Node) -> usize {
    address(content(node))
}

/// Returns the error of a bad value in `directory`, which a struct with `flatten` has read despite `errors`.
/// `pass` reads the directory again, and returns the errors that were swallowed, or `None` if it fails.
pub(crate) fn find_bad_value(
    directory: Source<'_>,
    errors: &[ReadError],
    mut pass: impl FnMut(Experiment) -> Option<Vec<ReadError>>,
) -> Option<ReadError> {
    for (field, value) in suspects(directory, errors) {
        if pass(Experiment::Double([identity(field), identity(value)])).as_deref() != Some(errors) {
            continue;
        }
        if let Some(spoiled) = pass(Experiment::Spoil(identity(value)))
            && spoiled.len() == errors.len()
            && let Some((error, _)) = errors.iter().zip(&spoiled).find(|(real, spoiled)| real != spoiled)
            && may_be_about(error, value)
        {
            // An error without a clue may come from the application's own code, and may quote a secret.
            let reason =
                if error.clue.is_some() { &error.reason } else { "the value does not fit its field" };
            return Some(ReadError {
                reason: reason.to_owned(),
                key: Some(value.key().clone()),
                ..error.clone()
            });
        }
    }
    None
}

/// Lists the values that may have caused one of `errors`, each after the child of `directory` that contains it.
/// They come in reverse order, because the bad item of a list is the last one that is read.
fn suspects<'de>(directory: Source<'de>, errors: &[ReadError]) -> Vec<(&'de Node, &'de Node)> {
    let mut open: Vec<_> =
        directory.children(&[]).into_iter().map(|(_, child)| (child.node, child)).collect();
    let mut suspects = Vec::new();
    while let Some((field, source)) = open.pop()
        && suspects.len() < SUSPECTS_MAX
    {
        if source.node.is_dir() {
            open.extend(source.children(&[]).into_iter().map(|(_, child)| (field, child)));
        } else if errors.iter().any(|error| may_be_about(error, source.node)) {
            suspects.push((field, source.node));
        }
    }
    suspects
}

fn may_be_about(error: &ReadError, value: &Node) -> bool {
    match error.clue {
        // An item of a list in JSON has an address of its own.
        Some(ErrorClue::Address(at)) => at == identity(value) || content(value).trim_start().starts_with('['),
        _ => true,
    }
}
