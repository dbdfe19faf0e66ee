//! Warns about settings that are probably not what their author has meant.
//!
//! A warning names the source, the key, and the call or edit that ends it. It shows no value, because a value
//! may be a secret.

mod variants;

use parking_lot::Mutex;

use super::reader::SettingsReader;
use super::value::ValueInfo;
use crate::base::model::key::{self, Key};
use crate::base::problem::{ProblemKind, ProblemSlot, notices};
use crate::settings::convert::shape::ShapeKind;
use crate::store::Store;

/// Maximum number of warnings of one kind, and of keys in one warning. Further mistakes are reported once
/// these are corrected.
const LISTED_MAX: usize = 16;

/// The warnings about one value of the settings.
pub(super) struct Warnings {
    /// The active value may be wrong. These warnings are also part of the store's status.
    doubts: Vec<String>,
}

impl Warnings {
    /// Examines the `active` value. This runs the type's `Deserialize` code, so do not hold a lock.
    pub(super) fn find(reader: &SettingsReader, active: &ValueInfo) -> Self {
        Self { doubts: variants::changed_variants(reader, active) }
    }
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

    /// Replaces the earlier warnings.
    pub(super) fn report(&self, warnings: &Warnings) {
        let lines = Vec::from_iter(warnings.doubts.iter().map(|line| printable(line)));
        if lines.is_empty() {
            self.doubts.end();
        } else {
            self.doubts.post(lines.join(". "));
        }

        let mut printed = self.printed.lock();
        for line in lines.iter().filter(|line| !printed.contains(line)) {
            notices::print(line.clone());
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
