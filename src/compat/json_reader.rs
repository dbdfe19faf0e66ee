//! JSON reader with the rules and the error messages of Go's `encoding/json`, which etcd uses.
//!
//! Field names are case-insensitive, and if a field occurs twice, the last one wins. `null` leaves the target
//! value unchanged, and invalid UTF-8 becomes U+FFFD.

/// A JSON value. Booleans and numbers are validated but not stored, because no request that is parsed here
/// has a field of these types.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum JsonValue {
    Null,
    Bool,
    Number,
    Text(String),
    List(Vec<JsonValue>),
    Object(Vec<(String, JsonValue)>),
}

/// Maximum depth of nested values.
const DEPTH_MAX: usize = 1_000;

/// Maximum number of values in a JSON text. Each one uses up to 128 bytes of memory, even if it is only two
/// bytes of input.
const VALUES_MAX: usize = 100_000;

/// A value that can be set from JSON, like one that Go's `json.Unmarshal` writes to.
pub(crate) trait FromJson {
    /// Updates `self` from `json`. Fields that are missing from `json` keep their current values.
    fn unmarshal(&mut self, json: &JsonValue) -> Result<(), TypeMismatch>;
}

/// Error for a JSON value of the wrong type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TypeMismatch {
    /// The kind of JSON value that was found, such as `number`.
    pub(crate) found: &'static str,
    /// The expected type as Go names it, such as `[]string`.
    pub(crate) expected: &'static str,
}

impl JsonValue {
    /// Parses a text that consists of exactly one JSON value. The error messages match Go's.
    pub(crate) fn parse(text: &[u8]) -> Result<Self, String> {
        let mut reader = JsonReader { text, at: 0, depth: 0, values: 0 };
        let value = reader.value()?;
        match reader.skip_whitespace() {
            None => Ok(value),
            Some(byte) => Err(unexpected(byte, "after top-level value")),
        }
    }

    /// Parses the first JSON value in `text`, and ignores the rest. The error messages match Go's.
    pub(crate) fn parse_first(text: &[u8]) -> Result<Self, String> {
        JsonReader { text, at: 0, depth: 0, values: 0 }.value()
    }

    /// Returns Go's name for the kind of this value.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Bool => "bool",
            Self::Number => "number",
            Self::Text(_) => "string",
            Self::List(_) => "array",
            Self::Object(_) => "object",
        }
    }

    /// Calls `read` with the name, in lower case, and the value of each field.
    pub(crate) fn each_field(
        &self,
        mut read: impl FnMut(&str, &Self) -> Result<(), TypeMismatch>,
    ) -> Result<(), TypeMismatch> {
        match self {
            Self::Null => Ok(()),
            Self::Object(fields) => {
                fields.iter().try_for_each(|(name, value)| read(&name.to_ascii_lowercase(), value))
            }
            _ => Err(self.mismatch("object")),
        }
    }

    fn mismatch(&self, expected: &'static str) -> TypeMismatch {
        TypeMismatch { found: self.kind(), expected }
    }
}

impl FromJson for String {
    fn unmarshal(&mut self, json: &JsonValue) -> Result<(), TypeMismatch> {
        match json {
            JsonValue::Null => Ok(()),
            JsonValue::Text(text) => {
                self.clone_from(text);
                Ok(())
            }
            _ => Err(json.mismatch("string")),
        }
    }
}

/// A list of strings. A list that is absent or `null` is `None`, as Go's `nil` slice.
impl FromJson for Option<Vec<String>> {
    fn unmarshal(&mut self, json: &JsonValue) -> Result<(), TypeMismatch> {
        match json {
            JsonValue::Null => {
                *self = None;
                Ok(())
            }
            JsonValue::List(elements) => {
                let mut texts = vec![String::new(); elements.len()];
                for (element, text) in elements.iter().zip(&mut texts) {
                    text.unmarshal(element)?;
                }
                *self = Some(texts);
                Ok(())
            }
            _ => Err(json.mismatch("[]string")),
        }
    }
}

/// Returns Go's message for an invalid byte.
fn unexpected(byte: u8, context: &str) -> String {
    // Go shows a byte as the character with that code point.
    let shown = match byte {
        b'\'' => r"\'".to_owned(),
        b'"' => "\"".to_owned(),
        b'\\' => r"\\".to_owned(),
        b'\x07' => r"\a".to_owned(),
        b'\x08' => r"\b".to_owned(),
        b'\x0b' => r"\v".to_owned(),
        b'\x0c' => r"\f".to_owned(),
        b'\n' | b'\r' | b'\t' => char::from(byte).escape_default().to_string(),
        0..0x20 | 0x7f => format!(r"\x{byte:02x}"),
        0x80..=0xa0 | 0xad => format!(r"\u00{byte:02x}"),
        _ => char::from(byte).to_string(),
    };
    format!("invalid character '{shown}' {context}")
}

/// A recursive-descent parser for JSON.
struct JsonReader<'a> {
    text: &'a [u8],
    at: usize,
    depth: usize,
    /// Number of values parsed so far, which [`VALUES_MAX`] limits.
    values: usize,
}

const VALUE: &str = "looking for beginning of value";
const KEY: &str = "looking for beginning of object key string";

impl JsonReader<'_> {
    fn next(&mut self) -> Result<u8, String> {
        let byte = self.text.get(self.at).copied();
        self.at += 1;
        byte.ok_or_else(|| "unexpected end of JSON input".to_owned())
    }

    fn peek(&self) -> Option<u8> {
        self.text.get(self.at).copied()
    }

    /// Skips whitespace, and returns the next byte without consuming it.
    fn skip_whitespace(&mut self) -> Option<u8> {
        while matches!(self.peek(), Some(b' ' | b'\t' | b'\r' | b'\n')) {
            self.at += 1;
        }
        self.peek()
    }

    /// Skips whitespace, and reads the next byte.
    fn next_token(&mut self) -> Result<u8, String> {
        self.skip_whitespace();
        self.next()
    }

    fn value(&mut self) -> Result<JsonValue, String> {
        self.values += 1;
        if self.values > VALUES_MAX {
            return Err(format!("the JSON has more than {VALUES_MAX} values"));
        }
        match self.next_token()? {
            b'{' => self.nested(Self::object),
            b'[' => self.nested(Self::list),
            b'"' => self.string().map(JsonValue::Text),
            b't' => self.literal("true", JsonValue::Bool),
            b'f' => self.literal("false", JsonValue::Bool),
            b'n' => self.literal("null", JsonValue::Null),
            first @ (b'-' | b'0'..=b'9') => self.number(first),
            other => Err(unexpected(other, VALUE)),
        }
    }

    fn nested(&mut self, read: fn(&mut Self) -> Result<JsonValue, String>) -> Result<JsonValue, String> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err("exceeded max depth".to_owned());
        }
        let value = read(self)?;
        self.depth -= 1;
        Ok(value)
    }

    fn object(&mut self) -> Result<JsonValue, String> {
        let mut fields = Vec::new();
        if self.skip_whitespace() == Some(b'}') {
            self.at += 1;
            return Ok(JsonValue::Object(fields));
        }
        loop {
            match self.next_token()? {
                b'"' => {}
                other => return Err(unexpected(other, KEY)),
            }
            let name = self.string()?;
            match self.next_token()? {
                b':' => fields.push((name, self.value()?)),
                other => return Err(unexpected(other, "after object key")),
            }
            match self.next_token()? {
                b',' => {}
                b'}' => return Ok(JsonValue::Object(fields)),
                other => return Err(unexpected(other, "after object key:value pair")),
            }
        }
    }

    fn list(&mut self) -> Result<JsonValue, String> {
        let mut elements = Vec::new();
        if self.skip_whitespace() == Some(b']') {
            self.at += 1;
            return Ok(JsonValue::List(elements));
        }
        loop {
            elements.push(self.value()?);
            match self.next_token()? {
                b',' => {}
                b']' => return Ok(JsonValue::List(elements)),
                other => return Err(unexpected(other, "after array element")),
            }
        }
    }

    /// Reads the rest of the keyword `word`, whose first byte is already consumed, and returns `value`.
    fn literal(&mut self, word: &str, value: JsonValue) -> Result<JsonValue, String> {
        for expected in word.bytes().skip(1) {
            let byte = self.next()?;
            if byte != expected {
                let context = format!("in literal {word} (expecting '{}')", char::from(expected));
                return Err(unexpected(byte, &context));
            }
        }
        Ok(value)
    }

    fn number(&mut self, first: u8) -> Result<JsonValue, String> {
        let first = if first == b'-' { self.digit("in numeric literal")? } else { first };
        if first != b'0' {
            self.digits();
        }
        if self.peek() == Some(b'.') {
            self.at += 1;
            self.digit("after decimal point in numeric literal")?;
            self.digits();
        }
        if matches!(self.peek(), Some(b'e' | b'E')) {
            self.at += 1;
            if matches!(self.peek(), Some(b'+' | b'-')) {
                self.at += 1;
            }
            self.digit("in exponent of numeric literal")?;
            self.digits();
        }
        Ok(JsonValue::Number)
    }

    fn digit(&mut self, context: &str) -> Result<u8, String> {
        match self.next()? {
            digit @ b'0'..=b'9' => Ok(digit),
            other => Err(unexpected(other, context)),
        }
    }

    fn digits(&mut self) {
        while self.peek().is_some_and(|byte| byte.is_ascii_digit()) {
            self.at += 1;
        }
    }

    /// Reads the rest of a string, after the opening quote.
    fn string(&mut self) -> Result<String, String> {
        let mut out = String::new();
        // The bytes since the last escape sequence, which may not be valid UTF-8.
        let mut plain = Vec::new();
        loop {
            match self.next()? {
                b'"' => {
                    push_lossy(&mut out, &mut plain);
                    return Ok(out);
                }
                b'\\' => {
                    push_lossy(&mut out, &mut plain);
                    out.push(self.escape()?);
                }
                control @ 0..0x20 => return Err(unexpected(control, "in string literal")),
                byte => plain.push(byte),
            }
        }
    }

    fn escape(&mut self) -> Result<char, String> {
        Ok(match self.next()? {
            same @ (b'"' | b'\\' | b'/') => char::from(same),
            b'b' => '\x08',
            b'f' => '\x0c',
            b'n' => '\n',
            b'r' => '\r',
            b't' => '\t',
            b'u' => {
                let unit = self.hexadecimal()?;
                self.character(unit)?
            }
            other => return Err(unexpected(other, "in string escape code")),
        })
    }

    /// Reads the four hexadecimal digits of a `\u` escape.
    fn hexadecimal(&mut self) -> Result<u16, String> {
        let mut unit = 0;
        for _ in 0..4 {
            let byte = self.next()?;
            let digit = char::from(byte).to_digit(16).and_then(|digit| u16::try_from(digit).ok());
            let digit = digit.ok_or_else(|| unexpected(byte, r"in \u hexadecimal character escape"))?;
            unit = unit << 4 | digit;
        }
        Ok(unit)
    }

    /// Converts a UTF-16 code unit to a character. If the unit starts a surrogate pair, also reads the escape
    /// with the second half. An unpaired surrogate becomes U+FFFD.
    fn character(&mut self, unit: u16) -> Result<char, String> {
        if (0xd800..0xdc00).contains(&unit) && self.text[self.at.min(self.text.len())..].starts_with(br"\u") {
            let before = self.at;
            self.at += 2;
            let second = self.hexadecimal()?;
            if let Some(Ok(pair)) = char::decode_utf16([unit, second]).next() {
                return Ok(pair);
            }
            // The two escapes do not form a pair. Rewind, so that the second is read as a separate character.
            self.at = before;
        }
        Ok(char::from_u32(u32::from(unit)).unwrap_or(char::REPLACEMENT_CHARACTER))
    }
}

/// Appends `bytes` to `out`, and clears `bytes`. Each byte of invalid UTF-8 becomes U+FFFD.
fn push_lossy(out: &mut String, bytes: &mut Vec<u8>) {
    for chunk in bytes.utf8_chunks() {
        out.push_str(chunk.valid());
        for _ in chunk.invalid() {
            out.push(char::REPLACEMENT_CHARACTER);
        }
    }
    bytes.clear();
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(json: &[u8]) -> String {
        match JsonValue::parse(json) {
            Ok(JsonValue::Text(text)) => text,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn invalid_characters_are_replaced() {
        assert_eq!(text(br#""a\n\u00e9\ud83d\ude00\/""#), "a\né😀/");
        assert_eq!(text(br#""\ud800""#), "\u{fffd}");
        assert_eq!(text(br#""\ud800\u0041\ud800\ud83d\ude00""#), "\u{fffd}A\u{fffd}😀");
        assert_eq!(text(b"\"a\xff\xe2\x80\""), "a\u{fffd}\u{fffd}\u{fffd}");
    }

    /// The messages are those of etcd 3.4.23.
    #[test]
    fn syntax_errors_have_the_messages_of_go() {
        for (json, message) in [
            (&b""[..], "unexpected end of JSON input"),
            (b"x", "invalid character 'x' looking for beginning of value"),
            (b"{'a'", r"invalid character '\'' looking for beginning of object key string"),
            (b"{\"a\",", "invalid character ',' after object key"),
            (b"{\"a\":1;", "invalid character ';' after object key:value pair"),
            (b"{\"a\":1,}", "invalid character '}' looking for beginning of object key string"),
            (b"[1 2]", "invalid character '2' after array element"),
            (b"[1,]", "invalid character ']' looking for beginning of value"),
            (b"{} \"", "invalid character '\"' after top-level value"),
            (b"\"\n", r"invalid character '\n' in string literal"),
            (b"\"\\x", "invalid character 'x' in string escape code"),
            (b"\"\\u12g", r"invalid character 'g' in \u hexadecimal character escape"),
            (b"-x", "invalid character 'x' in numeric literal"),
            (b"1.x", "invalid character 'x' after decimal point in numeric literal"),
            (b"1e+x", "invalid character 'x' in exponent of numeric literal"),
            (b"01", "invalid character '1' after top-level value"),
            (b"nulL", "invalid character 'L' in literal null (expecting 'l')"),
            (b"\xff", "invalid character 'ÿ' looking for beginning of value"),
            (b"\x00", r"invalid character '\x00' looking for beginning of value"),
            (b"[1", "unexpected end of JSON input"),
        ] {
            assert_eq!(JsonValue::parse(json), Err(message.to_owned()), "{}", String::from_utf8_lossy(json));
        }
        assert_eq!(JsonValue::parse(&b"[".repeat(100_000)), Err("exceeded max depth".to_owned()));
    }

    #[test]
    fn parse_first_ignores_the_rest() {
        assert_eq!(
            JsonValue::parse_first(b" [ null , true ] }"),
            Ok(JsonValue::List(vec![JsonValue::Null, JsonValue::Bool]))
        );
    }

    #[test]
    fn truncated_text_is_an_error() {
        let json = br#" {"a":[1.5e-3,-0,"\u12aB\ud83d\ude00",null,true,false],"b":{}} "#;
        assert!(JsonValue::parse(json).is_ok());
        for end in 0..json.len() - 1 {
            assert!(JsonValue::parse(&json[..end]).is_err(), "{end}");
        }
    }
}
