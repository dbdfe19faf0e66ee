//! Decodes, cleans and encodes request paths like Go's `net/url` and `ServeMux`.

use std::borrow::Cow;

/// Decodes percent escapes, and with `is_form` also `+`, which stands for a space in forms and queries.
///
/// # Errors
///
/// The first invalid escape: the percent sign with up to two bytes after it.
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

/// Parses two hexadecimal digits.
fn hex_pair(digits: &[u8]) -> Option<u8> {
    let [high, low] = digits else { return None };
    let digit = |digit: &u8| char::from(*digit).to_digit(16);
    u8::try_from(digit(high)? * 16 + digit(low)?).ok()
}

/// Removes empty, `.` and `..` parts from a decoded path, and keeps a slash at the end. Returns `None` if the
/// path is clean already.
pub(crate) fn cleaned(path: &[u8]) -> Option<Vec<u8>> {
    let is_clean = |part: &[u8]| !matches!(part, b"" | b"." | b"..");
    if let Some(relative) = path.strip_prefix(b"/") {
        let inner = relative.strip_suffix(b"/").unwrap_or(relative);
        if path == b"/" || !inner.is_empty() && inner.split(|&byte| byte == b'/').all(is_clean) {
            return None;
        }
    }
    let mut parts: Vec<&[u8]> = Vec::new();
    for part in path.split(|&byte| byte == b'/') {
        match part {
            b"" | b"." => {}
            b".." => {
                parts.pop();
            }
            part => parts.push(part),
        }
    }
    let mut cleaned = vec![b'/'];
    cleaned.extend_from_slice(&parts.join(&b'/'));
    if path.ends_with(b"/") && cleaned.len() > 1 {
        cleaned.push(b'/');
    }
    Some(cleaned)
}

/// Percent-encodes a path like Go's `URL.EscapedPath`.
pub(crate) fn encode_path(path: &[u8]) -> String {
    let mut encoded = String::with_capacity(path.len());
    for &byte in path {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' => encoded.push(char::from(byte)),
            b'-' | b'_' | b'.' | b'~' | b'$' | b'&' | b'+' | b',' | b'/' | b':' | b';' | b'=' | b'@' => {
                encoded.push(char::from(byte));
            }
            _ => encoded.push_str(&format!("%{byte:02X}")),
        }
    }
    encoded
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
            assert_eq!(cleaned(clean.as_bytes()), None, "{clean}");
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
            assert_eq!(cleaned(path.as_bytes()).unwrap(), expected.as_bytes(), "{path}");
        }
    }

    #[test]
    fn encodes_paths_like_go() {
        assert_eq!(encode_path(b"/a b?c#d%e\xff!'()*[]"), "/a%20b%3Fc%23d%25e%FF%21%27%28%29%2A%5B%5D");
        assert_eq!(encode_path(b"/-_.~$&+,/:;=@"), "/-_.~$&+,/:;=@");
    }
}
