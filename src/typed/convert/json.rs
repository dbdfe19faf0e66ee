//! JSON in a single value: a list such as `["a", "b"]`, or an announced entry of a table.
//!
//! The parser keeps each number as text, so that the target type decides how to read it, as with any other
//! value. We do not use `serde_json`, because it would reject stored lists such as `[007]`, and would add
//! four crates to the build of every application.

use std::borrow::Cow;

use serde::de::value::{MapAccessDeserializer, MapDeserializer, SeqDeserializer};
use serde::de::{Deserializer, Error as _, IntoDeserializer, Visitor};

use super::content::Content;
use super::forward::{forward_scalars, forward_similar_types};
use super::names;
use super::read_error::{Name, Names, ReadError, Result};
use super::scalar::Scalar;

/// Maximum depth of lists and objects.
const DEPTH_MAX: usize = 100;

/// A parsed JSON value. It owns its strings, so that they can be moved into the deserialized value.
#[derive(Debug)]
pub(crate) enum Json {
    Null,
    /// Text, a number, `true` or `false`.
    Scalar(Scalar<'static>),
    List(Vec<Self>),
    Object(Vec<(String, Self)>),
}

pub(crate) fn parse(text: &str) -> Result<Json> {
    let mut parser = JsonParser { text, at: 0 };
    if let Some(value) = parser.value(0)
        && parser.peek().is_none()
    {
        return Ok(value);
    }

    // Report only the byte offset, because the text at that position may be part of a secret.
    Err(ReadError::custom(format_args!(
        "the value starts with [, but is not valid JSON at byte {}",
        parser.at
    )))
}

/// If `content` is a single value that contains a JSON list, returns that list as a directory with numbered
/// children. Returns `None` for any other content, and for a list with a `null` item.
pub(crate) fn list_in(content: &Content) -> Option<Content> {
    let Content::Value(leaf) = content else { return None };
    let text = std::str::from_utf8(&leaf.bytes).ok().filter(|text| text.trim_start().starts_with('['))?;
    parse(text).ok()?.into_content()
}

/// Returns the directory that `text` describes, if it is a JSON object.
pub(crate) fn object_in(text: &str) -> Option<Content> {
    if text.starts_with('{') { parse(text).ok()?.into_content() } else { None }
}

/// Formats `items` as a JSON list of strings.
pub(crate) fn list_of<'a>(items: impl Iterator<Item = &'a str>) -> String {
    format!("[{}]", Vec::from_iter(items.map(quote)).join(","))
}

/// Formats `content` as JSON. Bytes that are not UTF-8 are replaced.
pub(crate) fn format(content: &Content) -> String {
    match content {
        Content::Value(leaf) => {
            let text = String::from_utf8_lossy(&leaf.bytes);
            let is_word =
                !leaf.may_be_text() && matches!(parse(&text), Ok(Json::Scalar(word)) if word.is_typed);
            if is_word { text.into_owned() } else { quote(&text) }
        }
        Content::Directory(children) => {
            let member =
                |(name, child): (&String, _)| format!("{}:{}", quote(&names::decode(name)), format(child));
            format!("{{{}}}", Vec::from_iter(children.iter().map(member)).join(","))
        }
        Content::List(items) => format!("[{}]", Vec::from_iter(items.iter().map(format)).join(",")),
        Content::Missing(_) | Content::Null | Content::TooDeep => "null".to_owned(),
    }
}

fn quote(item: &str) -> String {
    let mut text = String::from('"');
    for character in item.chars() {
        match character {
            '"' | '\\' | ..' ' => text += &format!("\\u{:04x}", u32::from(character)),
            _ => text.push(character),
        }
    }
    text + "\""
}

/// Recursive parser. Each method returns `None` for invalid JSON.
struct JsonParser<'a> {
    text: &'a str,
    /// Position of the next byte.
    at: usize,
}

impl JsonParser<'_> {
    /// Skips white space, and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        let rest = &self.text.as_bytes()[self.at..];
        self.at += rest.iter().take_while(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r')).count();
        self.text.as_bytes().get(self.at).copied()
    }

    /// Consumes `byte` if it comes next after any white space. Returns true if it did.
    fn skip(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == Some(byte);
        self.at += usize::from(is_next);
        is_next
    }

    fn value(&mut self, depth: usize) -> Option<Json> {
        match self.peek()? {
            _ if depth > DEPTH_MAX => None,
            b'[' => self.items(b']', |parser| parser.value(depth + 1)).map(Json::List),
            b'{' => self.items(b'}', |parser| parser.member(depth + 1)).map(Json::Object),
            b'"' => self.string().map(|text| Json::Scalar(Scalar { text: text.into(), is_typed: false })),
            _ => self.word(),
        }
    }

    /// Parses items with commas between them, from the opening bracket to `end`.
    fn items<T>(&mut self, end: u8, item: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        self.at += 1;
        let mut items = Vec::new();
        if self.skip(end) {
            return Some(items);
        }
        loop {
            items.push(item(self)?);
            if self.skip(end) {
                return Some(items);
            }
            if !self.skip(b',') {
                return None;
            }
        }
    }

    /// Parses one `"name": value` pair of an object.
    fn member(&mut self, depth: usize) -> Option<(String, Json)> {
        if self.peek()? != b'"' {
            return None;
        }
        let name = self.string()?;
        if !self.skip(b':') {
            return None;
        }
        Some((name, self.value(depth)?))
    }

    /// Parses a number, `true`, `false` or `null`.
    fn word(&mut self) -> Option<Json> {
        let rest = &self.text[self.at..];
        let end = rest.find(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, '.' | '-' | '+'));
        let word = &rest[..end.unwrap_or(rest.len())];
        let starts_with_digit = word.trim_start_matches('-').starts_with(|c: char| c.is_ascii_digit());
        let is_number = starts_with_digit && word.parse::<f64>().is_ok();
        if !is_number && !matches!(word, "true" | "false" | "null") {
            return None;
        }

        self.at += word.len();
        if word == "null" {
            return Some(Json::Null);
        }
        Some(Json::Scalar(Scalar { text: Cow::Owned(word.to_owned()), is_typed: true }))
    }

    fn string(&mut self) -> Option<String> {
        self.at += 1;
        let mut string = String::new();
        loop {
            let rest = &self.text[self.at..];
            let end = rest.find(|c: char| matches!(c, '"' | '\\') || c < ' ')?;
            string.push_str(&rest[..end]);
            self.at += end + 1;
            match rest.as_bytes()[end] {
                b'"' => return Some(string),
                b'\\' => string.push(self.escape()?),
                _ => return None,
            }
        }
    }

    /// Parses what follows a backslash.
    fn escape(&mut self) -> Option<char> {
        let kind = *self.text.as_bytes().get(self.at)?;
        self.at += 1;
        Some(match kind {
            b'"' | b'\\' | b'/' => char::from(kind),
            b'b' => '\u{8}',
            b'f' => '\u{c}',
            b'n' => '\n',
            b'r' => '\r',
            b't' => '\t',
            b'u' => {
                let first = self.code_unit()?;
                if !(0xD800..0xDC00).contains(&first) {
                    return char::from_u32(first.into());
                }

                // This is the first half of a UTF-16 surrogate pair, so the second half must follow.
                if !self.text[self.at..].starts_with("\\u") {
                    return None;
                }
                self.at += 2;
                char::decode_utf16([first, self.code_unit()?]).next()?.ok()?
            }
            _ => return None,
        })
    }

    /// Parses four hexadecimal digits.
    fn code_unit(&mut self) -> Option<u16> {
        let digits = self.text.get(self.at..self.at + 4)?;
        self.at += 4;
        if !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return None;
        }
        u16::from_str_radix(digits, 16).ok()
    }
}

impl Json {
    fn into_content(self) -> Option<Content> {
        Some(match self {
            Self::Null => return None,
            Self::Scalar(scalar) => Content::untyped(scalar.text.into_owned()),
            Self::List(items) => {
                Content::numbered(items.into_iter().map(Self::into_content).collect::<Option<Vec<_>>>()?)
            }
            Self::Object(members) => {
                let members = members.into_iter().filter(|(_, value)| !matches!(value, Self::Null));
                let child = |(name, value): (String, Self)| {
                    Some((names::encode(&name).into_owned(), value.into_content()?))
                };
                Content::directory(members.map(child).collect::<Option<Vec<_>>>()?)
            }
        })
    }

    fn scalar(self) -> Result<Scalar<'static>> {
        let found = match self {
            Self::Scalar(scalar) => return Ok(scalar),
            Self::Null => "null",
            Self::List(_) => "a list",
            Self::Object(_) => "an object",
        };
        Err(ReadError::custom(format_args!("expected a value, but found {found}")))
    }
}

impl<'de> Deserializer<'de> for Json {
    type Error = ReadError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self {
            Self::Null => visitor.visit_unit(),
            Self::Scalar(scalar) => scalar.deserialize_any(visitor),
            Self::List(items) => SeqDeserializer::new(items.into_iter()).deserialize_any(visitor),
            Self::Object(members) => MapDeserializer::new(members.into_iter()).deserialize_any(visitor),
        }
    }

    forward_similar_types!();
    forward_scalars!();

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if matches!(self, Self::Null) { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_struct<V: Visitor<'de>>(self, name: Name, fields: Names, visitor: V) -> Result<V::Value> {
        match self {
            Self::Scalar(scalar) => scalar.deserialize_struct(name, fields, visitor),
            other => other.deserialize_any(visitor),
        }
    }

    fn deserialize_enum<V: Visitor<'de>>(self, name: Name, variants: Names, visitor: V) -> Result<V::Value> {
        match self {
            Self::Scalar(scalar) => scalar.deserialize_enum(name, variants, visitor),
            Self::Object(members) if members.len() == 1 => {
                visitor.visit_enum(MapAccessDeserializer::new(MapDeserializer::new(members.into_iter())))
            }
            other => other.deserialize_any(visitor),
        }
    }

    serde::forward_to_deserialize_any! {
        bytes unit seq map ignored_any
    }
}

impl<'de> IntoDeserializer<'de, ReadError> for Json {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    /// Parses `text` with our parser, and converts the result to a `serde_json::Value` for comparison.
    fn read(text: &str) -> Option<serde_json::Value> {
        serde_json::Value::deserialize(parse(text).ok()?).ok()
    }

    #[test]
    fn valid_json_is_read_as_by_serde_json() {
        for text in [
            "[]",
            " [ 1 , -2.5e3, true,false, null, {} ] ",
            r#"["", "a\"b\\\/\b\f\n\r\t", "\u00e4\ud83d\ude00 ä😀"]"#,
            r#"[{"a": [1, [2]], "b": {"c": "d"}}, 18446744073709551615]"#,
        ] {
            assert_eq!(
                read(text).unwrap(),
                serde_json::from_str::<serde_json::Value>(text).unwrap(),
                "{text}"
            );
        }
    }

    #[test]
    fn invalid_json_is_refused() {
        for text in [
            "",
            "[",
            "[1",
            "[1,",
            "[1,]",
            "[,]",
            "[1 2]",
            "[a]",
            "[\"a]",
            "[\"\\",
            "[\"\\x\"]",
            "[\"\\u12\"]",
            "[\"\\ud800\"]",
            "[\"\\ud800\\u0041\"]",
            "[\"\\u+123\"]",
            "[\"a\nb\"]",
            "[1] 2",
            "[{1: 2}]",
            "[{\"a\"}]",
            "[{\"a\": 1,}]",
            "[inf]",
            "[-inf]",
            "[\"\\uä12\"]",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
        let deep = "[".repeat(100_000);
        assert!(parse(&deep).is_err());
    }
}
