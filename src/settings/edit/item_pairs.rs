//! Pairs each item of an edited list with the item that it was before the edit.
//!
//! The pairs decide which item keeps an *unwritten value*: an unknown key, or a field with `skip_serializing`. They
//! have no effect on the values that the type serializes. Each step pairs items that the earlier steps have left:
//!
//! 1. Equal items.
//! 2. Items that have the same identifying fields, such as a name.
//! 3. Items that lie between the same neighbors.
//!
//! An update sees only the serialized list before and after the edit, and different edits can give the same two lists.
//! For example, replacing an item looks like renaming it. So no rule is always right, and `Live::update_checked`
//! exists to catch the rest.

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};

use foldhash::{HashMap, HashSet};

use crate::settings::convert::content::{Content, unordered_hash};
use crate::settings::convert::ser::TEXT;

/// Maximum number of fields that together identify an item. Each costs a pass over the list.
const IDENTIFYING_FIELDS_MAX: usize = 8;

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
    if pairs.former.contains(&None) && pairs.unpaired_old().into_iter().any(has_unwritten_value) {
        pairs.pair_by_identity();
    }
    pairs.pair_by_neighbors();
    pairs.former
}

/// The pairs that were found so far. An *old* position is one in `before`, and a *new* position is one in `after`.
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

    /// Pairs two items if they agree in the first few [`identifying_paths`], and no other item agrees with them.
    fn pair_by_identity(&mut self) {
        let [before, after] = [self.before, self.after].map(|items| Vec::from_iter(items.iter().map(fields)));
        if self.is_edited_in_place(&before, &after) {
            return;
        }

        let mut paths = HashSet::default();
        for path in identifying_paths(&before, &after) {
            paths.insert(path);
            let is_identifying = |path: &str| paths.contains(path);
            let old_positions = unique_items(&before, &is_identifying);
            for (identity, new) in unique_items(&after, &is_identifying) {
                if let Some(&old) = old_positions.get(&identity)
                    && !self.is_taken[old]
                    && self.former[new].is_none()
                {
                    self.pair(old, new);
                }
            }
        }
    }

    /// Whether the fields that have changed at no position identify the modified items. Two items that exchange
    /// another field, such as a priority, have then not changed places.
    fn is_edited_in_place(&self, before: &[Vec<ItemField>], after: &[Vec<ItemField>]) -> bool {
        if before.len() != after.len() {
            return false;
        }
        let mut changed = HashSet::default();
        for (old, new) in before.iter().zip(after) {
            let [old, new] = [old, new].map(HashSet::from_iter);
            changed.extend(old.symmetric_difference(&new).copied().map(|field| field.path.as_str()));
        }
        let identified =
            HashSet::from_iter(unique_items(before, &|path| !changed.contains(path)).into_values());
        self.unpaired_old().iter().all(|old| identified.contains(old))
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

/// A value at any depth of an item.
#[derive(PartialEq, Eq, Hash)]
struct ItemField {
    path: String,
    value_hash: u64,
    /// Whether the field is a string, or is called `id`.
    may_be_name: bool,
}

/// Returns the fields of `item`, in an order that depends only on their paths. An inner list counts as one field,
/// because it may be a set, whose positions mean nothing.
fn fields(item: &Content) -> Vec<ItemField> {
    let mut fields = Vec::new();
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
            let may_be_name =
                path.ends_with("/id") || matches!(content, Content::Value(leaf) if leaf.kind == TEXT);
            fields.push(ItemField { path, value_hash: unordered_hash(content), may_be_name });
        }
    }
    fields
}

/// Returns the paths of the fields that identify the items best: those of which the edit keeps the most different
/// values.
///
/// Numbers and flags often coincide, and a new user must not inherit a password for having the level of a removed
/// user. So a name has a head start of one value and wins a tie, and any other field counts only if the edit has
/// replaced none of its values.
fn identifying_paths<'a>(before: &'a [Vec<ItemField>], after: &'a [Vec<ItemField>]) -> Vec<&'a str> {
    let [before, after] = [before, after].map(|items| {
        let mut values = HashMap::<&str, HashSet<&ItemField>>::default();
        for field in items.iter().flatten() {
            values.entry(&field.path).or_default().insert(field);
        }
        values
    });

    let mut ranks = HashSet::default();
    for (path, old) in before {
        let Some(new) = after.get(path) else { continue };
        let kept = old.intersection(new).count();
        let may_be_name = old.iter().all(|field| field.may_be_name);
        if may_be_name || kept == old.len().min(new.len()) {
            ranks.insert((kept + usize::from(may_be_name), may_be_name, Reverse(path)));
        }
    }

    let mut paths = Vec::new();
    while paths.len() < IDENTIFYING_FIELDS_MAX
        && let Some(best @ (_, _, Reverse(path))) = ranks.iter().max().copied()
    {
        ranks.remove(&best);
        paths.push(path);
    }
    paths
}

/// Maps the identifying fields of each item to its position. Leaves out the items that these fields do not identify.
fn unique_items<'a>(
    items: &'a [Vec<ItemField>],
    is_identifying: &dyn Fn(&str) -> bool,
) -> HashMap<Vec<&'a ItemField>, usize> {
    let mut positions = HashMap::default();
    for (position, fields) in items.iter().enumerate() {
        let identity = Vec::from_iter(fields.iter().filter(|field| is_identifying(&field.path)));
        if !identity.is_empty() {
            positions.entry(identity).and_modify(|shared| *shared = None).or_insert(Some(position));
        }
    }
    positions.into_iter().filter_map(|(identity, position)| Some((identity, position?))).collect()
}

/// Groups the ascending `unpaired` positions of a list with this `length` by the number of paired items before them.
fn gaps(unpaired: Vec<usize>, length: usize) -> Vec<Vec<usize>> {
    let mut gaps = vec![Vec::new(); length - unpaired.len() + 1];
    for (unpaired_before, position) in unpaired.into_iter().enumerate() {
        gaps[position - unpaired_before].push(position);
    }
    gaps
}
