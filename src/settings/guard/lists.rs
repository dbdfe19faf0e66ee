//! Refuses edits that would accidentally mix items from a settings file into a list in the store. The same
//! holds for a list in the defaults.
//!
//! A list in the store replaces the file's whole list if its items are numbered from 0 without a gap.
//! Otherwise, each stored item overrides only the file's item with the same number. So deleting `hosts/0`
//! from three hosts does not leave two hosts: the file's first host fills the gap.
//!
//! Afterwards, the list looks exactly like a deliberate override of items 1 and 2. Only the guard can catch
//! the mistake, because it sees the directory both before and after the edit.

use crate::base::node::Node;
use crate::engine::Refusal;
use crate::settings::convert::content::Content;
use crate::settings::convert::names;
use crate::settings::edit::plan::are_single_items;
use crate::settings::live::directory;
use crate::settings::live::reader::SettingsReader;

/// A list is stored as keys named `0`, `1` and so on, and the settings file's list fills any gaps in those
/// numbers. Refuses the edit from `before` to `after` if it opens such a gap in a stored list that had none,
/// because deleting an item would then bring in the file's item.
pub(super) fn check(reader: &SettingsReader, before: &Node, after: &Node) -> Result<(), Refusal> {
    let has_gap = |node: &Node| are_single_items(node.children().map(Node::name), usize::MAX);
    if directory::is_missing(before) || !std::iter::once(after).chain(after.descendants()).any(has_gap) {
        return Ok(());
    }
    check_below(&reader.merge(after).below_store(), before, after)
}

/// Implements [`check_lists`] for one key and everything below it. `lower` is what the files and the defaults
/// contain at the key.
fn check_below(lower: &Content, before: &Node, after: &Node) -> Result<(), Refusal> {
    if let Content::List(items) = lower {
        let is_mixed = |list: &Node| are_single_items(list.children().map(Node::name), items.len());
        if !is_mixed(after) {
            // The stored list has no gap that the file's items would fill, so it replaces the file's list
            // completely, including nested lists.
            return Ok(());
        }
        if !is_mixed(before) {
            let reason = "the numbers of this list would have a gap, which an item of a file or the defaults would fill: \
                          write the whole list in one edit, numbered from 0, for example with `spinney edit`";
            return Err(Refusal { key: after.key().clone(), reason: reason.to_owned() });
        }
    }

    let lower = lower.children().unwrap_or_default();
    for after in after.children() {
        // Look up the stored child in the parsed settings file. Normalize its name first, because a name such
        // as `50%` is always percent-encoded in the parsed file, but may be unencoded in the store.
        let lower = lower.get(&*names::encode(&names::decode(after.name())));
        if let (Some(lower), Some(before)) = (lower, before.child(after.name())) {
            check_below(lower, before, after)?;
        }
    }
    Ok(())
}
