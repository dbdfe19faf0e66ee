//! Guesses what an ignored name was meant to set. The guesses lead to warnings and refusals, but never to values.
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
    name.chars().filter(|letter| !is_word_break(*letter)).map(|letter| letter.to_ascii_lowercase())
}

fn is_word_break(letter: char) -> bool {
    matches!(letter, '_' | '-')
}

fn slips_between(written: &str, known: &str) -> usize {
    #[cfg(test)]
    tests::COMPARISONS.set(tests::COMPARISONS.get() + 1);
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
    let search = |slips_max| NearSearch { settings_type, slips_max }.below("", name, 0);

    // Most names are meant for other programs, and one search rules them out.
    let farthest = search(SLIPS_MAX)?;
    (0..SLIPS_MAX).find_map(search).or(Some(farthest))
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
        let known = Vec::from_iter(letters(field));
        let slips_left = (self.slips_max - slips).min(known.len() / 2);

        let mut written: usize = 0;
        let mut misplaced = 0;
        for (position, letter) in name.char_indices() {
            if !is_word_break(letter) {
                // A slip moves the other letters by at most one place, so a letter that is not near its place is a slip
                // itself. That rules out an unrelated name after a few letters.
                let nearby = written.saturating_sub(slips_left)..known.len().min(written + slips_left + 1);
                misplaced += usize::from(!known[nearby].contains(&letter));
                written += 1;
            }
            if misplaced > slips_left || written > known.len() + slips_left {
                return None;
            }
            if letter == '_' || written + slips_left < known.len() {
                continue;
            }

            let (words, rest) = name.split_at(position + letter.len_utf8());
            let more = slips_between(words, field);
            if more <= slips_left
                && let Some(miss) = self.below(&format!("{path}/{field}"), rest, slips + more)
            {
                return Some(miss);
            }
        }
        None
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

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    thread_local! {
        /// How many edit distances this thread has computed.
        pub(super) static COMPARISONS: Cell<usize> = const { Cell::new(0) };
    }

    #[derive(serde::Deserialize)]
    #[serde(rename_all = "camelCase")]
    #[allow(dead_code, reason = "only the names matter")]
    struct App {
        database_url: String,
        max_connections: u32,
    }

    #[test]
    fn an_unrelated_name_is_compared_with_no_field() {
        let find = |name| find(SettingsType::of::<App>(), name);
        for name in ["xdg_runtime_dir", "ssh_auth_sock", "kubernetes_service_host", "lang"] {
            assert!(find(name).is_none());
        }
        assert_eq!(COMPARISONS.get(), 0);

        for name in
            ["max_conections", "zzx_connections", "amx_connectoins", "x_connections", "zzmax_connections"]
        {
            assert!(
                matches!(find(name), Some(NearMiss::Misspelt(path)) if path == "/maxConnections"),
                "{name}"
            );
        }
    }
}
