//! Guesses what an ignored name was meant to set. The guesses lead only to warnings, and never to values.
//!
//! A *slip* is a wrong, missing or extra letter, or a swap of two letters. A whole path may have one slip, or two
//! if it ends in a long name. So `net_require_tsl` is close to `net/require_tls`, but `config_file` is not close
//! to `log_file`.

use super::settings_type::SettingsType;
use super::variable_names::{NAME_BYTES_MAX, SEPARATOR, child_name, level_ends};
use crate::base::model::key;
use crate::base::model::spelling::edit_distance;
use crate::typed::convert::shape::ShapeKind;

/// More slips than this make another word, such as `write_timeout` beside `read_timeout`.
const SLIPS_MAX: usize = 2;

/// Shorter names allow only one slip, because two would turn `port` into `host`.
const LONG_NAME_BYTES_MIN: usize = 10;

/// Why the name of a variable matches no value of the type.
pub(super) enum NearMiss {
    /// The name is close to this path.
    Misspelt(String),
    /// The name leads into a map of maps or of lists, and does not show where the outer key ends.
    NestedInMap,
}

/// Whether the name `written` is close to `known`.
pub(crate) fn is_typo(written: &str, known: &str) -> bool {
    slips_between(written, known) <= slips_allowed(known)
}

/// Returns the letters of `name`, which are the same for `new_checkout`, `new-checkout` and `newCheckout`.
pub(crate) fn letters(name: &str) -> impl Iterator<Item = char> {
    name.chars().filter(|letter| !matches!(letter, '_' | '-')).map(|letter| letter.to_ascii_lowercase())
}

fn slips_between(written: &str, known: &str) -> usize {
    edit_distance(&String::from_iter(letters(written)), &String::from_iter(letters(known)))
}

fn slips_allowed(name: &str) -> usize {
    if name.len() >= LONG_NAME_BYTES_MIN { SLIPS_MAX } else { 1 }
}

/// Explains `name`, the lowercase part of a variable's name after its prefix, which matches no value.
pub(super) fn find(settings_type: SettingsType, name: &str) -> Option<NearMiss> {
    // The search traces the type, and a warning is not worth an abort.
    if name.len() > NAME_BYTES_MAX || !cfg!(panic = "unwind") {
        return None;
    }
    (0..=SLIPS_MAX).find_map(|slips_max| NearSearch { settings_type, slips_max }.below("", name, 0))
}

/// Walks the type instead of the values, so that it also finds the fields of a struct that is not set.
struct NearSearch {
    settings_type: SettingsType,
    slips_max: usize,
}

impl NearSearch {
    /// Matches the `rest` of a name, whose beginning has led to `path` with this many `slips`.
    fn below(&self, path: &str, rest: &str, slips: usize) -> Option<NearMiss> {
        let kind = self.settings_type.shape(path).kind;
        let name = rest.trim_start_matches('_');
        let found = || (slips <= slips_allowed(key::name(path))).then(|| NearMiss::Misspelt(path.to_owned()));
        match kind {
            ShapeKind::Struct(_) | ShapeKind::Flattened | ShapeKind::Map if name.is_empty() => None,
            ShapeKind::Ignored => None,
            _ if name.is_empty() => found().filter(|_| !path.is_empty()),
            ShapeKind::Struct(fields) | ShapeKind::Enum(fields) => {
                fields.iter().find_map(|field| self.in_field(path, field, name, slips))
            }
            ShapeKind::Map | ShapeKind::List if path.is_empty() || rest.starts_with('_') => {
                self.in_entry(path, kind, name, slips)
            }
            // serde hides the names below these, so only the way here can be corrected.
            ShapeKind::Flattened | ShapeKind::Opaque | ShapeKind::Secret if slips > 0 => {
                found().filter(|_| rest.starts_with(SEPARATOR))
            }
            // Without `__`, the name may be that of a flattened field.
            ShapeKind::Flattened => {
                let (words, rest) = name.split_at(name.find(SEPARATOR)?);
                let field = child_name(self.settings_type, path, kind, words)?;
                self.below(&format!("{path}/{field}"), rest, slips)
            }
            _ => None,
        }
    }

    /// Tries each beginning of `name` as `field`, because the underscore after the field may be missing.
    fn in_field(&self, path: &str, field: &str, name: &str, slips: usize) -> Option<NearMiss> {
        let length = letters(field).count();
        let slips_left = (self.slips_max - slips).min(length / 2);
        (1..=name.len()).filter_map(|end| name.split_at_checked(end)).find_map(|(words, rest)| {
            if words.ends_with('_') || letters(words).count().abs_diff(length) > slips_left {
                return None;
            }
            let more = slips_between(words, field);
            if more <= slips_left { self.below(&format!("{path}/{field}"), rest, slips + more) } else { None }
        })
    }

    fn in_entry(&self, path: &str, kind: ShapeKind, name: &str, slips: usize) -> Option<NearMiss> {
        level_ends(self.settings_type, path, kind, name).into_iter().find_map(|end| {
            let (words, rest) = name.split_at(end);
            let entry = format!("{path}/{}", child_name(self.settings_type, path, kind, words)?);
            if slips == 0
                && rest.is_empty()
                && words.contains('_')
                && self.settings_type.shape(&entry).kind == ShapeKind::Map
            {
                return Some(NearMiss::NestedInMap);
            }
            self.below(&entry, rest, slips)
        })
    }
}
