//! Edits the value of one key.

use super::{EditTarget, Editable, SaveError};
use crate::cli::client::{Exist, Get, Put};
use crate::cli::failure::CommandFailure;
use crate::cli::transfer::current::{StoredContent, StoredNode};
use crate::cli::transfer::plan::ImportStep;

pub(super) struct EditedValue<'a> {
    pub(super) target: &'a EditTarget<'a>,
    /// `None` if the key does not exist yet.
    pub(super) before: Option<StoredNode>,
}

impl Editable for EditedValue<'_> {
    const SUFFIX: &'static str = ".txt";

    fn text(&self) -> Result<String, CommandFailure> {
        let shown = self.target.shown;
        match &self.before {
            // The server has replaced the bytes that are not UTF-8 with U+FFFD. Writing that text back would
            // corrupt the value.
            Some(StoredNode { content: StoredContent::Damaged(_), .. }) => {
                Err(CommandFailure::plain(format_args!(
                    "nothing was changed: the value of {shown} is not UTF-8; use `spinney set {shown} < FILE` to replace it"
                )))
            }
            Some(node) => Ok(String::from_utf8_lossy(node.value()).into_owned()),
            None => Ok(String::new()),
        }
    }

    fn save(&self, text: &str) -> Result<Option<u64>, SaveError> {
        let shown = self.target.shown;
        let value = without_added_newline(&self.text().map_err(SaveError::Refused)?, text.as_bytes());
        match &self.before {
            Some(node) if node.value() == value => Ok(None),
            // The user closed the editor without typing anything, perhaps because the key was mistyped.
            None if value.is_empty() => Err(SaveError::Empty(CommandFailure::plain(format_args!(
                "nothing was changed: {shown} does not exist, and the text is empty; use `spinney set {shown} ''` for an empty \
                 value"
            )))),
            // A compare-and-swap counts as a renewal of the TTL, which would turn a setting into a registration.
            Some(node) if node.ttl.is_some() && !node.is_renewed() && !node.is_key_damaged => {
                Ok(Some(self.target.backend.apply(&[ImportStep::overwrite(node, value)], false, None)?))
            }
            _ => self.compare_and_swap(value).map(Some),
        }
    }

    fn refresh_indexes(&mut self) {
        let &EditTarget { context, cluster, key, .. } = self.target;
        if let Some(before) = &mut self.before
            && let Ok(current) = cluster.get(&Get { key, quorum: true, ..Get::default() }, context.deadline())
            && current.node.value.as_bytes() == before.value()
        {
            *before = current.node.into();
        }
    }
}

impl EditedValue<'_> {
    /// Writes `value` with the key's TTL, unless another client has changed or created the key since it was read.
    fn compare_and_swap(&self, value: &[u8]) -> Result<u64, SaveError> {
        let &EditTarget { context, cluster, key, .. } = self.target;
        let put = Put { key, value: Some(value), ..Put::default() };
        let put = match &self.before {
            Some(node) => Put { prev_index: node.modified, ttl: node.ttl.map_or(0, u64::cast_signed), ..put },
            None => Put { exist: Exist::No, ..put },
        };

        cluster.put(&put, context.deadline()).map(|answer| answer.node.modified_index).map_err(|error| {
            let failure = CommandFailure::server(&error);
            match error.code() {
                _ if error.is_unconfirmed() => SaveError::Unconfirmed(failure),
                // These codes are etcd's "Key not found", "Compare failed" and "Key already exists".
                Some(100 | 101 | 105) => SaveError::Conflict(failure),
                _ => SaveError::Refused(failure),
            }
        })
    }
}

/// Removes the final line break that many editors add, if the original value did not end with one. The line
/// break is kept if the user has turned a single-line value into several lines.
fn without_added_newline<'a>(before: &str, after: &'a [u8]) -> &'a [u8] {
    // Editors on Windows add `\r\n`.
    let Some(shorter) = after.strip_suffix(b"\r\n").or_else(|| after.strip_suffix(b"\n")) else {
        return after;
    };
    let became_multiline = !before.contains('\n') && shorter.contains(&b'\n');
    if before.ends_with('\n') || became_multiline { after } else { shorter }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_breaks_added_by_editors_are_removed() {
        assert_eq!(without_added_newline("a", b"b\n"), b"b");
        assert_eq!(without_added_newline("a", b"b\r\n"), b"b");
        assert_eq!(without_added_newline("a\n", b"b\n"), b"b\n");
        assert_eq!(without_added_newline("a", b"b\nc\n"), b"b\nc\n");
        assert_eq!(without_added_newline("", b"\n"), b"");
        assert_eq!(without_added_newline("a\nb", b"a\nc\n"), b"a\nc");
    }
}
