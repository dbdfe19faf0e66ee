//! Pairs each item of an edited list with the item that it was before the edit.
//!
//! The pairs decide which item keeps an [unwritten value](Unwritten). An update sees only the serialized list before
//! and after the edit, where a replaced item looks like a renamed one. So a pair is either *certain*, or a guess that
//! the update verifies by reading the settings back. What cannot be verified needs a certain pair.

use std::cmp::Reverse;
use std::collections::VecDeque;

use foldhash::{HashMap, HashSet};

use crate::base::collections::sort;
use crate::typed::convert::content::{Content, LeafKind, unordered_hash};

/// A value that more old items share says little about an item, and following it would take quadratic time.
const HOLDERS_MAX: usize = 32;

/// If an edit modifies at most this many items, all ways to pair them are candidates.
const PERMUTED_ITEMS_MAX: usize = 4;

/// What is stored with an item, although `Serialize` does not write it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Unwritten {
    Nothing,
    /// A field that the type reads, so that its `PartialEq` reveals a wrong pair.
    Verifiable,
    /// An unknown key or a TTL.
    Unverifiable,
}

/// For each item after the edit, its position before the edit. `None` stands for a new item.
pub(super) type Pairs = Vec<Option<usize>>;

/// One list. An *old* position is one in `before`, and a *new* position is one in `after`.
pub(super) struct ListEdit<'a> {
    pub(super) before: &'a [Content],
    pub(super) after: &'a [Content],
    /// Takes an old position.
    pub(super) unwritten: &'a dyn Fn(usize) -> Unwritten,
}

impl ListEdit<'_> {
    /// Returns the ways to pair the items, the likeliest first. Fails with the old position of an item that needs a
    /// certain pair, but has none.
    pub(super) fn candidates(&self) -> Result<Vec<Pairs>, usize> {
        let equal = self.equal_pairs(VecDeque::pop_front);
        let mut owners = self.unpaired_old(&equal);
        owners.retain(|old| (self.unwritten)(*old) != Unwritten::Nothing);
        let from_the_end = self.equal_pairs(VecDeque::pop_back);
        if owners.is_empty() && equal == from_the_end {
            return Ok(vec![self.in_order(equal)]);
        }

        let fields = ListFields::new(self.before, self.after);
        let certain = self.certain_pairs(&fields, equal.clone());
        let unpaired = self.unpaired_old(&certain);
        let is_unverifiable = |old: &usize| (self.unwritten)(*old) == Unwritten::Unverifiable;
        // An item is certainly removed only if it can be neither a new item nor one of its remaining equals.
        let remaining = HashSet::from_iter(self.after);
        let may_remain = |old: &usize| certain.contains(&None) || remaining.contains(&self.before[*old]);
        if let Some(old) = unpaired.into_iter().find(|old| may_remain(old) && is_unverifiable(old)) {
            return Err(old);
        }

        let similar = |pairs| self.in_order(self.by_similarity(&fields, pairs));
        let mut all = vec![similar(certain.clone()), certain.clone(), similar(from_the_end)];
        if self.before.len() == self.after.len() {
            all.push((0..self.after.len()).map(Some).collect());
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

    /// Adds the pairs of items that identify each other better than they identify any other item.
    fn certain_pairs(&self, fields: &ListFields, mut pairs: Pairs) -> Pairs {
        let unpaired = self.unpaired_old(&pairs);
        if let [at] = unpaired[..]
            && self.before.len() == self.after.len()
            && pairs[at].is_none()
            && fields.has_changed_one_common_field(at)
        {
            pairs[at] = Some(at);
            return pairs;
        }

        let mut is_old_decided = vec![false; self.before.len()];
        let mut is_new_decided = vec![false; self.after.len()];
        for tier in self.ranked(fields, &pairs, ListFields::evidence).chunk_by(|one, next| one.0 == next.0) {
            let mut open = tier.to_vec();
            open.retain(|(_, old, new)| !is_old_decided[*old] && !is_new_decided[*new]);
            let mut claims = [HashMap::<usize, usize>::default(), HashMap::default()];
            for (_, old, new) in &open {
                *claims[0].entry(*old).or_default() += 1;
                *claims[1].entry(*new).or_default() += 1;
            }
            for (_, old, new) in open {
                is_old_decided[old] = true;
                is_new_decided[new] = true;
                if claims[0][&old] == 1 && claims[1][&new] == 1 {
                    pairs[new] = Some(old);
                }
            }
        }
        pairs
    }

    /// Adds the pairs of items that have the most fields in common.
    fn by_similarity(&self, fields: &ListFields, mut pairs: Pairs) -> Pairs {
        let mut taken = HashSet::default();
        for (_, old, new) in
            self.ranked(fields, &pairs, |fields, old, new| Some(fields.shared(old, new).count()))
        {
            if pairs[new].is_none() && taken.insert(old) {
                pairs[new] = Some(old);
            }
        }
        pairs
    }

    /// Lists the unpaired old and new items that share a value and have a `rank`, the highest rank first.
    fn ranked(
        &self,
        fields: &ListFields,
        pairs: &Pairs,
        rank: fn(&ListFields, usize, usize) -> Option<usize>,
    ) -> Vec<(Reverse<usize>, usize, usize)> {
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

/// The fields of all items of a list, before and after an edit.
struct ListFields {
    before: Vec<HashSet<ItemField>>,
    after: Vec<HashSet<ItemField>>,
    /// The old items that have each value.
    holders: HashMap<ItemField, Vec<usize>>,
}

/// A value at any depth of an item.
#[derive(Clone, PartialEq, Eq, Hash)]
struct ItemField {
    path: String,
    is_text: bool,
    value_hash: u64,
}

impl ItemField {
    /// Whether the field's name says that it identifies its item.
    fn is_key(&self) -> bool {
        let name = self.path.strip_prefix('/').filter(|name| !name.contains('/')).unwrap_or_default();
        matches!(name, "name" | "id" | "username") || name.ends_with("_id") || name.ends_with("Id")
    }
}

impl ListFields {
    fn new(before: &[Content], after: &[Content]) -> Self {
        let [before, after] = [before, after].map(|items| Vec::from_iter(items.iter().map(fields_of)));
        let mut holders = HashMap::<ItemField, Vec<usize>>::default();
        for (old, fields) in before.iter().enumerate() {
            for field in fields {
                holders.entry(field.clone()).or_default().push(old);
            }
        }
        Self { before, after, holders }
    }

    fn shared(&self, old: usize, new: usize) -> impl Iterator<Item = &ItemField> {
        self.before[old].intersection(&self.after[new])
    }

    fn similar_items(&self, new: usize) -> HashSet<usize> {
        let holders = self.after[new].iter().filter_map(|field| self.holders.get(field));
        holders.filter(|holders| holders.len() <= HOLDERS_MAX).flatten().copied().collect()
    }

    /// Whether no other old item has this `field` of an old item.
    fn is_unique(&self, field: &ItemField) -> bool {
        self.holders[field].len() == 1
    }

    /// Whether the item at this position has changed in only one field, which did not set it apart.
    fn has_changed_one_common_field(&self, at: usize) -> bool {
        let lost = Vec::from_iter(self.before[at].difference(&self.after[at]));
        lost.len() <= 1 && !lost.iter().any(|field| self.is_unique(field))
    }

    /// Returns the weight of the evidence that two items are the same, or `None` if the new item may be another one.
    /// Only the fields that set the old item apart count.
    fn evidence(&self, old: usize, new: usize) -> Option<usize> {
        let kept = Vec::from_iter(self.shared(old, new).filter(|field| self.is_unique(field)));
        let mut lost = Vec::from_iter(self.before[old].difference(&self.after[new]));
        lost.retain(|field| self.is_unique(field));
        if lost.iter().any(|field| field.is_key()) {
            return None;
        }
        if kept.iter().any(|field| field.is_key()) {
            return Some(usize::MAX);
        }

        // Without a key, any text may be the item's name, unless the item has taken its new text from another item.
        let is_renamed = |lost: &&ItemField| {
            let is_taken_over =
                |field: &ItemField| field.path == lost.path && self.holders.contains_key(field);
            lost.is_text && !self.after[new].iter().any(is_taken_over)
        };
        let is_identified = kept.iter().any(|field| field.is_text) || kept.len() > lost.len();
        (is_identified && !lost.iter().any(is_renamed)).then_some(kept.len())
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
