//! Warns about settings that are probably not what their author has meant.
//!
//! A warning names the source, the key, and the call or edit that ends it. It shows no value, because a value
//! may be a secret.

mod lists;
mod names;
mod variants;

use parking_lot::Mutex;

use super::reader::SettingsReader;
use super::value::ValueInfo;
use crate::base::model::key::{self, Key};
use crate::base::problem::{ProblemKind, ProblemSlot, notices};
use crate::settings::convert::shape::ShapeKind;
use crate::settings::reports::keys::KeyReport;
use crate::store::Store;

/// Maximum number of warnings of one kind, and of keys in one warning. Further mistakes are reported once
/// these are corrected.
const LISTED_MAX: usize = 16;

/// The warnings about one value of the settings.
pub(super) struct Warnings {
    /// The active value may be wrong. These warnings are also part of the store's status.
    doubts: Vec<String>,
    /// These warnings are only printed, because unknown keys are normal during a deploy.
    misspellings: Vec<String>,
}

impl Warnings {
    /// Examines the `active` value, whose keys are in `report`. This runs the type's `Deserialize` code, so do
    /// not hold a lock.
    pub(super) fn find(reader: &SettingsReader, active: &ValueInfo, report: &KeyReport) -> Self {
        let mut doubts = variants::changed_variants(reader, active);
        doubts.extend(lists::replaced_lists(reader, active));
        doubts.extend(names::unmatched_variables(reader, active));
        Self { doubts, misspellings: names::misspelt_keys(reader, active, report) }
    }
}

/// Warns about the first value that `keep_types` would read differently. This costs several reads of the
/// settings, so it is not repeated for edits of the store.
pub(super) fn lost_type(reader: &SettingsReader, active: &ValueInfo) -> Option<String> {
    if !active.has_untyped_read {
        return None;
    }
    let key = active.merged.key_with_lost_type()?;
    let layer =
        active.merged.layers().key_layers?.get(&key).and_then(|layer| active.merged.stack().get(layer));
    let source = layer.map(|values| values.name()).or_else(|| active.merged.sources(&key))?;
    Some(format!(
        "{} from {source} loses its type, as when a number becomes text; let the program call `keep_types`",
        without_secret_names(reader, active, key),
    ))
}

/// Warns that an edit in `source` has made `key` invalid. The reason is left out, because it may quote the
/// value.
pub(super) fn refused_edit(source: &str, key: &Key) -> String {
    format!(
        "an edit of the settings is not applied: {key} is invalid or missing ({source}); correct or undo the \
         edit; `spinney settings` and `Live::problem` give the reason"
    )
}

/// Prints each warning when it begins, and keeps the store's status up to date.
pub(super) struct WarningReporter {
    doubts: ProblemSlot,
    /// The printed lines that still apply.
    printed: Mutex<Vec<String>>,
}

impl WarningReporter {
    pub(super) fn new(store: &Store) -> Self {
        Self { doubts: store.engine().problem_slot(ProblemKind::SettingsDoubtful), printed: Mutex::default() }
    }

    /// Replaces the earlier warnings. The `refusals` are only printed, because the status has their reasons.
    pub(super) fn report(&self, warnings: &Warnings, lost_type: Option<&String>, refusals: &[String]) {
        let mut lines = Vec::from_iter(warnings.doubts.iter().chain(lost_type).map(|line| printable(line)));
        if lines.is_empty() {
            self.doubts.end();
        } else {
            self.doubts.post(lines.join(". "));
        }

        lines.extend(refusals.iter().chain(&warnings.misspellings).map(|line| printable(line)));
        let mut printed = self.printed.lock();
        for (position, line) in lines.iter().enumerate() {
            if !printed.contains(line) && !lines[..position].contains(line) {
                notices::print(line.clone());
            }
        }
        *printed = lines;
    }
}

/// Escapes control characters, so that the name of a key cannot forge a line or control a terminal.
fn printable(line: &str) -> String {
    let mut text = String::new();
    for character in line.chars() {
        if character.is_control() {
            text.extend(character.escape_default());
        } else {
            text.push(character);
        }
    }
    text
}

/// Shortens a `key` that leads into a secret, because the names inside a secret are secret too.
///
/// Under `flatten`, `tag` and `untagged`, only the value around a secret is known. The names of that value's
/// own fields are shown.
fn without_secret_names(reader: &SettingsReader, active: &ValueInfo, key: Key) -> Key {
    let Some(secret) = active.secrets.iter().filter(|secret| key.is_below(secret)).min() else { return key };
    let path = Vec::from_iter(key::parts(key::below(secret, active.node.key()).unwrap_or_default()));
    if !cfg!(panic = "unwind") || reader.settings_type.shape_for_report(&path).kind == ShapeKind::Secret {
        return secret.clone();
    }
    let field = key.parts().nth(secret.parts().count()).unwrap_or_default();
    secret.join(field).unwrap_or_else(|_| secret.clone())
}
