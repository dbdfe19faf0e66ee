//! Percent-encoding and path normalization for URLs, like Go's `net/url` and `ServeMux`.
//!
//! The crates `url` and `form_urlencoded` would accept or normalize input that etcd refuses.

use std::borrow::Cow;
use std::fmt::Write as _;

use crate::base::collections::sort;

/// Whether `text` is a valid scheme.
pub(crate) fn is_scheme(text: &str) -> bool {
    let is_part = |byte: u8| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte);
    text.starts_with(|first: char| first.is_ascii_alphabetic()) && text.bytes().all(is_part)
}

/// Decodes percent escapes, and with `is_form` also `+`, which stands for a space in forms and queries. The error
/// is the first invalid escape: the percent sign with up to two bytes after it.
pub(crate) fn unescape(text: &[u8], is_form: bool) -> Result<Cow<'_, [u8]>, &[u8]> {
    if !text.iter().any(|&byte| byte == b'%' || is_form && byte == b'+') {
        return Ok(Cow::Borrowed(text));
    }

    let mut decoded = Vec::with_capacity(text.len());
    let mut at = 0;
    while let Some(&byte) = text.get(at) {
        let length = if byte == b'%' { 3 } else { 1 };
        decoded.push(match byte {
            b'%' => {
                let escape = &text[at..text.len().min(at + length)];
                hex_pair(&escape[1..]).ok_or(escape)?
            }
            b'+' if is_form => b' ',
            byte => byte,
        });
        at += length;
    }
    Ok(Cow::Owned(decoded))
}

/// Decodes the valid percent escapes in `text`, and keeps the others.
pub(crate) fn unescape_leniently(text: &str) -> String {
    let mut decoded = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((&first, after)) = rest.split_first() {
        if first == b'%'
            && let Some(byte) = after.get(..2).and_then(hex_pair)
        {
            decoded.push(byte);
            rest = &after[2..];
        } else {
            decoded.push(first);
            rest = after;
        }
    }
    String::from_utf8_lossy(&decoded).into_owned()
}

/// Parses two hexadecimal digits.
pub(super) fn hex_pair(digits: &[u8]) -> Option<u8> {
    let [high, low] = digits else { return None };
    let digit = |digit: &u8| char::from(*digit).to_digit(16);
    u8::try_from(digit(high)? * 16 + digit(low)?).ok()
}

/// Normalizes a decoded path: removes empty and `.` segments, resolves `..`, and keeps a trailing slash.
/// Returns `Cow::Borrowed` if the path is already normalized.
pub(crate) fn clean_path(path: &[u8]) -> Cow<'_, [u8]> {
    let is_clean = |part: &[u8]| !matches!(part, b"" | b"." | b"..");
    if let Some(relative) = path.strip_prefix(b"/") {
        let inner = relative.trim_suffix(b"/");
        if path == b"/" || inner.split(|&byte| byte == b'/').all(is_clean) {
            return Cow::Borrowed(path);
        }
    }

    let mut parts: Vec<&[u8]> = Vec::new();
    for part in path.split(|&byte| byte == b'/') {
        match part {
            b"" | b"." => {}
            b".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    let end: &[u8] = if path.ends_with(b"/") && !parts.is_empty() { b"/" } else { b"" };
    Cow::Owned([b"/", &*parts.join(&b'/'), end].concat())
}

/// Percent-encodes a path like Go's `URL.EscapedPath`.
pub(crate) fn escape_path(path: &[u8]) -> String {
    escape(path, b"-_.~$&+,/:;=@")
}

/// Percent-encodes a name or a value of a query or a form like Go's `QueryEscape`.
pub(crate) fn escape_query(text: &[u8]) -> String {
    escape(text, b"-_.~ ").replace(' ', "+")
}

/// Encodes `pairs` as a query or a form, sorted by name.
pub(crate) fn encode_form(pairs: &[(&str, &[u8])]) -> String {
    let mut pairs = pairs.to_vec();
    sort::by_key(&mut pairs, |(name, _)| *name);
    let pairs = pairs.iter().map(|(name, value)| format!("{name}={}", escape_query(value)));
    pairs.collect::<Vec<_>>().join("&")
}

/// Percent-encodes all bytes except letters, digits and those in `plain`.
fn escape(text: &[u8], plain: &[u8]) -> String {
    let mut escaped = String::with_capacity(text.len());
    for &byte in text {
        if byte.is_ascii_alphanumeric() || plain.contains(&byte) {
            escaped.push(char::from(byte));
        } else {
            write!(escaped, "%{byte:02X}").expect("writing to a string succeeds");
        }
    }
    escaped
}

/// Escapes a text for HTML like Go's `html.EscapeString`.
pub(crate) fn escape_html(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&#34;"),
            '\'' => escaped.push_str("&#39;"),
            other => escaped.push(other),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_escapes_and_the_spaces_of_forms() {
        assert_eq!(*unescape(b"/a%2Fb+c%ff", false).unwrap(), *b"/a/b+c\xff");
        assert_eq!(*unescape(b"a+b%2B", true).unwrap(), *b"a b+");
        for (invalid, escape) in
            [("/%", "%"), ("/%4", "%4"), ("/%zz", "%zz"), ("/%+1", "%+1"), ("/%%", "%%"), ("/a%4/", "%4/")]
        {
            assert_eq!(unescape(invalid.as_bytes(), false), Err(escape.as_bytes()), "{invalid}");
        }
    }

    #[test]
    fn cleans_paths() {
        for clean in ["/", "/a", "/a/", "/a/...", "/..a/.b"] {
            assert!(matches!(clean_path(clean.as_bytes()), Cow::Borrowed(_)), "{clean}");
        }
        for (path, expected) in [
            ("", "/"),
            ("a", "/a"),
            ("//", "/"),
            ("//a", "/a"),
            ("/a//", "/a/"),
            ("/a//b", "/a/b"),
            ("/a/./b/", "/a/b/"),
            ("/a/../b", "/b"),
            ("/a/..", "/"),
            ("/../a", "/a"),
            ("/a/.", "/a"),
        ] {
            assert_eq!(clean_path(path.as_bytes()), expected.as_bytes(), "{path}");
        }
    }

    #[test]
    fn escapes_like_go() {
        assert_eq!(escape_path(b"/a b?c#d%e\xff!'()*[]"), "/a%20b%3Fc%23d%25e%FF%21%27%28%29%2A%5B%5D");
        assert_eq!(escape_path(b"/-_.~$&+,/:;=@"), "/-_.~$&+,/:;=@");
        let form = encode_form(&[("value", b"a b+&\xc3\xa9\"'<\xff"), ("ttl", b"5")]);
        assert_eq!(form, "ttl=5&value=a+b%2B%26%C3%A9%22%27%3C%FF");
    }
}
