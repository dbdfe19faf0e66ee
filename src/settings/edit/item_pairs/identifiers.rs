//! Ranks the pairs of items for [`Pairing::ByIdentifiers`](super::Pairing::ByIdentifiers).
//!
//! An *identifier* is a field in which all old items differ, like a candidate key of a table. A *label* is a string or
//! an id. Labels say more about an item than its other fields, because numbers and flags often coincide.

use super::Candidate;
use super::fields::{ItemField, ListFields};

/// How well two items agree. The fields are compared from top to bottom.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct IdentifierRank {
    has_same_name: bool,
    /// Whether several labels identify the item, and it has kept them all. In a short list, one of them may be an
    /// identifier by coincidence, and a new item may share it.
    keeps_all_labels: bool,
    /// Whether the item lies between the same neighbors, and has kept a label of the best kind that identifies it.
    has_stayed: bool,
    shared_identifiers: usize,
    shared_fields: usize,
    /// An id only breaks ties, because an edit may renumber its items.
    shared_id: Option<FieldKind>,
    shared_labels: usize,
}

/// The kinds of fields, from the least to the most likely to identify an item.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum FieldKind {
    Other,
    Text,
    /// A field such as `tenant_id`. Beside an `id`, it refers to something else.
    QualifiedId,
    Id,
}

/// Returns `None` if the new item must not get the values of the old item.
pub(super) fn rank(fields: &ListFields, candidate: Candidate) -> Option<IdentifierRank> {
    let Candidate { old, new, by_neighbors } = candidate;
    if by_neighbors.is_none() && !has_moved(fields, old, new) {
        return None;
    }

    let shared = || fields.shared(old, new);
    let best_label = best_identifier(fields, fields.of_old_item(old)).filter(|kind| *kind >= FieldKind::Text);
    let keeps_best_label = best_label.is_some() && best_identifier(fields, shared()) == best_label;
    let is_identifying_label = |field: &&ItemField| is_label(field) && fields.is_identifier(field);
    let labels = fields.of_old_item(old).filter(is_identifying_label).count();
    Some(IdentifierRank {
        has_same_name: fields.have_same_name(old, new),
        keeps_all_labels: labels > 1 && shared().filter(is_identifying_label).count() == labels,
        has_stayed: by_neighbors == Some(old) && keeps_best_label,
        shared_identifiers: shared().filter(|field| fields.is_identifier(field)).count(),
        shared_fields: shared().count(),
        shared_id: shared().map(kind_of).filter(|kind| *kind >= FieldKind::QualifiedId).max(),
        shared_labels: shared().filter(|field| is_label(field)).count(),
    })
}

/// Whether an item that looks new between its neighbors is really the item from `old`. A new key must not inherit a
/// secret for having the owner of a revoked key, so the item needs every label that set the old item apart.
fn has_moved(fields: &ListFields, old: usize, new: usize) -> bool {
    fields.shared(old, new).any(|field| fields.is_identifier(field))
        && !fields.lost(old, new).any(|field| is_label(field) && fields.is_unique(field))
}

/// Whether the fields show that two items are the same: the items differ in only one field, or share an identifier.
/// That identifier must be a label, unless no identifier is.
pub(super) fn are_linked(fields: &ListFields, old: usize, new: usize) -> bool {
    let has_label = best_identifier(fields, fields.of_old_item(old)) >= Some(FieldKind::Text);
    let needed = if has_label { FieldKind::Text } else { FieldKind::Other };
    fields.lost(old, new).count() <= 1 || best_identifier(fields, fields.shared(old, new)) >= Some(needed)
}

/// Returns the best kind of identifier in `some` fields of an old item.
fn best_identifier<'a>(fields: &ListFields, some: impl Iterator<Item = &'a ItemField>) -> Option<FieldKind> {
    some.filter(|field| fields.is_identifier(field)).map(kind_of).max()
}

pub(super) fn is_label(field: &ItemField) -> bool {
    kind_of(field) >= FieldKind::Text
}

fn kind_of(field: &ItemField) -> FieldKind {
    if field.path.ends_with("/id") {
        FieldKind::Id
    } else if field.path.ends_with("_id") || field.path.ends_with("Id") {
        FieldKind::QualifiedId
    } else if field.is_text {
        FieldKind::Text
    } else {
        FieldKind::Other
    }
}
