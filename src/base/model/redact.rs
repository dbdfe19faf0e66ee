//! Hides secrets in `Debug` output and messages.

use std::fmt;
use std::ops::Deref;

/// Text that replaces a secret.
pub(crate) const REDACTED: &str = "***";

/// Wraps a secret value. It dereferences to the value, but `Debug` prints `***`.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Redacted<T>(pub(crate) T);

impl<T> Deref for Redacted<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> fmt::Debug for Redacted<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(REDACTED)
    }
}

/// Returns the URL `text` for messages, with `***` instead of its password.
#[cfg(any(feature = "client", feature = "http"))]
pub(crate) fn without_password(text: &str) -> String {
    // An unescaped password may contain slashes and `@`, so everything up to the last `@` is hidden.
    let Some((before, host)) = text.rsplit_once('@') else { return text.to_owned() };
    let (scheme, user) = before.split_at(before.find("://").map_or(0, |colon| colon + "://".len()));
    match user.split_once(':') {
        Some((user, _)) => format!("{scheme}{user}:{REDACTED}@{host}"),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_not_printed() {
        assert_eq!(format!("{:?} {:#?}", Redacted("abc"), Some(Redacted(b"abc"))), "*** Some(\n    ***,\n)");
    }

    #[cfg(feature = "client")]
    #[test]
    fn urls_are_shown_without_their_passwords() {
        for (url, shown) in [
            ("http://h:1/a", "http://h:1/a"),
            ("http://u@h:1", "http://u@h:1"),
            ("http://u:pass@h:1", "http://u:***@h:1"),
            ("http://u:p@s/s:w@h:1", "http://u:***@h:1"),
            ("u:pass@h:1", "u:***@h:1"),
        ] {
            assert_eq!(without_password(url), shown);
        }
    }
}
