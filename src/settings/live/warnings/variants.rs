//! Warns about fields that a variant takes from another variant, or may have lost unintentionally.

use super::{LISTED_MAX, without_secret_names};
use crate::settings::layers::variant_change::{Inheritance, VariantChange};
use crate::settings::reader::SettingsReader;
use crate::settings::reader::value::ValueInfo;
use crate::typed::convert::content;

/// Returns the warnings about what is known to happen, and the guesses about what version 0.6 may have done.
pub(super) fn changed_variants(reader: &SettingsReader, active: &ValueInfo) -> (Vec<String>, Vec<String>) {
    let mut doubts = Vec::new();
    let mut guesses = Vec::new();
    for change in active.merged.variant_changes().iter().take(LISTED_MAX) {
        let is_known = change.inheritance == Inheritance::Kept;
        let warnings = if is_known { &mut doubts } else { &mut guesses };
        warnings.extend(describe(reader, active, change));
    }
    (doubts, guesses)
}

fn describe(reader: &SettingsReader, active: &ValueInfo, change: &VariantChange) -> Option<String> {
    let shown = |path: &String| {
        Some(without_secret_names(reader, active, content::below(active.node.key(), path).ok()?).to_string())
    };
    let mut fields = Vec::from_iter(change.fields.iter().take(LISTED_MAX).filter_map(shown));
    fields.dedup();
    let fields = fields.join(", ");
    let tag = shown(&change.tag)?;
    let old = active.merged.stack().get(change.old_layer)?.name();
    let new = active.merged.stack().get(change.new_layer)?.name();

    Some(if change.inheritance == Inheritance::Kept {
        format!(
            "{new} changes {tag}, but the variant still takes {fields} from {old}, as it did in Spinney 0.6; \
             set these keys in {new}"
        )
    } else {
        format!(
            "{new} changes {tag}, so the variant does not take {fields} from {old}, as it would in Spinney 0.6; \
             set these keys in {new}, or remove them from {old}"
        )
    })
}
