//! Gives a field one name in all layers, because serde rejects a field that appears under two names.
//!
//! ```text
//!   #[serde(alias = "threads")] workers      defaults: workers = 2   ─►   threads = 2
//!                                            store:    threads = 8
//! ```
//! The store and the variables keep their names, because operators and reports know them by these names.

use super::inspector::{Inspector, NameSet};
use crate::base::model::key;
use crate::settings::layers::stack::Stack;
use crate::typed::convert::source::Layer;
use crate::typed::convert::trial::Marker;

/// Handles the fields that the struct at `path` reads itself.
pub(super) fn follow(inspector: &mut Inspector<'_>, path: &str, layers: &[Layer]) {
    let (renamable, fixed): (Vec<Layer>, Vec<Layer>) = layers.iter().partition(|layer| layer.is_serialized());
    let mut chosen: Vec<(u64, String)> = Vec::new();
    for layer in fixed.into_iter().chain(renamable.into_iter().rev()) {
        for name in inspector.names(path, &[layer]) {
            let Some(id) = inspector.settings_type().field_id(path, &name) else { continue };
            match chosen.iter().find(|(other, _)| *other == id) {
                Some((_, alias)) if layer.is_serialized() => inspector.rename(layer, path, &name, alias),
                Some(_) => {}
                None => chosen.push((id, name)),
            }
        }
    }
}

/// Handles one buffered field in the directory at `path`. The next round finds the next field.
pub(super) fn follow_buffered(inspector: &mut Inspector<'_>, path: &str, layers: &[Layer]) {
    if !inspector.was_unreadable() {
        return;
    }
    let (renamable, fixed): (Vec<Layer>, Vec<Layer>) = layers.iter().partition(|layer| layer.is_serialized());
    let fixed_names = inspector.names(path, &fixed);

    for position in 1..layers.len() {
        let lower = inspector.buffered_names(path, &layers[..position]);
        let added = &inspector.buffered_names(path, layers) - &lower;
        for name in inspector.names(path, &[layers[position]]).intersection(&added) {
            let Some(lower_name) = other_name(inspector, path, name, &lower, &added) else { continue };
            let (from, to) =
                if fixed_names.contains(lower_name) { (name, lower_name) } else { (lower_name, name) };
            if !fixed_names.contains(from) {
                return renamable.iter().for_each(|layer| inspector.rename(*layer, path, from, to));
            }
        }
    }
}

/// Returns the name among `lower` that sets the same field as `name`, which is one of the `added` names.
///
/// If serde gets `name` last, it reports a duplicate instead of reading the value, until the other name is
/// removed.
fn other_name<'a>(
    inspector: &Inspector<'_>,
    path: &str,
    name: &str,
    lower: &'a NameSet,
    added: &NameSet,
) -> Option<&'a String> {
    let offer_last = |stack: &mut Stack| {
        stack.remove_children(path, added.iter().filter(|other| *other != name));
        stack.mark(&format!("{path}/{name}"), Marker::InvalidAndLast);
    };
    if !inspector.quick_trial(&offer_last).is_duplicate_field() {
        return None;
    }
    lower.iter().find(|other| {
        let outcome = inspector.quick_trial(&|stack| {
            offer_last(stack);
            stack.remove_children(path, [other]);
        });
        outcome.has_read_marker()
    })
}

/// Returns `path` with the names that `layer` uses for its fields.
pub(super) fn path_in(inspector: &Inspector<'_>, layer: Layer, path: &str) -> String {
    let mut found = String::new();
    for name in key::parts(path) {
        let names = inspector.names(&found, &[layer]);
        let field_id = |name: &str| inspector.settings_type().field_id(&found, name);
        let mut own_name = name;
        if !names.contains(name)
            && let Some(id) = field_id(name)
            && let Some(alias) = names.iter().find(|other| field_id(other) == Some(id))
        {
            own_name = alias;
        }
        found = format!("{found}/{own_name}");
    }
    found
}
