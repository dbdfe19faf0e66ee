//! Translates a role's path patterns into the ranges of v3 keys that they grant, and back.
//!
//! ```text
//!   /app/port   that key                  /~/app/port   the key app/port
//!   /app/*      the prefix /app/          /~/app/*      the prefix app/
//!   /*          all keys                  /~/*          all keys that do not begin with a slash
//!   /* except /~   the prefix /
//! ```
//!
//! Unusual parts of a v3 key are escaped in the path of the file that stores it. Patterns are matched against
//! the key itself, so a pattern that spells out the escaped path grants no access to that key.

use super::record::SLASH_PREFIX;
use crate::state::tree::v3::KeyRange;

/// Start of the patterns for keys that do not begin with a slash.
const RELATIVE: &str = "/~/";

/// Returns the ranges of the keys that `pattern` stands for.
pub(in crate::http) fn ranges_of(pattern: &str) -> Vec<KeyRange> {
    // All keys that sort before or after those starting with `/`. `0` is the character after `/`, and a zero
    // byte as the end of a range means that there is no upper bound.
    let all_relative = || vec![KeyRange::new([0], "/"), KeyRange::new("0", [0])];
    let range = |key: &str| match key.strip_suffix('*') {
        Some(prefix) => KeyRange::prefix(prefix),
        None => KeyRange::single(key),
    };
    match (pattern, pattern.strip_prefix(RELATIVE)) {
        ("*" | "/*", _) => vec![KeyRange::prefix([])],
        (SLASH_PREFIX, _) => vec![KeyRange::prefix("/")],
        ("/~*", _) => [all_relative(), vec![range(pattern)]].concat(),
        (_, Some("*")) => all_relative(),
        (_, Some(key)) if !key.starts_with('/') => vec![range(key)],
        (_, None) if pattern.starts_with('/') => vec![range(pattern)],
        // The remaining patterns lack a leading slash or start with `/~//`. They grant nothing in the v2 API
        // either.
        _ => Vec::new(),
    }
}

/// Returns the pattern that grants exactly the keys in `range`, or `None` if there is no such pattern. The
/// range of all keys must be given as the empty prefix.
pub(in crate::http) fn pattern_of(range: &KeyRange) -> Option<String> {
    if *range == KeyRange::prefix("/") {
        return Some(SLASH_PREFIX.to_owned());
    }

    let key = str::from_utf8(&range.key).ok()?;
    let start = match key.as_bytes() {
        [] => "/",
        [b'/', ..] => "",
        _ => RELATIVE,
    };
    let pattern = format!("{start}{key}{}", if range.is_single() { "" } else { "*" });

    // The v2 API matches patterns against the paths of files, in which `_%` begins an escaped name. A pattern
    // that singles out such names would give access to the files of other keys there.
    if pattern.contains("/_%") || pattern.ends_with("/_*") {
        return None;
    }

    // Translating back rules out everything that means something else as a pattern: a range that is not a
    // prefix, a key that ends in `*` or begins with `/~/`, and the prefix `/~`.
    if ranges_of(&pattern) == std::slice::from_ref(range) { Some(pattern) } else { None }
}

/// Whether each key of `wanted` lies in one of the `granted` ranges. For example, the prefixes `a` and `b`
/// together cover the range from `a` to `c`.
pub(super) fn cover_together(mut granted: Vec<KeyRange>, wanted: &KeyRange) -> bool {
    if granted.iter().any(|range| range.covers(wanted)) {
        return true;
    }

    // Visit the ranges in order, and cut from the front of `rest` what each of them covers.
    granted.sort_unstable_by(|one, other| one.key.cmp(&other.key));
    let mut rest = wanted.clone();
    for mut range in granted {
        // A single key ends where the next possible key begins.
        if range.is_single() && !range.key.is_empty() {
            range.end = range.key.clone();
            range.end.push(0);
        }
        if range.covers(&rest) {
            return true;
        }
        if range.contains(&rest.key) {
            rest.key = range.end;
        }
    }
    false
}
