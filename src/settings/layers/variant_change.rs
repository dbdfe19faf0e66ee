//! [`VariantChange`]: a layer names another variant of a tagged enum than the layers below it.
//!
//! The new variant inherits nothing. [`Inheritances`] holds the exceptions, which
//! [`upgrade`](crate::settings::live::start::upgrade) makes for data of version 0.6.

use crate::settings::convert::source::Layer;

/// A change of the variant that deserves a warning.
#[derive(Clone)]
pub(crate) struct VariantChange {
    pub(crate) id: ChangeId,
    /// The path of the tag.
    pub(crate) tag: String,
    /// The highest layer of the old variant.
    pub(crate) old_layer: Layer,
    /// The lowest layer of the new variant.
    pub(crate) new_layer: Layer,
    /// The paths that only the old layers set, and that the new variant would read. Never empty.
    pub(crate) fields: Vec<String>,
    pub(crate) inheritance: Option<Inheritance>,
    /// Whether the two tags are names of the same variant.
    pub(crate) is_alias: bool,
}

/// Identifies a change by a checksum, because settings records contain it, and names may be secret.
pub(crate) type ChangeId = u32;

pub(super) fn change_id(tag: &str, old_variant: &[u8], new_variant: &[u8]) -> ChangeId {
    crc32fast::hash(&[tag.as_bytes(), old_variant, new_variant].join(&0))
}

/// What an earlier run says about the fields of the old variant.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Inheritance {
    /// The new variant has used the fields, and goes on using them.
    Kept,
    /// The new variant may have used the fields, but does not get them.
    Unknown,
}

/// The changes that have an [`Inheritance`].
#[derive(Clone, Default)]
pub(crate) enum Inheritances {
    #[default]
    None,
    Listed(Vec<(ChangeId, Inheritance)>),
    /// The rule of version 0.6.
    AllKept,
}

impl Inheritances {
    pub(super) fn get(&self, id: ChangeId) -> Option<Inheritance> {
        match self {
            Self::None => None,
            Self::Listed(list) => list.iter().find(|(other, _)| *other == id).map(|(_, found)| *found),
            Self::AllKept => Some(Inheritance::Kept),
        }
    }
}
