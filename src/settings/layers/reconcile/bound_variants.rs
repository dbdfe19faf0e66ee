//! Binds stored fields to the variant that the layers below them choose, and refuses a change of that variant.
//!
//! ```text
//!   #[serde(tag = "kind")]      file:  kind = "S3"   ─►   kind = "Http"      refused
//!                               store: token = "t"
//! ```
//! An untagged enum is told by the names that its variant requires. [`Binding`](super::Binding) has the stored form.

use super::inspector::{Inspector, NameSet};
use super::tags::{is_adjacent_content, is_read, values_at};
use super::untagged::is_ordinary_field;
use crate::engine::KeyRefusal;
use crate::settings::layers::binding::BoundVariant;
use crate::typed::convert::content;
use crate::typed::convert::rejection::ExpectedKind;
use crate::typed::convert::source::Layer;
use crate::typed::convert::trial::Marker;

/// Binds the fields that the store sets in the directory at `path`. Fails if they were bound to another variant.
///
/// `expected` is what the type expects of the directory. If it has a flattened map, `beside_map` has the other names.
pub(super) fn bind(
    inspector: &mut Inspector<'_>,
    path: &str,
    layers: &[Layer],
    expected: &[ExpectedKind],
    beside_map: Option<&NameSet>,
) -> Result<(), KeyRefusal> {
    let Some(position) = layers.iter().position(|layer| *layer == Layer::Store) else { return Ok(()) };
    let is_struct = expected == [ExpectedKind::Struct];
    let names = |layers: &[Layer]| {
        let names =
            if is_struct { inspector.buffered_names(path, layers) } else { inspector.names(path, layers) };
        if let Some(fields) = beside_map { &names & fields } else { names }
    };
    let lower = &layers[..position];
    let directory = StoredDirectory {
        inspector,
        path,
        lower,
        is_struct,
        // Each variant of an untagged enum rejects the marker.
        is_untagged: expected.len() > 1,
        stored: names(&[Layer::Store]),
        lower_names: names(lower),
        earlier: inspector.rules().bindings.variants(path),
    };
    if directory.stored.is_empty() || directory.lower_names.is_empty() {
        return Ok(());
    }

    let mut variants = directory.tagged_variants()?;
    // serde always buffers an untagged enum.
    if !expected.is_empty() {
        variants.extend(directory.untagged_variant()?);
    }
    inspector.bind(path, variants);
    Ok(())
}

struct StoredDirectory<'a> {
    inspector: &'a Inspector<'a>,
    path: &'a str,
    lower: &'a [Layer],
    /// If true, any enum in the directory is flattened.
    is_struct: bool,
    /// If false, an untagged enum can only share the directory, as a flattened field or as the content of a variant.
    is_untagged: bool,
    stored: NameSet,
    lower_names: NameSet,
    earlier: &'a [BoundVariant],
}

impl StoredDirectory<'_> {
    /// Returns the variant of each tag that only lower layers set.
    fn tagged_variants(&self) -> Result<Vec<BoundVariant>, KeyRefusal> {
        let mut variants = Vec::new();
        for tag in self.lower_names.difference(&self.stored) {
            let Some((_, variant)) = values_at(self.inspector, &self.child(tag), self.lower).pop() else {
                continue;
            };
            let checksum = crc32fast::hash(variant);
            let bound = self.earlier.iter().find_map(|earlier| match earlier {
                BoundVariant::Tagged { checksum, tag: earlier } if earlier == tag => Some(*checksum),
                _ => None,
            });
            match bound {
                None if !self.is_tag(tag) => continue,
                Some(bound) if bound != checksum && self.has_field_of(tag) => {
                    self.refuse(format!(
                        "the stored keys were meant for another variant than `{tag}` now names in a lower layer: \
                         delete them, or store `{tag}` and all fields of its variant"
                    ))?;
                }
                _ => {}
            }
            variants.push(BoundVariant::Tagged { checksum, tag: tag.clone() });
        }
        Ok(variants)
    }

    fn is_tag(&self, tag: &str) -> bool {
        match self.inspector.expected_at(&self.child(tag))[..] {
            [ExpectedKind::Variant] => {
                self.stored.iter().any(|name| is_adjacent_content(self.inspector, self.path, tag, name))
            }
            ref expected => expected.contains(&ExpectedKind::Tag),
        }
    }

    /// Whether a stored key belongs to the enum with this `tag`. The keys beside a flattened enum need not.
    fn has_field_of(&self, tag: &str) -> bool {
        let is_field = |name: &String| {
            let child = self.child(name);
            let without_tag = self.inspector.quick_trial(&|stack| {
                stack.remove_children(self.path, [tag]);
                stack.mark(&child, Marker::Invalid);
            });
            !without_tag.has_read_marker() && is_read(self.inspector, &child)
        };
        !self.is_struct || self.stored.iter().any(is_field)
    }

    /// Returns the variant of the untagged enum that the stored keys edit, if there is one.
    fn untagged_variant(&self) -> Result<Option<BoundVariant>, KeyRefusal> {
        let bound = self.earlier.iter().find_map(|earlier| match earlier {
            BoundVariant::Untagged { names, required } => Some((*names, *required)),
            BoundVariant::Tagged { .. } => None,
        });
        if !self.stored.iter().any(|name| self.is_in_untagged_enum(name)) {
            // The keys have no effect now, but a later variant may read them.
            return Ok(bound.map(|(names, required)| BoundVariant::Untagged { names, required }));
        }

        let names = checksum(self.lower_names.iter());
        let required = checksum(self.lower_names.iter().filter(|name| self.may_choose_variant(name)));
        // With the same names, it is the type or the store that has changed.
        if bound
            .is_some_and(|(bound_names, bound_required)| bound_names != names && bound_required != required)
        {
            self.refuse(
                "the stored keys were meant for another variant than the fields of a lower layer now choose: delete them"
                    .to_owned(),
            )?;
        }
        Ok(Some(BoundVariant::Untagged { names, required }))
    }

    fn is_in_untagged_enum(&self, name: &str) -> bool {
        (self.is_untagged || !is_ordinary_field(self.inspector, self.path, name))
            && self.inspector.with_marker(&self.child(name)).has_read_marker()
    }

    /// Returns false if the variant ignores `name` or can do without it. That the enum can be read without `name` proves
    /// this only if no other variant steps in, as one would after a marker.
    fn may_choose_variant(&self, name: &str) -> bool {
        let is_optional = || {
            self.inspector.with_marker(&self.child(name)).error().is_some()
                && self.inspector.trial(&|stack| stack.remove_children(self.path, [name])).error().is_none()
        };
        self.is_in_untagged_enum(name) && !is_optional()
    }

    fn child(&self, name: &str) -> String {
        format!("{}/{name}", self.path)
    }

    fn refuse(&self, reason: String) -> Result<(), KeyRefusal> {
        content::below(self.inspector.dir(), self.path).map_or(Ok(()), |key| Err(KeyRefusal { key, reason }))
    }
}

fn checksum<'a>(names: impl Iterator<Item = &'a String>) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    for name in names {
        hasher.update(name.as_bytes());
        hasher.update(b"/");
    }
    hasher.finalize()
}
