//! The keys that a pattern of a role stands for. This file is pure.
//!
//! ```text
//!   /app/port   that key                  /~/app/port   the key app/port
//!   /app/*      the prefix /app/          /~/app/*      the prefix app/
//!   /*          all keys                  /~/*          all keys that do not begin with a slash
//! ```
//! A pattern is compared with keys, not with the paths of their files, so the escapes of odd parts give no right.

use crate::state::tree::v3::KeyRange;

/// Start of the patterns for keys that do not begin with a slash.
const RELATIVE: &str = "/~/";

/// Returns the ranges of the keys that `pattern` stands for.
pub(super) fn ranges_of(pattern: &str) -> Vec<KeyRange> {
    let all_relative = || vec![KeyRange::new([0], "/"), KeyRange::new("0", [0])];
    let range = |key: &str| match key.strip_suffix('*') {
        Some(prefix) => KeyRange::prefix(prefix),
        None => KeyRange::single(key),
    };
    match (pattern, pattern.strip_prefix(RELATIVE)) {
        ("*" | "/*", _) => vec![KeyRange::prefix([])],
        ("/~*", _) => [all_relative(), vec![range(pattern)]].concat(),
        (_, Some("*")) => all_relative(),
        (_, Some(key)) if !key.starts_with('/') => vec![range(key)],
        (_, None) if pattern.starts_with('/') => vec![range(pattern)],
        // Such a pattern gives no right in the v2 API either.
        _ => Vec::new(),
    }
}
