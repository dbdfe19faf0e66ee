//! [`ListFields`]: the fields of a list's items, before and after an edit.

use std::collections::BTreeSet;
use std::hash::BuildHasher as _;

use foldhash::{HashMap, HashSet};

use super::CANDIDATES_PER_VALUE_MAX;
use crate::typed::convert::content::{Content, LeafKind, unordered_hash};

/// The paths at which an item has its own name. A field such as `hostname` names something else, which another item
/// may take over.
const OWN_NAMES: [&str; 3] = ["/name", "/username", "/user_name"];

/// An *old* position is one in the list before the edit, and a *new* position is one in the list after it.
pub(super) struct ListFields {
    before: Vec<HashSet<ItemField>>,
    after: Vec<HashSet<ItemField>>,
    /// The old items that have each value.
    holders: HashMap<ItemField, Vec<usize>>,
    /// The paths at which each old item has a value of its own.
    identifiers: HashSet<String>,
}

/// A value at any depth of an item.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct ItemField {
    pub(super) path: String,
    pub(super) is_text: bool,
    value_hash: u64,
}

impl ListFields {
    pub(super) fn new(before: &[Content], after: &[Content]) -> Self {
        let [before, after] = [before, after].map(|items| Vec::from_iter(items.iter().map(fields_of)));
        let mut holders = HashMap::<ItemField, Vec<usize>>::default();
        for (old, fields) in before.iter().enumerate() {
            for field in fields {
                holders.entry(field.clone()).or_default().push(old);
            }
        }

        let mut value_counts = HashMap::<&String, usize>::default();
        for field in holders.keys() {
            *value_counts.entry(&field.path).or_default() += 1;
        }
        value_counts.retain(|_, count| *count == before.len());
        let identifiers = value_counts.into_keys().cloned().collect();
        Self { before, after, holders, identifiers }
    }

    pub(super) fn of_old_item(&self, old: usize) -> impl Iterator<Item = &ItemField> {
        self.before[old].iter()
    }

    /// Returns the fields that are equal in both items.
    pub(super) fn shared(&self, old: usize, new: usize) -> impl Iterator<Item = &ItemField> {
        self.before[old].intersection(&self.after[new])
    }

    /// Returns the fields of the old item that the new item lacks, or has with another value.
    pub(super) fn lost(&self, old: usize, new: usize) -> impl Iterator<Item = &ItemField> {
        self.before[old].difference(&self.after[new])
    }

    /// Whether no other old item has this `field` of an old item.
    pub(super) fn is_unique(&self, field: &ItemField) -> bool {
        self.holders[field].len() == 1
    }

    /// Whether all old items have this `field`, and differ in it.
    pub(super) fn is_identifier(&self, field: &ItemField) -> bool {
        self.identifiers.contains(&field.path)
    }

    pub(super) fn has_identifier(&self) -> bool {
        !self.identifiers.is_empty()
    }

    /// Whether both items have the same name, which no other old item has.
    pub(super) fn have_same_name(&self, old: usize, new: usize) -> bool {
        let is_name = |field: &ItemField| OWN_NAMES.iter().any(|name| field.path.eq_ignore_ascii_case(name));
        self.shared(old, new).any(|field| is_name(field) && self.is_unique(field))
    }

    /// Returns the old items that share an uncommon value with the item at `new`.
    pub(super) fn similar_items(&self, new: usize) -> BTreeSet<usize> {
        let holders = self.after[new].iter().filter_map(|field| self.holders.get(field));
        holders.filter(|holders| holders.len() <= CANDIDATES_PER_VALUE_MAX).flatten().copied().collect()
    }

    /// Whether the fields that have changed at no position identify the `modified` items. Two items that exchange
    /// another field, such as a priority, have then not changed places.
    pub(super) fn is_edited_in_place(&self, modified: &[usize]) -> bool {
        if self.before.len() != self.after.len() {
            return false;
        }
        let changes =
            self.before.iter().zip(&self.after).flat_map(|(old, new)| old.symmetric_difference(new));
        let changed = HashSet::from_iter(changes.map(|field| &field.path));
        let identity = |old: usize| {
            let kept = self.before[old].iter().filter(|field| !changed.contains(&field.path));
            kept.map(|field| changed.hasher().hash_one(field)).fold(0, u64::wrapping_add)
        };

        let mut counts = HashMap::<u64, usize>::default();
        for old in 0..self.before.len() {
            *counts.entry(identity(old)).or_default() += 1;
        }
        modified.iter().all(|old| counts[&identity(*old)] == 1)
    }

    /// Ignores each field other than a label in which the edit has both removed and added a value. If all levels rise
    /// by one, an item has the former level of another item by coincidence.
    pub(super) fn forget_edited_numbers(&mut self, is_label: fn(&ItemField) -> bool) {
        let [old, new] = [&self.before, &self.after].map(|items| HashSet::from_iter(items.iter().flatten()));
        let removed = HashSet::from_iter(old.difference(&new).map(|field| &field.path));
        let added = new.difference(&old).map(|field| &field.path);
        let edited = HashSet::from_iter(added.filter(|path| removed.contains(path)).cloned());
        for fields in &mut self.after {
            fields.retain(|field| is_label(field) || !edited.contains(&field.path));
        }
    }
}

/// Returns the fields of `item`. An inner list counts as one field, because it may be a set, whose positions mean
/// nothing.
fn fields_of(item: &Content) -> HashSet<ItemField> {
    let mut fields = HashSet::default();
    let mut open = vec![(String::new(), item)];
    while let Some((path, content)) = open.pop() {
        let has_fields = match content {
            // The item itself may be a tuple, such as a name with its options.
            Content::List(parts) => {
                path.is_empty() && parts.iter().any(|part| matches!(part, Content::Value(_)))
            }
            _ => content.as_directory().is_some(),
        };
        if has_fields {
            let children = content.children().unwrap_or_default();
            open.extend(children.into_iter().map(|(name, child)| (format!("{path}/{name}"), child)));
        } else {
            let is_text = matches!(content, Content::Value(leaf) if leaf.kind == LeafKind::Text);
            fields.insert(ItemField { path, is_text, value_hash: unordered_hash(content) });
        }
    }
    fields
}
