//! Escapes keys and values for output on a terminal.
//!
//! Keys and values can contain control characters, which could clear the screen or forge lines, and Unicode
//! direction marks, which reorder the text. Output to pipes and files is not escaped.

use std::borrow::Cow;
use std::fmt::Write as _;

use unicode_properties::{GeneralCategoryGroup, UnicodeGeneralCategory as _};

/// Returns the bytes in double quotes, with escapes for those that are not printable.
pub(crate) fn quoted(bytes: &[u8]) -> String {
    let mut quoted = String::with_capacity(bytes.len() + 2);
    quoted.push('"');
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '"' | '\\' => quoted.extend(['\\', character]),
                '\n' => quoted.push_str("\\n"),
                '\r' => quoted.push_str("\\r"),
                '\t' => quoted.push_str("\\t"),
                _ => push_escaped(&mut quoted, character),
            }
        }
        for byte in chunk.invalid() {
            write!(quoted, "\\x{byte:02x}").expect("writing to a string succeeds");
        }
    }
    quoted.push('"');
    quoted
}

/// Quotes and escapes a value for display. A long value is truncated to about 100 bytes, followed by its full
/// size.
pub(crate) fn excerpt(value: &[u8]) -> String {
    const BYTES_MAX: usize = 100;
    if value.len() <= BYTES_MAX {
        return quoted(value);
    }
    // Cut between characters, not inside one.
    let end = (BYTES_MAX - 3..=BYTES_MAX).rev().find(|end| value[*end] & 0xc0 != 0x80).unwrap_or(BYTES_MAX);
    format!("{}… ({} bytes)", quoted(&value[..end]), value.len())
}

/// Formats the name of a key for display. It is quoted and escaped only if it is empty, or contains spaces,
/// double quotes, backslashes or unprintable characters.
pub(crate) fn name(name: &str) -> Cow<'_, str> {
    let is_plain = |character| is_printable(character) && !matches!(character, ' ' | '"' | '\\');
    if !name.is_empty() && name.chars().all(is_plain) {
        return Cow::Borrowed(name);
    }
    Cow::Owned(quoted(name.as_bytes()))
}

/// Quotes `bytes` as one word of a shell, for a command that the user can copy from the terminal.
pub(crate) fn shell_word(bytes: &[u8]) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"/._-:,@+".contains(byte);
    if let Ok(text) = str::from_utf8(bytes) {
        if !text.is_empty() && bytes.iter().all(is_plain) {
            return text.to_owned();
        }
        if text.chars().all(is_printable) {
            return format!("'{}'", text.replace('\'', r"'\''"));
        }
    }

    // Unprintable characters and invalid UTF-8 have to be escaped. bash and zsh accept octal escapes inside
    // `$'…'`.
    let mut word = String::from("$'");
    for byte in bytes {
        if is_plain(byte) {
            word.push(char::from(*byte));
        } else {
            write!(word, "\\{byte:03o}").expect("writing to a string succeeds");
        }
    }
    word + "'"
}

/// Escapes the unprintable characters in `text`, but keeps its line breaks and tabs.
pub(crate) fn lines(text: &str) -> Cow<'_, str> {
    let is_plain = |character| is_printable(character) || matches!(character, '\n' | '\t');
    if text.chars().all(is_plain) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len() + 16);
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        let ends_line = character == '\r' && characters.peek() == Some(&'\n');
        if is_plain(character) || ends_line {
            shown.push(character);
        } else {
            push_escaped(&mut shown, character);
        }
    }
    Cow::Owned(shown)
}

/// Appends `character` to `text`, as an escape sequence if it is not printable.
fn push_escaped(text: &mut String, character: char) {
    if is_printable(character) {
        text.push(character);
        return;
    }
    let escaped = match character as u32 {
        code @ 0..0x80 => write!(text, "\\x{code:02x}"),
        code @ 0x80..0x1_0000 => write!(text, "\\u{code:04x}"),
        code => write!(text, "\\U{code:08x}"),
    };
    escaped.expect("writing to a string succeeds");
}

/// Returns whether a character is printable. Control characters, direction marks and spaces other than U+0020
/// are not.
fn is_printable(character: char) -> bool {
    match character {
        ' '..='~' => true,
        _ => !matches!(
            character.general_category_group(),
            GeneralCategoryGroup::Other | GeneralCategoryGroup::Separator
        ),
    }
}

/// Formats up to ten names as a comma-separated list, followed by `…` if there are more.
pub(crate) fn list(names: &[String]) -> String {
    const NAMES_MAX: usize = 10;
    let mut listed: Vec<_> = names.iter().take(NAMES_MAX).map(|text| name(text)).collect();
    if names.len() > NAMES_MAX {
        listed.push("…".into());
    }
    listed.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_plain_or_quoted() {
        for plain in ["port", "größe", "日本", "हिन्दी", "e\u{301}", "a=b", "it's"] {
            assert_eq!(name(plain), plain);
        }
        for (raw, shown) in [
            ("", r#""""#),
            ("a b", r#""a b""#),
            ("a = \"1\"\nforged", r#""a = \"1\"\nforged""#),
            ("\u{1b}[2J", r#""\x1b[2J""#),
            ("\u{9b}2J", r#""\u009b2J""#),
            ("user\u{202e}txt", r#""user\u202etxt""#),
            ("a\u{2028}b", r#""a\u2028b""#),
            ("\u{e0041}", r#""\U000e0041""#),
        ] {
            assert_eq!(name(raw), shown);
        }
        assert_eq!(quoted(b"Z\xfcrich"), r#""Z\xfcrich""#);
    }

    #[test]
    fn line_breaks_are_not_escaped() {
        let text = "[db]\r\n\thost = \"h\"\n";
        assert!(matches!(lines(text), Cow::Borrowed(_)) || lines(text) == text);
        assert_eq!(lines("a\rb\u{7}\u{1b}]52;c;x"), r"a\x0db\x07\x1b]52;c;x");
    }
}
