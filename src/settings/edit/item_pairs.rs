//! Pairs each item of an edited list with the item that it was before the edit.
//!
//! The pairs decide which item keeps an [unwritten value](Unwritten). An update sees only the serialized list before
//! and after the edit, where a replaced item looks like a renamed one. So a pair is either *certain*, or a guess that
//! the update verifies by reading the settings back. What cannot be verified needs a certain pair:
//!
//! - The items are equal, and cannot be confused with other equal items.
//! - The edit has changed one field of this item, and nothing else.
//! - The items identify each other, and no other item could be meant.

use std::cmp::Reverse;
use std::collections::VecDeque;

use foldhash::{HashMap, HashSet};

use super::entry_moves::Census;
use super::item_fields::{ItemFields, Naming};
use crate::base::collections::sort;
use crate::typed::convert::content::Content;

/// If an edit modifies at most this many items, all ways to pair them are candidates.
const PERMUTED_ITEMS_MAX: usize = 4;

/// What is stored with an item, although `Serialize` does not write it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Unwritten {
    Nothing,
    /// A field that the type reads, so that its `PartialEq` reveals a wrong pair.
    Verifiable,
    /// An unknown key, a hidden key or a TTL.
    Unverifiable,
}

/// For each item after the edit, its position before the edit. `None` stands for a new item.
pub(super) type Pairs = Vec<Option<usize>>;

/// Rates the pair of an old and a new item. `None` rules the pair out.
type Rank = fn(&ItemFields, usize, usize) -> Option<usize>;

/// One list. An *old* position is one in `before`, and a *new* position is one in `after`.
pub(super) struct ListEdit<'a> {
    pub(super) before: &'a [Content],
    pub(super) after: &'a [Content],
    /// Takes an old position.
    pub(super) unwritten: &'a dyn Fn(usize) -> Unwritten,
    pub(super) census: &'a Census<'a>,
}

impl ListEdit<'_> {
    /// Returns the ways to pair the items, the likeliest first. Fails with the old position of an item that needs a
    /// certain pair, but has none.
    pub(super) fn candidates(&self) -> Result<Vec<Pairs>, usize> {
        let equal = self.equal_pairs(VecDeque::pop_front);
        let mut owners = self.unpaired_old(&equal);
        owners.retain(|old| (self.unwritten)(*old) != Unwritten::Nothing);
        let from_the_end = self.equal_pairs(VecDeque::pop_back);
        let confusable = self.confusable(&equal);
        if owners.is_empty() && confusable.is_none() && equal == from_the_end {
            return Ok(vec![self.in_order(equal)]);
        }

        let fields = ItemFields::new(self.before, self.after);
        let in_place = Vec::from_iter((0..self.after.len()).map(Some));
        let certain = match confusable {
            _ if self.is_edit_of_one_field(&fields) => in_place.clone(),
            Some(old) => return Err(old),
            None => self.certain_pairs(&fields, equal.clone()),
        };
        let unpaired = self.unpaired_old(&certain);
        let is_unverifiable = |old: &usize| (self.unwritten)(*old) == Unwritten::Unverifiable;
        // An item is certainly removed only if it is none of the new items, and has not left for another list.
        let may_remain = |old: &usize| certain.contains(&None) || self.census.has_moved(&self.before[*old]);
        if let Some(old) = unpaired.into_iter().filter(is_unverifiable).find(may_remain) {
            return Err(old);
        }

        let name: Rank = |fields, old, new| fields.kept_name(old, new).map(|naming| naming as usize);
        let similarity: Rank = |fields, old, new| Some(fields.shared(old, new).count());
        let similar = |pairs| self.in_order(self.by_rank(&fields, pairs, similarity));
        let named = self.by_rank(&fields, certain.clone(), name);
        let mut all = vec![similar(named.clone()), named, certain.clone(), similar(from_the_end)];
        if self.before.len() == self.after.len() {
            all.push(in_place);
        }
        all.extend(permutations(equal, &owners));

        let fixed = |pairs: &Pairs| Vec::from_iter(pairs.iter().map(|old| old.filter(is_unverifiable)));
        let required = fixed(&certain);
        let mut seen = HashSet::default();
        all.retain(|pairs| seen.insert(pairs.clone()) && fixed(pairs) == required);
        Ok(all)
    }

    /// Pairs equal items. They keep their position if the list has kept its length. Otherwise `choose` picks one.
    fn equal_pairs(&self, choose: fn(&mut VecDeque<usize>) -> Option<usize>) -> Pairs {
        let Self { before, after, .. } = *self;
        let has_stayed = |at: usize| before.len() == after.len() && before[at] == after[at];
        let mut waiting = HashMap::<&Content, VecDeque<usize>>::default();
        for old in (0..before.len()).filter(|old| !has_stayed(*old)) {
            waiting.entry(&before[old]).or_default().push_back(old);
        }
        let former = |new| if has_stayed(new) { Some(new) } else { choose(waiting.get_mut(&after[new])?) };
        (0..after.len()).map(former).collect()
    }

    /// Returns an item that needs a certain pair, but may have been confused with an equal item in `equal`.
    fn confusable(&self, equal: &Pairs) -> Option<usize> {
        if self.after.starts_with(self.before) {
            return None;
        }
        let mut counts = HashMap::<&Content, [usize; 2]>::default();
        for (side, items) in [self.before, self.after].into_iter().enumerate() {
            items.iter().for_each(|item| counts.entry(item).or_default()[side] += 1);
        }
        let keeps_order = equal.iter().flatten().is_sorted();
        (0..self.before.len()).find(|old| {
            let is_clear = match counts[&self.before[*old]] {
                [_, 0] | [1, 1] => true,
                [before, after] => before == after && keeps_order,
            };
            !is_clear && (self.unwritten)(*old) == Unwritten::Unverifiable
        })
    }

    /// Whether the edit has changed just one field of one item, and has moved nothing.
    fn is_edit_of_one_field(&self, fields: &ItemFields) -> bool {
        let mut changed = (0..self.before.len()).filter(|at| self.after.get(*at) != Some(&self.before[*at]));
        self.before.len() == self.after.len()
            && matches!((changed.next(), changed.next()), (Some(at), None) if fields.has_changed_one_field(at))
    }

    /// Adds the pairs of items that [identify](ItemFields::identification) each other, unless a competing pair, which
    /// has one of the two items, explains the edit too.
    fn certain_pairs(&self, fields: &ItemFields, mut pairs: Pairs) -> Pairs {
        let links = self.ranked(fields, &pairs, |fields, old, new| fields.is_linked(old, new).then_some(0));
        let mut of_old = vec![Vec::new(); self.before.len()];
        let mut of_new = vec![Vec::new(); self.after.len()];
        for &(_, old, new) in &links {
            of_old[old].push((old, new));
            of_new[new].push((old, new));
        }
        let has_one_new_item = unpaired_new(&pairs).len() == 1;
        let is_in_place = |(old, new)| old == new && self.before.len() == self.after.len();

        for (_, old, new) in links {
            let Some(naming) = fields.identification(old, new) else { continue };
            let may_have_competitors = is_in_place((old, new))
                || naming >= Naming::Address
                || (naming == Naming::Port && has_one_new_item);
            let beats = |&(other_old, other_new): &(usize, usize)| {
                // A new item may well resemble an old one. But the name does not settle a tie between two old items,
                // which may have exchanged their names.
                let wins_tie = is_in_place((old, new)) || other_old == old;
                let lead = fields.distance(other_old, other_new).cmp(&fields.distance(old, new));
                may_have_competitors
                    && fields.identification(other_old, other_new).is_none()
                    && !is_in_place((other_old, other_new))
                    && (lead.is_gt() || (lead.is_eq() && wins_tie))
            };
            if of_old[old].iter().chain(&of_new[new]).filter(|other| **other != (old, new)).all(beats) {
                pairs[new] = Some(old);
            }
        }
        pairs
    }

    /// Adds the pairs with the highest `rank`.
    fn by_rank(&self, fields: &ItemFields, mut pairs: Pairs, rank: Rank) -> Pairs {
        let mut taken = HashSet::default();
        for (_, old, new) in self.ranked(fields, &pairs, rank) {
            if pairs[new].is_none() && taken.insert(old) {
                pairs[new] = Some(old);
            }
        }
        pairs
    }

    /// Lists the unpaired old and new items that share a value and have a `rank`, the highest rank first.
    fn ranked(&self, fields: &ItemFields, pairs: &Pairs, rank: Rank) -> Vec<(Reverse<usize>, usize, usize)> {
        let unpaired = HashSet::from_iter(self.unpaired_old(pairs));
        let mut ranked = Vec::new();
        for new in unpaired_new(pairs) {
            for old in fields.similar_items(new).intersection(&unpaired) {
                ranked.extend(rank(fields, *old, new).map(|rank| (Reverse(rank), *old, new)));
            }
        }
        sort::by(&mut ranked, Ord::cmp);
        ranked
    }

    /// Pairs the remaining items in their order.
    fn in_order(&self, mut pairs: Pairs) -> Pairs {
        for (old, new) in self.unpaired_old(&pairs).into_iter().zip(unpaired_new(&pairs)) {
            pairs[new] = Some(old);
        }
        pairs
    }

    fn unpaired_old(&self, pairs: &Pairs) -> Vec<usize> {
        let paired = HashSet::from_iter(pairs.iter().flatten().copied());
        (0..self.before.len()).filter(|old| !paired.contains(old)).collect()
    }
}

fn unpaired_new(pairs: &Pairs) -> Vec<usize> {
    (0..pairs.len()).filter(|new| pairs[*new].is_none()).collect()
}

/// Lists all ways to add pairs for the old items `owners` to `pairs`, the most complete first.
fn permutations(pairs: Pairs, owners: &[usize]) -> Vec<Pairs> {
    if owners.len().max(unpaired_new(&pairs).len()) > PERMUTED_ITEMS_MAX {
        return Vec::new();
    }
    let mut all = vec![pairs];
    for &old in owners {
        for pairs in all.clone() {
            for new in unpaired_new(&pairs) {
                let mut extended = pairs.clone();
                extended[new] = Some(old);
                all.push(extended);
            }
        }
    }
    sort::by_key(&mut all, |pairs| unpaired_new(pairs).len());
    all
}
