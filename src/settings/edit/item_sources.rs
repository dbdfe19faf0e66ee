//! Finds the *source* of each item of a list: the content in the store or a lower layer that it was read from.
//!
//! An update builds each item from its source, which keeps spellings, unknown keys and fields with
//! `skip_serializing`. In a `Vec`, item n comes from source n. But a set or a heap has its own order, a set drops
//! duplicates, and serde does not say which kind of collection it has read.
//!
//! The type can tell what a source means, by reading it as the only item of the list. That deserializes all other
//! settings too, so it is done only for sources that cannot be recognized by their values.

use std::collections::VecDeque;
use std::hash::BuildHasher as _;

use foldhash::{HashMap, HashSet};

use crate::typed::convert::content::Content;

/// Number of copies of an item that reveal a `HashSet` in it. Two copies have the same order about half of the time
/// at worst, so all of them practically never do.
const COPIES_TO_DETECT_HASH_SET: usize = 64;

/// The length of the longest tuple or array that serde supports.
const TUPLE_ITEMS_MAX: usize = 32;

/// Returns the value at one key, in serialized form, that the type would read if the store had the given content at
/// that key. Returns `None` if the settings could not be deserialized.
pub(super) type TrialRead<'a> = &'a dyn Fn(Content) -> Option<Content>;

/// The sources of one list, in the order of their layer.
pub(super) struct ItemSources<'a> {
    sources: Vec<&'a Content>,
    read: TrialRead<'a>,
}

impl<'a> ItemSources<'a> {
    pub(super) fn new(sources: Vec<&'a Content>, read: TrialRead<'a>) -> Self {
        Self { sources, read }
    }

    /// Returns the number of the source of each of the serialized `items`, followed by the numbers of the sources
    /// that the type ignores. Duplicates that a set has dropped are left out.
    ///
    /// Returns `None` if the items must be taken to be in the order of their sources.
    pub(super) fn order(&self, items: &[Content]) -> Option<Vec<usize>> {
        if self.sources.len() < items.len().max(2) {
            return None;
        }

        let forms = Vec::from_iter(items.iter().map(stored_form));
        let recognized = self.recognize(&forms);
        if recognized.contains(&None) && self.keeps_order(items) {
            return None;
        }

        // Equal items get their sources in order.
        let mut waiting = HashMap::<&Content, VecDeque<usize>>::default();
        for (position, form) in forms.iter().enumerate() {
            waiting.entry(form).or_default().push_back(position);
        }
        let has_extra_sources = self.sources.len() > items.len();
        let mut order = vec![None; items.len()];
        for (number, (source, form)) in self.sources.iter().zip(recognized).enumerate() {
            let positions = match form {
                Some(form) => waiting.get_mut(form),
                None => self.read_alone(source).and_then(|item| waiting.get_mut(&stored_form(&item))),
            };
            match positions.map(VecDeque::pop_front) {
                Some(Some(position)) => order[position] = Some(number),
                _ if !has_extra_sources => return None,
                // A set has dropped this duplicate. An extra item of a tuple could not be read alone.
                Some(None) if self.read_alone(source).is_some() => {}
                _ => order.push(Some(number)),
            }
        }
        let order: Vec<usize> = order.into_iter().collect::<Option<_>>()?;

        // `[1, 2]` and `[2, 1]` may be two tuples that have changed places, or two equal `HashSet`s that have not.
        if let Some(moved) = (0..items.len()).find(|position| order[*position] != *position)
            && items.get(order[moved]).is_some_and(|other| other.difference(&items[moved]).is_none())
            && self.contains_hash_set(self.sources[order[moved]])
        {
            return None;
        }
        Some(order)
    }

    pub(super) fn get(&self, number: usize) -> Option<&'a Content> {
        self.sources.get(number).copied()
    }

    /// The [`TrialRead`] of one item: reads `content` in place of the source with this `number`.
    pub(super) fn read_item(&self, number: usize, content: &Content) -> Option<Content> {
        let item = self.read_alone(content);
        if item.is_some() || self.sources.len() > TUPLE_ITEMS_MAX {
            return item;
        }

        // A tuple needs all its items.
        let mut sources = self.sources.clone();
        *sources.get_mut(number)? = content;
        self.read_list(&sources)?.into_iter().nth(number)
    }

    /// Returns for each source the item that it must have become, or `None` if only the type can tell. `forms` are
    /// the items in their [`stored_form`].
    fn recognize<'f>(&self, forms: &'f [Content]) -> Vec<Option<&'f Content>> {
        let all = HashSet::from_iter(forms);
        let mut found =
            Vec::from_iter(self.sources.iter().map(|source| all.get(&stored_form(source)).copied()));
        if !found.contains(&None) || self.sources.len() != forms.len() {
            return found;
        }

        // Reading has altered some fields, because of defaults, other spellings or unknown keys. Such a field has
        // other values in the items than in the sources. The remaining fields usually tell the items apart.
        let mut surplus = HashMap::<_, isize>::default();
        for (source, form) in self.sources.iter().zip(forms) {
            for (content, count) in [(*source, 1), (form, -1)] {
                for field in fields(content) {
                    *surplus.entry(field).or_default() += count;
                }
            }
        }
        surplus.retain(|_, count| *count != 0);
        let altered = HashSet::from_iter(surplus.into_keys().map(|(path, _)| path));
        let fingerprint = |content| {
            let unaltered = fields(content).filter(|(path, _)| !altered.contains(path));
            unaltered.map(|field| altered.hasher().hash_one(field)).fold(0, u64::wrapping_add)
        };

        let mut owners = HashMap::default();
        for form in all {
            owners.entry(fingerprint(form)).and_modify(|owner| *owner = None).or_insert(Some(form));
        }
        for (form, source) in found.iter_mut().zip(&self.sources) {
            *form = form.or_else(|| *owners.get(&fingerprint(source))?);
        }
        found
    }

    /// Recognizes a plain list with a single read: given its sources forwards and then backwards, it returns its
    /// `items` forwards and then backwards.
    fn keeps_order(&self, items: &[Content]) -> bool {
        let mirrored = Vec::from_iter(self.sources.iter().chain(self.sources.iter().rev()).copied());
        self.read_list(&mirrored).is_some_and(|read| read.iter().eq(items.iter().chain(items.iter().rev())))
    }

    fn contains_hash_set(&self, source: &Content) -> bool {
        let copies = self.read_list(&[source; COPIES_TO_DETECT_HASH_SET]).unwrap_or_default();
        copies.iter().any(|copy| *copy != copies[0])
    }

    fn read_alone(&self, source: &Content) -> Option<Content> {
        self.read_list(&[source]).filter(|items| items.len() == 1)?.pop()
    }

    fn read_list(&self, sources: &[&Content]) -> Option<Vec<Content>> {
        match (self.read)(Content::numbered(sources.iter().copied().cloned()))? {
            Content::List(items) => Some(items),
            _ => None,
        }
    }
}

/// Returns `content` as the store would return it: without Rust types, and with directories in place of lists.
fn stored_form(content: &Content) -> Content {
    if let Content::Value(leaf) = content {
        return Content::untyped(leaf.bytes.clone());
    }
    let children = content.children().unwrap_or_default();
    Content::directory(children.into_iter().map(|(name, child)| (name, stored_form(child))))
}

/// Returns the values in `item` with their paths. The paths lack all digits, because an inner list may be a set too.
fn fields(item: &Content) -> impl Iterator<Item = (String, &[u8])> {
    item.leaves().map(|(mut path, leaf)| {
        path.retain(|letter| !letter.is_ascii_digit());
        (path, &leaf.bytes[..])
    })
}
