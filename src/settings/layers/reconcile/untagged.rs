//! Replaces an enum if the keys of a higher layer do not say for which variant they are meant.
//!
//! ```text
//!   #[serde(untagged)] enum { Disk { path }, Remote { url } }      defaults: path = "/var"   ─►   nothing
//!                                                                  file:     url = "far"
//! ```
//! Merged by key, this would be `Disk`, and the file would be ignored.

use super::inspector::{Inspector, NameSet, TrialOutcome};
use crate::typed::convert::read_error::ErrorClue;
use crate::typed::convert::rejection::ExpectedKind;
use crate::typed::convert::source::Layer;
use crate::typed::convert::trial::Marker;

/// Whether an untagged enum in `upper` replaces the enum in `lower`. A stored key or a variable is a single
/// value, so it is taken for an edit of the variant in a file.
fn replaces(upper: Layer, lower: Layer) -> bool {
    upper > lower && (matches!(lower, Layer::Defaults(_)) || upper.is_file())
}

/// Handles an enum that occupies the whole directory at `path`. `expected` is what the type expects there.
pub(super) fn replace(
    inspector: &mut Inspector<'_>,
    path: &str,
    layers: &[Layer],
    expected: &[ExpectedKind],
) {
    // Each variant of an untagged enum rejects the marker.
    if expected.len() < 2 {
        return;
    }
    for &lower in layers {
        let sets_part =
            |upper: &Layer| replaces(*upper, lower) && !inspector.values(*upper).names(path).is_empty();
        if layers.iter().any(sets_part) {
            inspector.remove(&[lower], path);
        }
    }
}

/// Handles the enums that the struct at `path` has flattened. If a layer adds a key of such an enum, the
/// lower layers lose the keys of that enum, but not those of its neighbors.
pub(super) fn replace_flattened(inspector: &mut Inspector<'_>, path: &str, layers: &[Layer]) {
    for &upper in layers {
        let lower_layers = Vec::from_iter(layers.iter().copied().filter(|lower| replaces(upper, *lower)));
        let lower = inspector.buffered_names(path, &lower_layers);
        if lower.is_empty() {
            continue;
        }
        let mut added = &inspector.buffered_names(path, &[upper]) - &lower;
        added.retain(|name| !is_ordinary_field(inspector, path, name));
        if added.is_empty() {
            continue;
        }

        let replaced = keys_of_enum(inspector, path, &lower, &added);
        for name in replaced.unwrap_or_else(|| keys_in_the_way(inspector, path, &lower, &added)) {
            inspector.remove(&lower_layers, &format!("{path}/{name}"));
        }
    }
}

/// A marker in an ordinary field is the final error, whereas an enum ignores the key or tries its next
/// variant.
pub(super) fn is_ordinary_field(inspector: &Inspector<'_>, path: &str, name: &str) -> bool {
    inspector.with_marker(&format!("{path}/{name}")).clue() == Some(&ErrorClue::Marker)
}

/// If a flattened untagged enum reads one of the `added` names, returns the `lower` names that the enum
/// reads.
///
/// Such an enum is recognized by its error that no variant matches. Removing a required key reveals that
/// error. A key belongs to the enum if a marker in it is read, and the trial still ends with that error.
fn keys_of_enum(inspector: &Inspector<'_>, path: &str, lower: &NameSet, added: &NameSet) -> Option<NameSet> {
    let mark = |name: &String, removed: &NameSet| {
        inspector.trial(&|stack| {
            stack.remove_children(path, removed.iter().filter(|other| *other != name));
            stack.mark(&format!("{path}/{name}"), Marker::Invalid);
        })
    };
    let mut candidates = lower.clone();
    candidates.retain(|name| !is_ordinary_field(inspector, path, name));

    for required in &candidates {
        let added_and_required = added | &NameSet::from([required.clone()]);
        let broken = inspector.trial(&|stack| stack.remove_children(path, &added_and_required));
        let Some(no_variant) = broken.error().filter(|error| error.clue.is_none()) else { continue };
        let is_in_enum =
            |outcome: TrialOutcome| outcome.has_read_marker() && outcome.error() == Some(no_variant);

        if added.iter().any(|name| is_in_enum(mark(name, &added_and_required))) {
            return Some(candidates.iter().filter(|name| is_in_enum(mark(name, added))).cloned().collect());
        }
    }
    None
}

/// Returns the `lower` names that make the type ignore one of the `added` names. This covers the flattened
/// enums that take the first variant they find, but have no error for [`keys_of_enum`].
fn keys_in_the_way(inspector: &Inspector<'_>, path: &str, lower: &NameSet, added: &NameSet) -> NameSet {
    let mut ignored = Vec::from_iter(added.iter().map(|name| format!("{path}/{name}")));
    ignored.retain(|child| {
        let outcome = inspector.with_marker(child);
        outcome.error().is_none() && !outcome.has_read_marker()
    });
    if ignored.is_empty() {
        return NameSet::new();
    }

    let is_in_the_way = |name: &&String| {
        let outcome = inspector.quick_trial(&|stack| {
            stack.remove_children(path, [name]);
            ignored.iter().for_each(|child| stack.mark(child, Marker::Invalid));
        });
        outcome.has_read_marker()
    };
    lower.iter().filter(is_in_the_way).cloned().collect()
}
