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
//! For example, replacing an item looks like renaming it. So no rule is always right, and each change of a rule breaks
//! an edit that some application makes. **Do not change these rules.** `Live::update_checked` catches the rest.
//!
//! [`fields`] splits the items into fields. [`identifiers`] ranks the pairs of step 3, and [`shared_values`] ranks
//! them for the second attempt of `Live::update_checked`.

mod fields;
mod identifiers;
mod shared_values;

use std::cell::LazyCell;
use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};

use foldhash::HashMap;

use crate::base::collections::sort;
use crate::typed::convert::content::Content;
use fields::ListFields;

/// Maximum number of old items that a new item is compared with because they share one value. A more common value
/// says little about an item, and following it would take quadratic time.
const CANDIDATES_PER_VALUE_MAX: usize = 32;

/// How a modified item is recognized.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pairing {
    /// By the fields in which all items differ. In doubt, an unwritten value is lost instead of changing its owner.
    ByIdentifiers,
    /// By all values that two items share. This follows more renamed items, but also confuses more items, so the
    /// result has to be checked.
    BySharedValues,
}

/// Returns the position in `before` of each item of `after`, or `None` for a new item. `has_unwritten_value` takes a
/// position in `before`.
pub(super) fn former_positions(
    pairing: Pairing,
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
    match pairing {
        Pairing::ByIdentifiers => {
            fields.forget_edited_numbers(identifiers::is_label);
            pairs.pair_by_rank(&fields, &by_neighbors.former, identifiers::rank);
        }
        Pairing::BySharedValues => {
            fields.forget_edited_numbers(shared_values::is_label);
            pairs.pair_by_rank(&fields, &by_neighbors.former, shared_values::rank);
        }
    }
    pairs.former
}

/// Whether only its position links an item that has an unwritten value to its new item. `former` is the result of
/// [`former_positions`].
pub(super) fn relies_on_position(
    before: &[Content],
    after: &[Content],
    former: &[Option<usize>],
    has_unwritten_value: &dyn Fn(usize) -> bool,
) -> bool {
    let pairs = former.iter().enumerate().filter_map(|(new, old)| Some(((*old)?, new)));
    let modified =
        Vec::from_iter(pairs.filter(|&(old, new)| before[old] != after[new] && has_unwritten_value(old)));

    let fields = LazyCell::new(|| ListFields::new(before, after));
    if modified.iter().all(|&(old, new)| identifiers::are_linked(&fields, old, new)) {
        return false;
    }

    // Without an identifier, several fields can tell the items apart together, such as a host and a port.
    let modified = Vec::from_iter(modified.into_iter().map(|(old, _)| old));
    fields.has_identifier() || !fields.is_edited_in_place(&modified)
}

/// An old item that a new item may have been.
#[derive(Clone, Copy)]
struct Candidate {
    old: usize,
    new: usize,
    /// The old item that step 2 has paired with `new`.
    by_neighbors: Option<usize>,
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

    /// Takes the candidates with the highest `rank` first, and none without a rank. Those of `by_neighbors` win a tie.
    fn pair_by_rank<R: Ord>(
        &mut self,
        fields: &ListFields,
        by_neighbors: &[Option<usize>],
        rank: fn(&ListFields, Candidate) -> Option<R>,
    ) {
        let mut candidates = Vec::new();
        for new in self.unpaired_new() {
            let by_neighbors = by_neighbors[new];
            for old in fields.similar_items(new).into_iter().chain(by_neighbors) {
                if let Some(rank) = rank(fields, Candidate { old, new, by_neighbors }) {
                    candidates.push((rank, by_neighbors == Some(old), old, new));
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

/// Groups the ascending `unpaired` positions of a list with this `length` by the number of paired items before them.
fn gaps(unpaired: Vec<usize>, length: usize) -> Vec<Vec<usize>> {
    let mut gaps = vec![Vec::new(); length - unpaired.len() + 1];
    for (unpaired_before, position) in unpaired.into_iter().enumerate() {
        gaps[position - unpaired_before].push(position);
    }
    gaps
}
