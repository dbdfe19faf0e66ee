//! Booleans and quoted strings, like Go's `strconv`.

/// Parses a boolean like `strconv.ParseBool`.
pub(crate) fn parse_bool(text: &[u8]) -> Option<bool> {
    match text {
        b"1" | b"t" | b"T" | b"TRUE" | b"true" | b"True" => Some(true),
        b"0" | b"f" | b"F" | b"FALSE" | b"false" | b"False" => Some(false),
        _ => None,
    }
}

/// Quotes a text like Go's `strconv.Quote`, except that valid non-ASCII characters are never escaped.
pub(crate) fn quote(text: impl AsRef<[u8]>) -> String {
    let mut quoted = String::from('"');
    for chunk in text.as_ref().utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '"' | '\\' => quoted.extend(['\\', character]),
                // The characters 7 to 13 have the one-letter escapes `\a` to `\r`.
                '\u{7}'..='\r' => quoted.extend(['\\', char::from(b"abtnvfr"[character as usize - 7])]),
                '\0'..' ' | '\u{7f}' => quoted.push_str(&format!("\\x{:02x}", character as u32)),
                other => quoted.push(other),
            }
        }
        quoted.extend(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")));
    }
    quoted + "\""
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_like_go() {
        assert_eq!(quote(b"\x06\x07\x08\t\n\x0b\x0c\r\x0e\x7f"), r#""\x06\a\b\t\n\v\f\r\x0e\x7f""#);
        assert_eq!(quote(b"\"\\' \xc3\xa9\xff"), r#""\"\\' é\xff""#);
    }
}
