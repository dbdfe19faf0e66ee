//! Stores a node's deadline, its facts and its v3 metadata together in two words.
//!
//! A [`V3Metadata`] alone takes four words, which a store that does not use v3 should not pay for. But a separate
//! allocation would add a quarter to the memory of a small key. Most v3 keys have no deadline, no lease and a
//! small version, so their metadata is packed into the node. Only the metadata of other keys is boxed.

use super::meaning::Facts;
use crate::base::model::ids::Timestamp;
use crate::base::model::v3_metadata::{Revision, V3Metadata};

/// The deadline that stands for "never". It takes eight bytes less than an `Option<Timestamp>`.
const NEVER: Timestamp = Timestamp::new(u64::MAX);

/// A node's facts, its deadline and its metadata for etcd's v3 API. The last two are optional. `state::tree::v3`
/// explains what v3 metadata means on a directory.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct NodeMetadata(MetadataLayout);

/// The first variant that fits is always used, so equal metadata has an equal layout.
#[derive(Clone, PartialEq, Eq)]
enum MetadataLayout {
    DeadlineOnly {
        deadline: Timestamp,
        facts: Facts,
    },
    /// The v3 metadata of a key without a lease, on a node without a deadline.
    Packed {
        mod_revision: Revision,
        /// The number of revisions between the key's creation and `mod_revision`.
        age: u32,
        version: u16,
        facts: Facts,
    },
    Boxed(Box<BoxedMetadata>, Facts),
}

#[derive(Clone, PartialEq, Eq)]
struct BoxedMetadata {
    deadline: Timestamp,
    v3: V3Metadata,
}

impl NodeMetadata {
    /// The maximum timestamp counts as no deadline.
    #[inline]
    pub(crate) fn new(deadline: Option<Timestamp>, v3: Option<V3Metadata>, facts: Facts) -> Self {
        let deadline = deadline.unwrap_or(NEVER);
        let Some(v3) = v3 else { return Self(MetadataLayout::DeadlineOnly { deadline, facts }) };

        if deadline == NEVER
            && v3.lease == 0
            && let Some(age) = v3.mod_revision.checked_sub(v3.create_revision)
            && let Ok(age) = u32::try_from(age)
            && let Ok(version) = u16::try_from(v3.version)
        {
            return Self(MetadataLayout::Packed { mod_revision: v3.mod_revision, age, version, facts });
        }
        Self(MetadataLayout::Boxed(Box::new(BoxedMetadata { deadline, v3 }), facts))
    }

    #[inline]
    pub(crate) fn deadline(&self) -> Option<Timestamp> {
        let deadline = match &self.0 {
            MetadataLayout::DeadlineOnly { deadline, .. } => *deadline,
            MetadataLayout::Packed { .. } => NEVER,
            MetadataLayout::Boxed(boxed, _) => boxed.deadline,
        };
        if deadline == NEVER { None } else { Some(deadline) }
    }

    #[inline]
    pub(crate) fn v3(&self) -> Option<V3Metadata> {
        match &self.0 {
            MetadataLayout::DeadlineOnly { .. } => None,
            &MetadataLayout::Packed { mod_revision, age, version, .. } => {
                let create_revision = mod_revision - Revision::from(age);
                Some(V3Metadata { create_revision, mod_revision, version: version.into(), lease: 0 })
            }
            MetadataLayout::Boxed(boxed, _) => Some(boxed.v3),
        }
    }

    #[inline]
    pub(crate) fn facts(&self) -> Facts {
        let (MetadataLayout::DeadlineOnly { facts, .. }
        | MetadataLayout::Packed { facts, .. }
        | MetadataLayout::Boxed(_, facts)) = &self.0;
        *facts
    }

    pub(crate) fn set_facts(&mut self, facts: Facts) {
        *self = Self::new(self.deadline(), self.v3(), facts);
    }

    pub(crate) fn set_deadline(&mut self, deadline: Option<Timestamp>) {
        *self = Self::new(deadline, self.v3(), self.facts());
    }

    pub(crate) fn set_v3(&mut self, v3: V3Metadata) {
        *self = Self::new(self.deadline(), Some(v3), self.facts());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Numbers on both sides of each limit of the packed layout.
    const EDGES: [i64; 9] = [i64::MIN, -1, 0, 1, (1 << 16) - 1, 1 << 16, (1 << 32) - 1, 1 << 32, i64::MAX];

    /// Stores `v3` with and without a deadline, and in either order.
    fn assert_is_kept(v3: V3Metadata) {
        let deadline = Some(Timestamp::new(7));
        let mut metadata = NodeMetadata::new(deadline, None, Facts::DATA);
        assert_eq!((metadata.deadline(), metadata.v3()), (deadline, None));

        metadata.set_v3(v3);
        assert_eq!((metadata.deadline(), metadata.v3()), (deadline, Some(v3)));

        for deadline in [None, deadline] {
            metadata.set_deadline(deadline);
            assert_eq!(
                (metadata.deadline(), metadata.v3(), metadata.facts()),
                (deadline, Some(v3), Facts::DATA)
            );
        }
    }

    #[test]
    fn v3_metadata_and_deadlines_are_read_back_unchanged() {
        for create_revision in EDGES {
            for mod_revision in EDGES {
                for version in EDGES {
                    for lease in [-1, 0, 1] {
                        assert_is_kept(V3Metadata { create_revision, mod_revision, version, lease });
                    }
                }
            }
        }
    }

    #[test]
    fn an_ordinary_key_needs_no_allocation_even_in_an_old_store() {
        let v3 = V3Metadata::MISSING.after_put(1 << 40, 0).after_put((1 << 40) + 1_000_000, 0);
        assert!(matches!(NodeMetadata::new(None, Some(v3), Facts::DATA).0, MetadataLayout::Packed { .. }));
    }
}
