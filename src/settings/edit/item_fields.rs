//! [`ItemFields`]: compares the items of a list, or the entries of a map, before and after an edit.
//!
//! An *old* position is one before the edit, and a *new* position is one after it. A field is *unique* if no other old
//! item has the same value there.

use foldhash::{HashMap, HashSet};

use crate::base::model::key;
use crate::typed::convert::content::{Content, LeafKind, unordered_hash};

/// A value that more old items share says little about an item, and following it would take quadratic time.
const HOLDERS_MAX: usize = 32;

/// The names of the texts that are a [`Naming::Address`].
const ADDRESS_NAMES: [&str; 10] =
    ["addr", "address", "domain", "email", "endpoint", "host", "hostname", "path", "uri", "url"];

/// How much a field says about which item has it. serde does not know which field identifies an item, so these ranks
/// follow the conventions of settings files.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Naming {
    Nothing,
    /// A unique text.
    Text,
    Port,
    Address,
    /// A unique `name` or `id`.
    Key,
}

/// A value at any depth of an item.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct ItemField {
    path: String,
    is_text: bool,
    value_hash: u64,
}

pub(super) struct ItemFields {
    before: Vec<HashSet<ItemField>>,
    after: Vec<HashSet<ItemField>>,
    /// The old items that have each value.
    holders: HashMap<ItemField, Vec<usize>>,
    /// The paths at which two old items have the same value, so that no value there identifies an item by itself.
    repeated: HashSet<String>,
}

impl ItemFields {
    pub(super) fn new<'a>(
        before: impl IntoIterator<Item = &'a Content>,
        after: impl IntoIterator<Item = &'a Content>,
    ) -> Self {
        let before = Vec::from_iter(before.into_iter().map(fields_of));
        let after = Vec::from_iter(after.into_iter().map(fields_of));
        let mut holders = HashMap::<ItemField, Vec<usize>>::default();
        for (old, fields) in before.iter().enumerate() {
            for field in fields {
                holders.entry(field.clone()).or_default().push(old);
            }
        }
        let repeated = holders.iter().filter(|(_, holders)| holders.len() > 1);
        let repeated = repeated.map(|(field, _)| field.path.clone()).collect();
        Self { before, after, holders, repeated }
    }

    pub(super) fn shared(&self, old: usize, new: usize) -> impl Iterator<Item = &ItemField> {
        self.before[old].intersection(&self.after[new])
    }

    pub(super) fn lost(&self, old: usize, new: usize) -> impl Iterator<Item = &ItemField> {
        self.before[old].difference(&self.after[new])
    }

    pub(super) fn gained(&self, old: usize, new: usize) -> impl Iterator<Item = &ItemField> {
        self.after[new].difference(&self.before[old])
    }

    /// Returns the number of fields in which two items differ.
    pub(super) fn distance(&self, old: usize, new: usize) -> usize {
        self.changed_paths(old, new).len()
    }

    fn changed_paths(&self, old: usize, new: usize) -> HashSet<&str> {
        self.lost(old, new).chain(self.gained(old, new)).map(|field| field.path.as_str()).collect()
    }

    /// Returns the old items that share a value with the item `new`.
    pub(super) fn similar_items(&self, new: usize) -> HashSet<usize> {
        let holders = self.after[new].iter().filter_map(|field| self.holders.get(field));
        holders.filter(|holders| holders.len() <= HOLDERS_MAX).flatten().copied().collect()
    }

    /// Whether the item `new` has a unique field of the item `old`.
    pub(super) fn is_linked(&self, old: usize, new: usize) -> bool {
        self.shared(old, new).any(|field| self.is_unique(field))
    }

    fn is_unique(&self, field: &ItemField) -> bool {
        self.holders.get(field).is_some_and(|holders| holders.len() == 1)
    }

    /// Returns the highest rank among `fields`.
    pub(super) fn naming<'f>(&self, fields: impl IntoIterator<Item = &'f ItemField>) -> Naming {
        let naming = |field: &ItemField| {
            let name = field.path.rsplit('/').next().unwrap_or_default();
            let is_key = key::parts(&field.path).count() == 1
                && (matches!(name, "name" | "id" | "username")
                    || name.ends_with("_id")
                    || name.ends_with("Id"));
            match name {
                _ if is_key && self.is_unique(field) => Naming::Key,
                _ if is_key || (field.is_text && ADDRESS_NAMES.contains(&name)) => Naming::Address,
                "port" => Naming::Port,
                _ if field.is_text && self.is_unique(field) => Naming::Text,
                _ => Naming::Nothing,
            }
        };
        fields.into_iter().map(naming).max().unwrap_or(Naming::Nothing)
    }

    /// Returns the rank of the field that names both items, if that field outranks each field in which they differ.
    pub(super) fn kept_name(&self, old: usize, new: usize) -> Option<Naming> {
        let is_telling =
            |field: &&ItemField| !self.repeated.contains(&field.path) || self.naming([*field]) == Naming::Key;
        let kept = self.naming(self.shared(old, new).filter(is_telling));
        (kept > self.naming(self.lost(old, new))).then_some(kept)
    }

    /// Like [`Self::kept_name`], but only if the name is evidence enough. The weaker it is, the less may differ.
    pub(super) fn identification(&self, old: usize, new: usize) -> Option<Naming> {
        self.kept_name(old, new).filter(|naming| match naming {
            Naming::Key => true,
            Naming::Address if self.naming(self.lost(old, new)) == Naming::Nothing => true,
            _ => self.distance(old, new) <= 1,
        })
    }

    /// Whether the item at this position has changed in only one field, and that field was not its name.
    pub(super) fn has_changed_one_field(&self, at: usize) -> bool {
        let lost = Vec::from_iter(self.lost(at, at));
        if lost.len() <= 1 && !lost.iter().any(|field| self.is_unique(field)) {
            return true;
        }
        if self.shared(at, at).next().is_none() {
            return false;
        }

        let changed = self.changed_paths(at, at);
        if changed.len() == 1 {
            return self.naming(lost) < Naming::Address || self.kept_name(at, at).is_some();
        }
        // The field may be a struct. But it may also wrap the whole item, as the content of an enum does.
        let outer_fields = HashSet::from_iter(changed.iter().map(|path| key::parts(path).next()));
        outer_fields.len() == 1 && self.naming(lost) == Naming::Nothing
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
