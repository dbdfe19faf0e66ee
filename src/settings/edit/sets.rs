//! Keeps the items of an edited `HashSet` under their stored numbers.
//!
//! A `HashSet` is serialized as a list in a random order, so one new item would otherwise rewrite most keys of the
//! list. serde does not say which lists are sets. So a list counts as a set only if two reads of the same keys give
//! different orders. Any other list is stored in the order of its value, even if its type sorts the items.

use foldhash::HashMap;

use crate::typed::convert::content::{Children, Content};

/// What an update knows about one key.
#[derive(Clone, Copy)]
pub(super) struct SetEvidence<'a> {
    /// The content of the store before the update.
    pub(super) stored: &'a Content,
    /// The values from two reads of the planned content.
    pub(super) reads: [&'a Content; 2],
}

impl SetEvidence<'_> {
    /// Renumbers the items of each set in `planned`, so that as few keys as possible change.
    pub(super) fn keep_numbers(self, planned: &mut Content) {
        if planned == self.stored {
            return;
        }
        if let [Content::List(first), Content::List(second)] = self.reads
            && first.iter().zip(second).any(|(first, second)| first.difference(second).is_some())
        {
            // If the type drops duplicates, their order may decide which of them is kept.
            if let Some(items) = planned.children().filter(|items| items.len() == first.len())
                && let Some(renumbered) = renumbered(items.into_values().collect(), self.stored)
            {
                *planned = renumbered;
            }
            return;
        }

        // Lists are not searched, because a type may reorder their items, so that the reads describe other items.
        let Content::Directory(children) = planned else { return };
        for (name, child) in children {
            let [first, second] = self.reads.map(|read| read.as_directory()?.get(name));
            if let (Some(stored), Some(first), Some(second)) = (self.stored.child(name), first, second) {
                Self { stored, reads: [first, second] }.keep_numbers(child);
            }
        }
    }
}

/// Numbers `items` from 0. An item that is `stored` under one of these numbers keeps its number, and the other items
/// fill the gaps. Returns `None` if the stored items have other names.
fn renumbered(items: Vec<&Content>, stored: &Content) -> Option<Content> {
    let stored = stored.as_directory()?;
    let mut numbers = HashMap::default();
    for number in 0..stored.len().min(items.len()) {
        numbers.insert(values(stored.get(&number.to_string())?), number);
    }

    let mut children = Children::new();
    let mut others = Vec::new();
    for item in &items {
        match numbers.remove(&values(item)) {
            Some(number) => _ = children.insert(number.to_string(), Content::clone(item)),
            None => others.push(*item),
        }
    }
    let gaps =
        Vec::from_iter((0..items.len()).map(|n| n.to_string()).filter(|name| !children.contains_key(name)));
    children.extend(gaps.into_iter().zip(others.into_iter().cloned()));
    Some(Content::Directory(children))
}

/// Returns the values in `item` with their paths, but without the Rust types, which a stored item lacks.
fn values(item: &Content) -> Vec<(String, &[u8])> {
    item.leaves().map(|(path, leaf)| (path, &leaf.bytes[..])).collect()
}
