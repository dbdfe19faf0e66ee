//! Refuses edits that would let items of the file into a list of the store.
//!
//! A list in the store replaces that of the file if its items are numbered from 0 without a gap. Otherwise its items
//! replace single items of the file. So deleting `hosts/0` of three hosts does not leave two hosts: it brings in the
//! file's first one. A reader cannot tell that from an intended replacement of items 1 and 2, but a guard sees the edit.

use crate::base::node::Node;
use crate::engine::Refusal;
use crate::settings::convert::content::Content;
use crate::settings::convert::names;
use crate::settings::edit::plan::are_single_items;
use crate::settings::live::directory;
use crate::settings::live::reader::Reader;

/// Refuses the edit from `before` to `after` if it turns a whole list into single items.
pub(super) fn check<T>(reader: &Reader<T>, before: &Node, after: &Node) -> Result<(), Refusal> {
    match &reader.file {
        Some(file) if !directory::is_missing(before) => check_below(&file.content(), before, after),
        _ => Ok(()),
    }
}

/// Checks one key and all below it. `in_file` is the file's content at that key.
fn check_below(in_file: &Content, before: &Node, after: &Node) -> Result<(), Refusal> {
    if let Content::List(items) = in_file {
        let is_mixed = |list: &Node| are_single_items(list.children().map(Node::name), items.len());
        if !is_mixed(after) {
            // The store's list hides all of the file's, also lists within its items.
            return Ok(());
        }
        if !is_mixed(before) {
            let reason = "the numbers of this list would have a gap, which an item of the settings file would fill: \
                          write the whole list in one edit, numbered from 0, for example with `spinney edit`";
            return Err(Refusal { key: after.key().clone(), reason: reason.to_owned() });
        }
    }

    let in_file = in_file.children().unwrap_or_default();
    for after in after.children() {
        // A name such as `50%` is encoded in the file's content, but need not be in the store.
        let in_file = in_file.get(&*names::encode(&names::decode(after.name())));
        if let (Some(in_file), Some(before)) = (in_file, before.child(after.name())) {
            check_below(in_file, before, after)?;
        }
    }
    Ok(())
}
