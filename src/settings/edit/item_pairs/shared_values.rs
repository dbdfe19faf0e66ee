//! Ranks the pairs of items for [`Pairing::BySharedValues`](super::Pairing::BySharedValues).
//!
//! Version 0.9 paired all items in this way. The rules remain unchanged, so that `Live::update_checked` accepts each
//! edit that it accepted then.

use super::Candidate;
use super::fields::{ItemField, ListFields};

/// How well two items agree: whether they have the same name, and then how many fields they share.
pub(super) type SharedValuesRank = (bool, FieldCount);

/// A number of fields. The counts are compared from top to bottom.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FieldCount {
    labels: usize,
    all: usize,
    /// The labels that are called `name`, `hostname` and so on.
    names: usize,
    ids: usize,
}

/// Returns `None` if the new item must not get the values of the old item.
pub(super) fn rank(fields: &ListFields, candidate: Candidate) -> Option<SharedValuesRank> {
    let Candidate { old, new, by_neighbors } = candidate;
    if by_neighbors.is_none() && !has_moved(fields, old, new) {
        return None;
    }
    Some((fields.have_same_name(old, new), FieldCount::of(fields.shared(old, new))))
}

/// Whether an item that looks new between its neighbors has kept most of what set the old item apart.
fn has_moved(fields: &ListFields, old: usize, new: usize) -> bool {
    let kept = FieldCount::of(fields.shared(old, new).filter(|field| fields.is_unique(field)));
    let lost = FieldCount::of(fields.lost(old, new).filter(|field| fields.is_unique(field)));
    (kept.names, kept.labels) > (lost.names, lost.labels) || (lost.labels == 0 && kept.all > 0)
}

pub(super) fn is_label(field: &ItemField) -> bool {
    field.is_text || field.path.ends_with("/id")
}

impl FieldCount {
    fn of<'a>(fields: impl Iterator<Item = &'a ItemField>) -> Self {
        let mut count = Self::default();
        for field in fields {
            let is_name = field.path.ends_with("name") || field.path.ends_with("Name");
            count.labels += usize::from(is_label(field));
            count.all += 1;
            count.names += usize::from(is_label(field) && is_name);
            count.ids += usize::from(field.path.ends_with("/id"));
        }
        count
    }
}
