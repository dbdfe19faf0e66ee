//! [`Binding`]: records how a stored directory relates to the list or the enum in the layers below it.
//!
//! The keys alone do not show that. `hosts/1` may edit one host of a file or be all that is left of a stored list, and
//! `storage/url` does not say for which variant it was meant. So the first replica that accepts such keys stores a
//! binding beside them, in the hidden key [`BINDING_NAME`]. If a file then changes under the keys, it is refused.
//!
//! ```text
//!   1 whole                    the directory replaces the lower list
//!   1 items 0:9a3f01c2 2:…     it edits these items, each given with a checksum of its identity
//!   1 variant 5d41402a kind    it edits the variant whose tag has this checksum
//!   2 variants                 it edits untagged or several enums, each of which has a further line:
//!   variant 5d41402a kind        as above
//!   untagged 0c1b… 77e2…         the variant that has these names, and requires these (two checksums)
//! ```
//! The leading number is the format.
//! [`lists`](super::lists) binds lists, and `reconcile::bound_variants` binds variants.

use std::fmt;
use std::sync::Arc;

use crate::base::collections::SmallMap;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::store::Transaction;
use crate::typed::convert::content::{BUILT_INDEX, Content};
use crate::typed::write::{BINDING_NAME, WHOLE_LIST};

/// The items of each list in which a variable edits an item, by path.
pub(super) type ItemsUnderVariables = SmallMap<String, ItemIdentities>;

/// A checksum of the identity of each item of a list.
#[derive(Clone)]
pub(super) struct ItemIdentities {
    pub(super) checksums: Vec<u32>,
    /// The field that tells the items apart. Without one, each change of an item changes its checksum.
    pub(super) key_field: Option<&'static str>,
}

impl ItemIdentities {
    /// Whether the place `number` has another item in `later`, and not just the same item with other values.
    pub(super) fn is_replaced(&self, number: usize, later: &Self) -> bool {
        let (before, after) = (&self.checksums, &later.checksums);
        let has_moved = |from: &[u32], to: &[u32]| {
            to.iter().enumerate().any(|(place, item)| *item == from[number] && from.get(place) != Some(item))
        };
        match (before.get(number), after.get(number)) {
            (old, new) if old == new => false,
            (Some(_), Some(_)) => {
                self.key_field.is_some() && self.key_field == later.key_field
                    || has_moved(before, after)
                    || has_moved(after, before)
            }
            _ => true,
        }
    }
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Binding {
    Whole,
    Items(SmallMap<usize, u32>),
    /// Never empty.
    Variants(Vec<BoundVariant>),
}

/// The variant of a lower layer that stored fields are meant for.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum BoundVariant {
    Tagged {
        checksum: u32,
        tag: String,
    },
    /// Checksums of all names that the lower layers set, and of those among them that choose the variant.
    Untagged {
        names: u32,
        required: u32,
    },
}

impl BoundVariant {
    fn parse(line: &str) -> Option<Self> {
        if let Some(variant) = line.strip_prefix("variant ") {
            let (digits, tag) = variant.split_once(' ')?;
            return Some(Self::Tagged { checksum: parse_checksum(digits)?, tag: tag.to_owned() });
        }
        let (names, required) = line.strip_prefix("untagged ")?.split_once(' ')?;
        Some(Self::Untagged { names: parse_checksum(names)?, required: parse_checksum(required)? })
    }
}

impl fmt::Display for BoundVariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tagged { checksum, tag } => write!(f, "variant {checksum:08x} {tag}"),
            Self::Untagged { names, required } => write!(f, "untagged {names:08x} {required:08x}"),
        }
    }
}

fn parse_checksum(digits: &str) -> Option<u32> {
    u32::from_str_radix(digits, 16).ok()
}

impl Binding {
    /// Returns the binding that is stored in `directory`. A text in an unknown format counts as none.
    pub(crate) fn read(directory: &Node) -> Option<Self> {
        let text = directory.child(BINDING_NAME)?.text()?;
        if let Some(items) = text.strip_prefix("1 items") {
            let mut checksums = SmallMap::new();
            for item in items.split_whitespace() {
                let (number, digits) = item.split_once(':')?;
                checksums.insert(number.parse().ok()?, parse_checksum(digits)?);
            }
            return Some(Self::Items(checksums));
        }
        if text == WHOLE_LIST {
            return Some(Self::Whole);
        }
        let variants = match text.strip_prefix("2 variants\n") {
            Some(lines) => lines.split('\n').map(BoundVariant::parse).collect::<Option<_>>()?,
            None => vec![BoundVariant::parse(text.strip_prefix("1 ")?)?],
        };
        Some(Self::Variants(variants))
    }
}

impl fmt::Display for Binding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Whole => f.write_str(WHOLE_LIST),
            Self::Items(items) => {
                f.write_str("1 items")?;
                items.iter().try_for_each(|(number, checksum)| write!(f, " {number}:{checksum:08x}"))
            }
            Self::Variants(variants) => {
                if let [tagged @ BoundVariant::Tagged { .. }] = &variants[..] {
                    return write!(f, "1 {tagged}");
                }
                f.write_str("2 variants")?;
                variants.iter().try_for_each(|variant| write!(f, "\n{variant}"))
            }
        }
    }
}

/// Adds the operation that gives `directory` this `binding`, or none.
pub(crate) fn write<'a>(
    transaction: Transaction<'a>,
    directory: &Key,
    binding: Option<&Binding>,
) -> Transaction<'a> {
    let key = format!("{}/{BINDING_NAME}", directory.trim_end_matches('/'));
    match binding {
        Some(binding) => transaction.set(key, binding.to_string()),
        None => transaction.delete(key),
    }
}

/// The bindings of one state of the settings.
#[derive(Clone, Default)]
pub(crate) struct Bindings {
    pub(crate) by_path: SmallMap<String, Binding>,
    /// The paths of the whole lists that look whole, and so need no stored binding yet.
    pub(super) evident: Vec<String>,
    /// The paths of the directories whose binding no longer applies.
    pub(super) obsolete: Vec<String>,
    /// These are not stored, because variables belong to one process.
    pub(super) under_variables: ItemsUnderVariables,
}

impl Bindings {
    /// Lists the changes that the settings directory `stored` needs to have these bindings: the path of a directory,
    /// and its binding or `None` to delete it.
    pub(crate) fn changes(&self, stored: &Node) -> Vec<(&str, Option<&Binding>)> {
        let existing = |path| stored.descendant(path).and_then(Binding::read);
        let mut changes = Vec::new();
        for (path, binding) in self.by_path.iter() {
            if existing(path).map_or(!self.evident.contains(path), |existing| existing != *binding) {
                changes.push((path.as_str(), Some(binding)));
            }
        }
        changes.extend(
            self.obsolete.iter().filter(|path| existing(path).is_some()).map(|path| (path.as_str(), None)),
        );
        changes
    }

    /// Returns the variants that the stored directory at `path` is bound to.
    pub(super) fn variants(&self, path: &str) -> &[BoundVariant] {
        if let Some(Binding::Variants(variants)) = self.by_path.get(path) { variants } else { &[] }
    }

    /// Replaces the earlier bindings of variants by those that still apply.
    pub(super) fn with_variants(mut self, variants: Vec<(String, Binding)>) -> Self {
        for (path, binding) in self.by_path.iter() {
            if matches!(binding, Binding::Variants(_)) && variants.iter().all(|(bound, _)| bound != path) {
                self.obsolete.push(path.clone());
            }
        }
        self.by_path.retain(|_, binding| !matches!(binding, Binding::Variants(_)));
        for (path, binding) in variants {
            self.by_path.insert(path, binding);
        }
        self
    }
}

/// What a replica knows about the state before the one that it reads. This bridges the time until a binding is stored,
/// which for a replica without write permission is forever.
#[derive(Clone, Default)]
pub(crate) struct PriorState {
    pub(crate) bindings: Arc<Bindings>,
    /// Directories that were created up to this index are *old*. An old list without a binding may stem from version
    /// 0.10, and keeps the meaning that it had there.
    pub(crate) index: Index,
    /// Whether a replica is known to have run with the old directories.
    pub(crate) was_active: bool,
    /// During an update, the stored content before the edit. An update writes each list that it changes as a whole.
    pub(crate) before_update: Option<Arc<Content>>,
}

impl PriorState {
    pub(super) fn is_old(&self, directory: &Node) -> bool {
        directory.created() <= self.index.max(BUILT_INDEX)
    }

    /// Returns the binding that the stored `directory` at `path` has had so far.
    pub(super) fn binding(&self, directory: &Node, path: &str) -> Option<Binding> {
        let remembered = || self.bindings.by_path.get(path).filter(|_| self.is_old(directory)).cloned();
        Binding::read(directory).or_else(remembered)
    }
}
