//! [`VariantChange`]: a layer names another variant of a tagged enum than the layers below it.
//!
//! The new variant inherits nothing. [`Inheritances`] holds the exceptions, which
//! [`upgrade`](crate::settings::live::start::upgrade) makes for data of version 0.6.

use std::sync::Arc;

use crate::base::collections::SmallMap;
use crate::base::model::key;
use crate::typed::convert::source::Layer;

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
    pub(crate) inheritance: Inheritance,
}

/// A checksum of the path of a tag, and of its old and new value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct ChangeId(u32);

/// Identifies one field of a change. It is a checksum, because settings records contain it, and names may be
/// secret.
pub(crate) type FieldId = u32;

impl ChangeId {
    pub(super) fn new(tag: &str, old_variant: &[u8], new_variant: &[u8]) -> Self {
        Self(crc32fast::hash(&[tag.as_bytes(), old_variant, new_variant].join(&0)))
    }

    pub(crate) fn field(self, path: &str) -> FieldId {
        let mut hasher = crc32fast::Hasher::new_with_initial(self.0);
        hasher.update(path.as_bytes());
        hasher.finalize()
    }
}

/// What an earlier run says about a field of the old variant.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Inheritance {
    /// The new variant has used the field, and goes on using it.
    Kept,
    /// The new variant may have used the field, but does not get it.
    Unknown,
}

/// The fields that have an [`Inheritance`]. The list never changes after the upgrade, so a value does not
/// depend on which edits a replica has seen in between.
#[derive(Clone, Default)]
pub(crate) enum Inheritances {
    #[default]
    None,
    Listed(Arc<SmallMap<FieldId, Inheritance>>),
    /// The rule of version 0.6.
    AllKept,
}

impl Inheritances {
    /// Returns the inheritance of the field at `path`, or of a field that contains it.
    pub(super) fn get(&self, change: ChangeId, path: &str) -> Option<Inheritance> {
        match self {
            Self::None => None,
            Self::Listed(list) => {
                key::prefixes(path).find_map(|(field, _)| list.get(&change.field(field)).copied())
            }
            Self::AllKept => Some(Inheritance::Kept),
        }
    }

    /// Whether exactly this field is listed, which shows that the new variant reads it.
    pub(super) fn lists(&self, change: ChangeId, path: &str) -> bool {
        matches!(self, Self::Listed(list) if list.contains_key(&change.field(path)))
    }
}
