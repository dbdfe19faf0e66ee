//! Warns about settings that are probably not what their author has meant.
//!
//! A warning names the source, the key, and the call or edit that ends it. It shows no value, because a value
//! may be a secret.

mod names;
mod variants;

use parking_lot::Mutex;

use crate::base::model::key::{self, Key};
use crate::base::problem::{ProblemKind, ProblemSlot, notices};
use crate::settings::layers::stack::path_of;
use crate::settings::reader::SettingsReader;
use crate::settings::reader::value::ValueInfo;
use crate::settings::reports::keys::KeyReport;
use crate::store::Store;
use crate::typed::convert::shape::ShapeKind;

/// Maximum number of warnings of one kind, and of keys in one warning. Further mistakes are reported once
/// these are corrected.
const LISTED_MAX: usize = 16;

/// The warnings about one value of the settings.
pub(super) struct Warnings {
    /// Variants that still inherit fields as in version 0.6. These warnings are also part of the store's status.
    doubts: Vec<String>,
    /// Variants that may have done so. A correct program can cause these warnings, so they fire no alert.
    guesses: Vec<String>,
    /// These warnings are only printed, because unknown keys are normal during a deploy.
    misspellings: Vec<String>,
}

impl Warnings {
    /// Examines the `active` value, whose keys are in `report`. This runs the type's `Deserialize` code, so do
    /// not hold a lock.
    pub(super) fn find(reader: &SettingsReader, active: &ValueInfo, report: &KeyReport) -> Self {
        let (doubts, guesses) = variants::changed_variants(reader, active);
        Self { doubts, guesses, misspellings: names::misspelt_keys(reader, active, report) }
    }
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
    guesses: ProblemSlot,
    /// The printed lines that still apply.
    printed: Mutex<Vec<String>>,
}

impl WarningReporter {
    pub(super) fn new(store: &Store) -> Self {
        Self {
            doubts: store.engine().problem_slot(ProblemKind::SettingsDoubtful),
            guesses: store.engine().problem_slot(ProblemKind::SettingsUnusual),
            printed: Mutex::default(),
        }
    }

    /// Replaces the earlier warnings. The `refusals` are only printed, because the status has their reasons.
    pub(super) fn report(&self, warnings: &Warnings, refusals: &[String]) {
        let mut lines = Vec::from_iter(warnings.doubts.iter().map(|line| printable(line)));
        let guesses = Vec::from_iter(warnings.guesses.iter().map(|line| printable(line)));
        for (slot, lines) in [(&self.doubts, &lines), (&self.guesses, &guesses)] {
            if lines.is_empty() {
                slot.end();
            } else {
                slot.post(lines.join(". "));
            }
        }

        lines.extend(guesses);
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
/// own fields are shown, unless they may be the keys of a map.
pub(super) fn without_secret_names(reader: &SettingsReader, active: &ValueInfo, key: Key) -> Key {
    let Some(secret) = active.secrets.iter().filter(|secret| key.is_below(secret)).min() else { return key };
    let path = path_of(secret, active.node.key());
    let field = key.parts().nth(secret.parts().count()).unwrap_or_default();
    let kind = reader.settings_type.shape_for_report(&Vec::from_iter(key::parts(&path))).kind;
    if !cfg!(panic = "unwind") || kind == ShapeKind::Secret || active.merged.may_be_map_key(&path, field) {
        return secret.clone();
    }
    secret.join(field).unwrap_or_else(|_| secret.clone())
}
