//! Removes comments and trailing commas from JSON. They are not standard, but .NET, VS Code and TypeScript
//! accept them in configuration files.

use crate::cli::transfer::document::FormatError;

/// Replaces the comments and trailing commas in `text` with spaces. Everything else keeps its line and
/// column, so that later parse errors point to the right place.
pub(super) fn blanked(text: &str) -> Result<String, FormatError> {
    let mut bytes = text.as_bytes().to_vec();
    // The most recent byte outside of white space and comments.
    let mut last = b',';
    // The position of `last` if it is a comma after a value. It is a trailing comma if `]` or `}` follows.
    let mut comma = None;
    let mut at = 0;

    while let Some(&byte) = bytes.get(at) {
        if let Some(len) = comment_len(text, at)? {
            for byte in &mut bytes[at..at + len] {
                if *byte != b'\n' {
                    *byte = b' ';
                }
            }
            at += len;
            continue;
        }

        if let (b']' | b'}', Some(comma)) = (byte, comma) {
            bytes[comma] = b' ';
        }
        if !byte.is_ascii_whitespace() {
            let follows_value = !b",:[{".contains(&last);
            comma = if byte == b',' && follows_value { Some(at) } else { None };
            last = byte;
        }
        at += if byte == b'"' { string_len(&bytes[at..]) } else { 1 };
    }
    Ok(String::from_utf8(bytes).expect("only whole characters are replaced"))
}

/// Returns the length of the comment that starts at byte offset `at`, or `None` if no comment starts there.
fn comment_len(text: &str, at: usize) -> Result<Option<usize>, FormatError> {
    match text.as_bytes()[at..] {
        [b'/', b'/', ..] => Ok(Some(text[at..].find(['\n', '\r']).unwrap_or(text.len() - at))),
        [b'/', b'*', ..] => text[at + 2..].find("*/").map(|len| Some(len + 4)).ok_or_else(|| {
            let line = text[..at].matches('\n').count() + 1;
            FormatError::new(format_args!("the comment in line {line} has no */; was the file cut off?"))
        }),
        _ => Ok(None),
    }
}

/// Returns the length of the string at the start of `bytes`, with its quotes.
fn string_len(bytes: &[u8]) -> usize {
    let mut is_escaped = false;
    for (at, &byte) in bytes.iter().enumerate().skip(1) {
        if byte == b'"' && !is_escaped {
            return at + 1;
        }
        is_escaped = !is_escaped && byte == b'\\';
    }
    bytes.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_and_trailing_commas_become_spaces() {
        for (text, expected) in [
            ("[1, // \"ä\n2,]", "[1,       \n2 ]"),
            ("{\"a\": 1, /* b\n*/ }//", "{\"a\": 1      \n   }  "),
            ("[1/*/*/2]", "[1     2]"),
            ("[[1,],{},]", "[[1 ],{} ]"),
        ] {
            assert_eq!(blanked(text).unwrap(), expected);
        }
    }

    #[test]
    fn strings_and_commas_without_a_value_stay() {
        for text in
            [r#"{"//": "http://a/*b*/", "\\": "\" // ,]"}"#, "[,]", "[1,,]", "{\"a\":,}", "\"a // b", "/"]
        {
            assert_eq!(blanked(text).unwrap(), text);
        }
        assert!(blanked("{}\n/* a").unwrap_err().at("/").starts_with("the comment in line 2 has no */"));
    }
}
