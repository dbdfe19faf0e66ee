//! Decides which edits the guard of typed settings accepts. This module does no I/O.
//!
//! The easy case is good content: an edit must leave it good. But the directory can be bad already, because a
//! writer without a guard has made a typo, or because a newer version of the application has written a value
//! in its own form. The guard must then allow a repair in several steps, and still refuse new mistakes.

use crate::base::model::ids::Index;
use crate::base::node::Node;
use crate::engine::Refusal;
use crate::settings::convert::bad_keys::{BadKeys, content_at};
use crate::settings::convert::content::Content;
use crate::settings::convert::source::Layer;
use crate::settings::live::directory;
use crate::settings::live::reader::SettingsReader;

/// Decides whether a write that turns the settings directory `before` into `after` may be stored. It fails if
/// the write adds a mistake: a value that cannot be deserialized or fails the application's validation, or a
/// gap in a list that the settings file would fill. `active` is the content that this process currently runs
/// with, and restoring it is always allowed.
pub(in crate::settings) fn check_edit(
    reader: &SettingsReader,
    before: &Node,
    after: &Node,
    active: &Node,
) -> Result<(), Refusal> {
    let result = check_values(reader, before, after, active)
        .and_then(|()| check_overridden_values(reader, before, after, active))
        .and_then(|()| super::lists::check(reader, before, after));

    // Always accept an edit that restores the values that this process currently runs with, so that an
    // operator can undo any mistake.
    if result.is_err() && has_same_content(after, active) {
        return Ok(());
    }
    result
}

/// Refuses the edit from `before` to `after` if the settings no longer deserialize or pass the application's
/// validation. If they were invalid already, refuses only new mistakes, so that they can be repaired in
/// steps. `active` is the valid content in use, which stands in for unreadable keys during the check.
fn check_values(reader: &SettingsReader, before: &Node, after: &Node, active: &Node) -> Result<(), Refusal> {
    let Err(refusal) = read_and_check(reader, after) else { return Ok(()) };
    if read_and_check(reader, before).is_ok() {
        return Err(refusal);
    }

    // The settings are invalid both before and after the edit, which may be one step of a repair. Refuse it
    // only if it writes a value that cannot be deserialized, or breaks a key or a validation check that was
    // fine.
    let bad_before = BadKeys::find(reader, before, active);
    let bad_after = BadKeys::find(reader, after, active);
    for bad in bad_after.found {
        let content = content_at(after, &bad.key);
        // An edit is refused if it changes a key and leaves it unreadable. Directories are exempt: some
        // errors, such as those from untagged enums, blame a whole directory, and a change inside it may be
        // one step of a repair.
        let is_directory = matches!(content, Some(Content::Directory(_)));
        let writes_bad_value = !is_directory && content != content_at(before, &bad.key);
        if writes_bad_value || bad_before.is_known_good(&bad.key) {
            return Err(bad);
        }
    }

    // These errors may be side effects of the search for bad keys, but can be real: a struct validates itself
    // only once all its fields are readable. So refuse the edit if such an error is at a key that was valid
    // before.
    if let Some(bad) = bad_after.doubtful.into_iter().find(|bad| bad_before.is_known_good(&bad.key)) {
        return Err(bad);
    }

    // The application's validation needs a deserialized value, but some keys may be unreadable. So run it on
    // copies of the old and new directory in which those keys were reset or removed. Refuse the edit if the
    // old copy passes and the new one fails.
    if let (Some(before), Some(after)) = (&bad_before.repaired, &bad_after.repaired)
        && read_and_check(reader, before).is_ok()
    {
        return read_and_check(reader, after);
    }
    Ok(())
}

/// If the edit writes a value that an override hides, checks the edit without the overrides, because the next
/// start may lack the command-line flag.
fn check_overridden_values(
    reader: &SettingsReader,
    before: &Node,
    after: &Node,
    active: &Node,
) -> Result<(), Refusal> {
    let stack = reader.stack();
    let is_written = |path: &str| {
        let [old, new] = [before, after].map(|directory| directory.descendant(path).map(Content::of));
        new.is_some() && new != old
    };
    if !stack.overridden_paths().any(is_written) {
        return Ok(());
    }
    let without_overrides = reader.with_stack(stack.only(|layer| !matches!(layer, Layer::Override(_))));
    check_values(&without_overrides, before, after, active)
}

fn read_and_check(reader: &SettingsReader, content: &Node) -> Result<(), Refusal> {
    match reader.read_and_check(content.clone(), Index::default()) {
        Ok(_) => Ok(()),
        Err(problem) => Err(Refusal { key: problem.key, reason: problem.reason }),
    }
}

fn has_same_content(one: &Node, other: &Node) -> bool {
    directory::is_missing(one) == directory::is_missing(other) && Content::of(one) == Content::of(other)
}
