//! JSON writer with the escapes of Go's `encoding/json`, which etcd uses.
//!
//! Strings are written from bytes that may not be UTF-8. Each invalid byte becomes `\ufffd`, while a U+FFFD
//! in the text is not escaped. `<`, `>`, `&`, U+2028 and U+2029 are escaped, because Go makes its JSON safe
//! for HTML.

use std::io::Write;

/// Appends `bytes` to `out` as a quoted JSON string.
pub(crate) fn string(out: &mut Vec<u8>, bytes: &[u8]) {
    out.push(b'"');
    part_of_string(out, bytes);
    out.push(b'"');
}

/// Appends `bytes` with JSON escapes, but without quotes. To write a long string in parts, divide it with
/// [`split`], which does not cut through a character.
pub(crate) fn part_of_string(out: &mut Vec<u8>, bytes: &[u8]) {
    for chunk in bytes.utf8_chunks() {
        text(out, chunk.valid());
        for _ in chunk.invalid() {
            out.extend_from_slice(br"\ufffd");
        }
    }
}

/// Splits `bytes` after about `length` bytes, at the start of a character.
pub(crate) fn split(bytes: &[u8], length: usize) -> (&[u8], &[u8]) {
    /// Maximum number of continuation bytes of a character.
    const CONTINUATION_MAX: usize = 3;
    let latest = length + CONTINUATION_MAX;
    if bytes.len() <= latest {
        return (bytes, &[]);
    }
    let is_start = |at: &usize| bytes[*at] & 0xC0 != 0x80;
    bytes.split_at((length..latest).find(is_start).unwrap_or(latest))
}

/// Appends a JSON number to `out`.
pub(crate) fn number(out: &mut Vec<u8>, number: impl Into<i128>) {
    write!(out, "{}", number.into()).expect("writing to a vector succeeds");
}

/// Appends a JSON array of strings to `out`.
pub(crate) fn strings<T: AsRef<[u8]>>(out: &mut Vec<u8>, list: impl IntoIterator<Item = T>) {
    out.push(b'[');
    for (position, item) in list.into_iter().enumerate() {
        if position > 0 {
            out.push(b',');
        }
        string(out, item.as_ref());
    }
    out.push(b']');
}

/// Appends `text` to `out`, escaping the characters that Go escapes.
fn text(out: &mut Vec<u8>, text: &str) {
    let bytes = text.as_bytes();
    let mut plain_from = 0;
    let mut at = 0;
    while at < bytes.len() {
        let (length, escaped): (usize, &[u8]) = match bytes[at] {
            b'"' => (1, br#"\""#),
            b'\\' => (1, br"\\"),
            b'\n' => (1, br"\n"),
            b'\r' => (1, br"\r"),
            b'\t' => (1, br"\t"),
            b'<' => (1, br"\u003c"),
            b'>' => (1, br"\u003e"),
            b'&' => (1, br"\u0026"),
            0xE2 if bytes[at..].starts_with("\u{2028}".as_bytes()) => (3, br"\u2028"),
            0xE2 if bytes[at..].starts_with("\u{2029}".as_bytes()) => (3, br"\u2029"),
            // The other control characters get a numeric escape, which is formatted below.
            0..0x20 => (1, b""),
            _ => {
                at += 1;
                continue;
            }
        };

        out.extend_from_slice(&bytes[plain_from..at]);
        if escaped.is_empty() {
            write!(out, "\\u{:04x}", bytes[at]).expect("writing to a vector succeeds");
        } else {
            out.extend_from_slice(escaped);
        }
        at += length;
        plain_from = at;
    }
    out.extend_from_slice(&bytes[plain_from..]);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn to_string(bytes: &[u8]) -> String {
        let mut out = Vec::new();
        string(&mut out, bytes);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn strings_are_escaped_like_in_go() {
        for (bytes, expected) in [
            (&b""[..], r#""""#),
            (b"plain caf\xc3\xa9", r#""plain café""#),
            (br#"a"b\c"#, r#""a\"b\\c""#),
            (b"\n\r\t\x08\x0c\x00\x1f\x7f", "\"\\n\\r\\t\\u0008\\u000c\\u0000\\u001f\x7f\""),
            (b"<a>&b", r#""\u003ca\u003e\u0026b""#),
            ("\u{2028}x\u{2029}\u{2027}".as_bytes(), "\"\\u2028x\\u2029\u{2027}\""),
            (b"a\xff\xc3(", r#""a\ufffd\ufffd(""#),
            (b"\xe2\x80", r#""\ufffd\ufffd""#),
            ("\u{FFFD}".as_bytes(), "\"\u{FFFD}\""),
        ] {
            assert_eq!(to_string(bytes), expected);
        }
    }

    #[test]
    fn strings_can_be_written_in_parts() {
        for bytes in [
            "é😀<\u{2028}x".repeat(5).as_bytes(),
            &b"\xe2\x80a\xff\xf0\x9f\x98\x80\x80\x80\x80\x80\x80\xf0\x9f\x98".repeat(3),
        ] {
            for length in 1..bytes.len() {
                let mut out = vec![b'"'];
                let mut rest = bytes;
                while !rest.is_empty() {
                    let part;
                    (part, rest) = split(rest, length);
                    part_of_string(&mut out, part);
                }
                out.push(b'"');
                assert_eq!(String::from_utf8(out).unwrap(), to_string(bytes), "{bytes:?} by {length}");
            }
        }
    }

    #[test]
    fn strings_survive_a_round_trip() {
        for text in ["", "a<b>&\"\\\n\u{1}", "\u{2028}\u{2029}é😀"] {
            assert_eq!(serde_json::from_str::<String>(&to_string(text.as_bytes())).unwrap(), text);
        }
    }
}
