//! Finds the values that an edit may have moved or copied from one entry of a map or struct to another.
//!
//! An update leaves each unknown key and each TTL under the name that it is stored with. That is right if the edit has
//! modified the entry. But if it has moved `standby` over `active`, the value of one would get the keys of the other.
//! The two edits can give the same result, so an update that may be a move is refused.

use std::cell::OnceCell;

use foldhash::HashMap;

use super::item_fields::{ItemFields, Naming};
use crate::typed::convert::content::{Children, Content};
use crate::typed::convert::shape::ShapeKind;

/// Counts how often each struct or map occurs in the whole settings, before and after an edit. This reveals a value that
/// has moved further than to a sibling.
pub(super) struct Census<'a> {
    values: [&'a Content; 2],
    /// Only an edit near an unknown key or a TTL needs the counts.
    counts: OnceCell<HashMap<Content, [usize; 2]>>,
}

impl<'a> Census<'a> {
    pub(super) fn new(before: &'a Content, after: &'a Content) -> Self {
        Self { values: [before, after], counts: OnceCell::new() }
    }

    /// Whether `value`, which the edit has taken from one place, is in another place instead.
    pub(super) fn has_moved(&self, value: &Content) -> bool {
        let [before, after] = self.counts(value);
        before > 0 && after >= before
    }

    fn counts(&self, value: &Content) -> [usize; 2] {
        let count = || {
            let mut counts = HashMap::<Content, [usize; 2]>::default();
            for (side, whole) in self.values.into_iter().enumerate() {
                for (_, part) in
                    whole.parts().filter(|(_, part)| part.as_directory().is_some() && has_value(part))
                {
                    counts.entry(part.clone()).or_default()[side] += 1;
                }
            }
            counts
        };
        self.counts.get_or_init(count).get(value).copied().unwrap_or_default()
    }
}

/// One map or struct.
pub(super) struct EntriesEdit<'a> {
    pub(super) before: &'a Children,
    pub(super) after: &'a Children,
    pub(super) kind: &'a dyn Fn() -> ShapeKind,
    /// Takes an entry of `before`, and returns whether it has an unknown key or a TTL.
    pub(super) is_unverifiable: &'a dyn Fn(&str, &Content) -> bool,
    pub(super) census: &'a Census<'a>,
}

impl<'a> EntriesEdit<'a> {
    /// Returns the name of an entry whose value the edit may have separated from an unknown key or a TTL.
    pub(super) fn separated_entry(&self) -> Option<&'a str> {
        let is_owner = |(name, entry): &(&String, &Content)| {
            entry.existing().is_some()
                && self.after.get(*name) != Some(*entry)
                && (self.is_unverifiable)(name, entry)
        };
        let owners = Vec::from_iter(self.before.iter().filter(is_owner).map(|(name, _)| name.as_str()));
        if owners.is_empty() {
            return None;
        }
        let kind = (self.kind)();
        if matches!(kind, ShapeKind::Enum(_)) && self.before.keys().ne(self.after.keys()) {
            // The keys of a variant end with it.
            return None;
        }

        // The plain fields of a struct have nothing to do with each other.
        let is_map = kind == ShapeKind::Map;
        let [before, after] = [self.before, self.after].map(|entries| {
            let is_compared =
                |entry: &Content| has_value(entry) && (is_map || !matches!(entry, Content::Value(_)));
            Vec::from_iter(
                entries
                    .iter()
                    .filter(|(_, entry)| is_compared(entry))
                    .map(|(name, entry)| (name.as_str(), entry)),
            )
        });
        let fields =
            ItemFields::new(before.iter().map(|(_, entry)| *entry), after.iter().map(|(_, entry)| *entry));
        let entries = Entries { before, after, fields, owners };

        let added = Vec::from_iter(self.after.iter().filter(|(name, _)| !self.before.contains_key(*name)));
        let may_be_renamed = |name: &&str| {
            !self.after.contains_key(*name)
                && added.iter().any(|(_, entry)| is_map || **entry == self.before[*name])
        };
        let mut owners = entries.owners.iter().copied();
        owners
            .find(|name| may_be_renamed(name) || self.has_travelled(&entries, name))
            .or_else(|| (0..entries.after.len()).find_map(|new| entries.separated_by(new)))
    }

    /// Whether the former value of the entry `name` is now elsewhere in the settings, or its new value is from elsewhere.
    fn has_travelled(&self, entries: &Entries<'_>, name: &str) -> bool {
        if self.census.has_moved(&self.before[name]) {
            return true;
        }
        let Some((old, new)) = position(&entries.before, name).zip(position(&entries.after, name)) else {
            return false;
        };
        let [before, after] = self.census.counts(entries.after[new].1);
        before > 0 && (after <= before || !entries.is_small_change(old, new))
    }
}

/// The entries that are compared with each other, sorted by name.
struct Entries<'a> {
    before: Vec<(&'a str, &'a Content)>,
    after: Vec<(&'a str, &'a Content)>,
    fields: ItemFields,
    /// The names of the changed and the removed entries that have an unknown key or a TTL.
    owners: Vec<&'a str>,
}

impl<'a> Entries<'a> {
    /// If the entry `new` may have got its value from a sibling, returns the one of the two that is an owner.
    fn separated_by(&self, new: usize) -> Option<&'a str> {
        let (target, value) = self.after[new];
        let own = position(&self.before, target);
        if own.is_some_and(|own| self.before[own].1 == value) {
            return None;
        }

        let is_owner = |name: &&str| self.owners.binary_search(name).is_ok();
        let separated = |old: usize| {
            let source = self.before[old].0;
            let is_copied = || own.is_some_and(|own| self.may_be_copy(old, own, new));
            if self.may_have_moved(old, own, new) {
                [target, source].into_iter().find(is_owner)
            } else {
                // The source of a copy keeps its value and its keys.
                Some(target).filter(|target| is_owner(target) && is_copied())
            }
        };
        self.fields.similar_items(new).into_iter().filter(|old| Some(*old) != own).filter_map(separated).min()
    }

    /// Whether the entry `old` has given up values that the entry `new` has gained, and enough of them to suggest a move.
    /// `own` is the old position of `new`.
    fn may_have_moved(&self, old: usize, own: Option<usize>, new: usize) -> bool {
        let fields = &self.fields;
        let rest = position(&self.after, self.before[old].0);
        let mut passed = Vec::from_iter(fields.shared(old, new));
        passed.retain(|field| {
            own.is_none_or(|own| fields.gained(own, new).any(|gained| gained == *field))
                && rest.is_none_or(|rest| fields.lost(old, rest).any(|lost| lost == *field))
        });
        if passed.is_empty() {
            return false;
        }

        let as_move = fields.distance(old, new);
        let is_likely = match (own, rest) {
            (Some(own), Some(_)) => as_move < fields.distance(own, new),
            (Some(own), None) => as_move <= fields.distance(own, new),
            (None, Some(rest)) => as_move < fields.distance(old, rest),
            (None, None) => true,
        };
        is_likely || fields.naming(passed) > Naming::Nothing
    }

    /// Whether the entry `new` is more like the entry `old` than like its `own` former value.
    fn may_be_copy(&self, old: usize, own: usize, new: usize) -> bool {
        self.fields.distance(old, new) < self.fields.distance(own, new) && !self.is_small_change(own, new)
    }

    /// Whether an entry has changed in only one field, which does not name it.
    fn is_small_change(&self, own: usize, new: usize) -> bool {
        self.fields.distance(own, new) <= 1 && self.fields.naming(self.fields.gained(own, new)) < Naming::Port
    }
}

fn position(entries: &[(&str, &Content)], name: &str) -> Option<usize> {
    entries.binary_search_by_key(&name, |(name, _)| name).ok()
}

/// Empty directories and lists are all alike, so finding one in two places shows nothing.
fn has_value(content: &Content) -> bool {
    content.leaves().next().is_some()
}
