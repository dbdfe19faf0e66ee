//! Pairs each item of an edited list with the item that it was before the edit.
//!
//! The pairs decide which item keeps an *unwritten value*: an unknown key, or a field with `skip_serializing`. They
//! have no effect on the values that the type serializes. There are three steps:
//!
//! 1. Equal items are paired.
//! 2. The other items are paired with those that lie between the same neighbors.
//! 3. A pair of step 2 gives way to a pair whose fields agree better, because a modified item may also have moved.
//!
//! An update sees only the serialized list before and after the edit, and different edits can give the same two lists.
//! For example, replacing an item looks like renaming it. So no rule is always right, and `Live::update_checked`
//! exists to catch the rest.

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};
use std::hash::BuildHasher as _;

use foldhash::{HashMap, HashSet};

use crate::base::collections::sort;
use crate::typed::convert::content::{Content, LeafKind, unordered_hash};

/// Maximum number of old items that a new item is compared with because they share one value. A more common value
/// says little about an item, and following it would take quadratic time.
const CANDIDATES_PER_VALUE_MAX: usize = 32;

/// Returns the position in `before` of each item of `after`, or `None` for a new item. `has_unwritten_value` takes a
/// position in `before`.
pub(super) fn former_positions(
    before: &[Content],
    after: &[Content],
    has_unwritten_value: &dyn Fn(usize) -> bool,
) -> Vec<Option<usize>> {
    let mut pairs =
        ItemPairs { before, after, former: vec![None; after.len()], is_taken: vec![false; before.len()] };
    pairs.pair_equal_items();
    let mut by_neighbors = pairs.clone();
    by_neighbors.pair_by_neighbors();
    if !pairs.former.contains(&None) || !pairs.unpaired_old().into_iter().any(has_unwritten_value) {
        return by_neighbors.former;
    }

    let mut fields = ListFields::new(before, after);
    if fields.is_edited_in_place(&pairs.unpaired_old()) {
        return by_neighbors.former;
    }
    fields.forget_edited_numbers();
    pairs.pair_by_agreement(&fields, &by_neighbors.former);
    pairs.former
}

/// The pairs that were found so far. An *old* position is one in `before`, and a *new* position is one in `after`.
#[derive(Clone)]
struct ItemPairs<'a> {
    before: &'a [Content],
    after: &'a [Content],
    /// The old position for each new position.
    former: Vec<Option<usize>>,
    /// For each old position, whether `former` contains it.
    is_taken: Vec<bool>,
}

impl ItemPairs<'_> {
    /// Prefers the same position if the list has kept its length, and otherwise takes the first equal item.
    fn pair_equal_items(&mut self) {
        let Self { before, after, .. } = *self;
        if before.len() == after.len() {
            for position in (0..after.len()).filter(|position| before[*position] == after[*position]) {
                self.pair(position, position);
            }
        }

        let mut waiting = HashMap::<&Content, VecDeque<usize>>::default();
        for old in self.unpaired_old() {
            waiting.entry(&before[old]).or_default().push_back(old);
        }
        for new in self.unpaired_new() {
            if let Some(old) = waiting.get_mut(&after[new]).and_then(VecDeque::pop_front) {
                self.pair(old, new);
            }
        }
    }

    /// Pairs the items whose fields agree best. The pairs of `by_neighbors` win a tie.
    fn pair_by_agreement(&mut self, fields: &ListFields, by_neighbors: &[Option<usize>]) {
        let mut candidates = Vec::new();
        for new in self.unpaired_new() {
            for old in fields.similar_items(new).into_iter().chain(by_neighbors[new]) {
                if by_neighbors[new].is_some() || fields.has_moved(old, new) {
                    candidates.push((fields.agreement(old, new), by_neighbors[new] == Some(old), old, new));
                }
            }
        }

        sort::by(&mut candidates, |left, right| right.cmp(left));
        for (_, _, old, new) in candidates {
            if !self.is_taken[old] && self.former[new].is_none() {
                self.pair(old, new);
            }
        }
    }

    /// The paired items divide both lists into gaps. This pairs the items within each gap: in order if every gap has
    /// kept its length, and otherwise by similarity.
    fn pair_by_neighbors(&mut self) {
        let old_gaps = gaps(self.unpaired_old(), self.before.len());
        let new_gaps = gaps(self.unpaired_new(), self.after.len());
        let has_same_gaps = old_gaps.iter().map(Vec::len).eq(new_gaps.iter().map(Vec::len));
        for (old_gap, new_gap) in old_gaps.into_iter().zip(new_gaps) {
            if has_same_gaps {
                for (old, new) in old_gap.into_iter().zip(new_gap) {
                    self.pair(old, new);
                }
            } else if !new_gap.is_empty() {
                self.pair_by_similarity(old_gap, new_gap);
            }
        }
    }

    /// Gives each new item the first of the old items with which it has the most children in common.
    fn pair_by_similarity(&mut self, old_gap: Vec<usize>, new_gap: Vec<usize>) {
        let Self { before, after, .. } = *self;
        let children = |item| Content::as_directory(item).into_iter().flatten();
        let mut holders = HashMap::<_, BTreeSet<usize>>::default();
        for &old in &old_gap {
            for child in children(&before[old]) {
                holders.entry(child).or_default().insert(old);
            }
        }

        let mut remaining = BTreeSet::from_iter(old_gap);
        for new in new_gap {
            let Some(&first) = remaining.first() else { return };
            let shared = Vec::from_iter(children(&after[new]).filter_map(|child| holders.get(&child)));
            let candidates = shared.iter().flat_map(|holders| holders.iter().take(CANDIDATES_PER_VALUE_MAX));
            let rank =
                |old: &usize| (shared.iter().filter(|holders| holders.contains(old)).count(), Reverse(*old));
            let old = BTreeSet::from_iter(candidates.copied()).into_iter().max_by_key(rank).unwrap_or(first);

            self.pair(old, new);
            remaining.remove(&old);
            for child in children(&before[old]) {
                holders.entry(child).or_default().remove(&old);
            }
        }
    }

    fn pair(&mut self, old: usize, new: usize) {
        debug_assert!(!self.is_taken[old] && self.former[new].is_none());
        self.former[new] = Some(old);
        self.is_taken[old] = true;
    }

    fn unpaired_old(&self) -> Vec<usize> {
        (0..self.before.len()).filter(|old| !self.is_taken[*old]).collect()
    }

    fn unpaired_new(&self) -> Vec<usize> {
        (0..self.after.len()).filter(|new| self.former[*new].is_none()).collect()
    }
}

/// The fields of all items, before and after the edit.
struct ListFields {
    before: Vec<HashSet<ItemField>>,
    after: Vec<HashSet<ItemField>>,
    /// The old items that have each value.
    holders: HashMap<ItemField, Vec<usize>>,
}

impl ListFields {
    fn new(before: &[Content], after: &[Content]) -> Self {
        let [before, after] = [before, after].map(|items| Vec::from_iter(items.iter().map(fields)));
        let mut holders = HashMap::<_, Vec<usize>>::default();
        for (old, fields) in before.iter().enumerate() {
            for field in fields {
                holders.entry(field.clone()).or_default().push(old);
            }
        }
        Self { before, after, holders }
    }

    /// Whether no other old item has this `field` of an old item.
    fn is_unique(&self, field: &ItemField) -> bool {
        self.holders[field].len() == 1
    }

    /// Whether the fields that have changed at no position identify the `modified` items. Two items that exchange
    /// another field, such as a priority, have then not changed places.
    fn is_edited_in_place(&self, modified: &[usize]) -> bool {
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
    fn forget_edited_numbers(&mut self) {
        let [old, new] = [&self.before, &self.after].map(|items| HashSet::from_iter(items.iter().flatten()));
        let removed = HashSet::from_iter(old.difference(&new).map(|field| &field.path));
        let added = new.difference(&old).map(|field| &field.path);
        let edited = HashSet::from_iter(added.filter(|path| removed.contains(path)).cloned());
        for fields in &mut self.after {
            fields.retain(|field| field.is_label || !edited.contains(&field.path));
        }
    }

    /// Returns the old items that share an uncommon value with the item at `new`.
    fn similar_items(&self, new: usize) -> BTreeSet<usize> {
        let holders = self.after[new].iter().filter_map(|field| self.holders.get(field));
        holders.filter(|holders| holders.len() <= CANDIDATES_PER_VALUE_MAX).flatten().copied().collect()
    }

    /// Ranks a pair. The item's own name outweighs all other fields, if it sets the old item apart. A field such as
    /// `hostname` names something else, which another item may take over.
    fn agreement(&self, old: usize, new: usize) -> (bool, FieldCount) {
        const OWN_NAMES: [&str; 3] = ["/name", "/username", "/user_name"];

        let is_own_name =
            |field: &ItemField| OWN_NAMES.iter().any(|name| field.path.eq_ignore_ascii_case(name));
        let shared = || self.before[old].intersection(&self.after[new]);
        (shared().any(|field| is_own_name(field) && self.is_unique(field)), FieldCount::of(shared()))
    }

    /// Whether an item that looks new between its neighbors is really the item from `old`. A new user must not
    /// inherit a password for having the role of a removed user, so one shared value is not enough.
    fn has_moved(&self, old: usize, new: usize) -> bool {
        let [old, new] = [&self.before[old], &self.after[new]];
        let kept = FieldCount::of(old.intersection(new).filter(|field| self.is_unique(field)));
        let lost = FieldCount::of(old.difference(new).filter(|field| self.is_unique(field)));
        (kept.names, kept.labels) > (lost.names, lost.labels) || (lost.labels == 0 && kept.all > 0)
    }
}

/// A number of fields. Labels are compared first, because numbers and flags often coincide.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct FieldCount {
    labels: usize,
    all: usize,
    /// The labels that are called `name`, `hostname` and so on.
    names: usize,
    /// The labels that are called `id`. They only break ties, because an edit may renumber its items.
    ids: usize,
}

impl FieldCount {
    fn of<'a>(fields: impl Iterator<Item = &'a ItemField>) -> Self {
        let mut count = Self::default();
        for field in fields {
            count.labels += usize::from(field.is_label);
            count.names +=
                usize::from(field.is_label && ["name", "Name"].iter().any(|end| field.path.ends_with(end)));
            count.ids += usize::from(field.path.ends_with("/id"));
            count.all += 1;
        }
        count
    }
}

/// A value at any depth of an item.
#[derive(Clone, PartialEq, Eq, Hash)]
struct ItemField {
    path: String,
    value_hash: u64,
    /// Whether the field is a string, or is called `id`.
    is_label: bool,
}

/// Returns the fields of `item`. An inner list counts as one field, because it may be a set, whose positions mean
/// nothing.
fn fields(item: &Content) -> HashSet<ItemField> {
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
            let is_label = path.ends_with("/id")
                || matches!(content, Content::Value(leaf) if leaf.kind == LeafKind::Text);
            fields.insert(ItemField { path, value_hash: unordered_hash(content), is_label });
        }
    }
    fields
}

/// Groups the ascending `unpaired` positions of a list with this `length` by the number of paired items before them.
fn gaps(unpaired: Vec<usize>, length: usize) -> Vec<Vec<usize>> {
    let mut gaps = vec![Vec::new(); length - unpaired.len() + 1];
    for (unpaired_before, position) in unpaired.into_iter().enumerate() {
        gaps[position - unpaired_before].push(position);
    }
    gaps
}
