//! Reads and writes JSON files.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::OrderedDocument;
use super::metadata::{self, Metadata};
use super::names::Spelling;
use super::nested::{Converter, ParsedNode};
use crate::cli::transfer::document::{Document, FormatError, check_level, level_of};

/// Parses JSON from which the comments have been removed already. A top-level field named `//` does not
/// become a key: it is returned as the metadata of an export if it is an object, and ignored otherwise. Further down,
/// such a field is ignored if it holds text.
pub(super) fn read(
    text: &str,
    converter: &mut Converter,
) -> Result<(Document, Option<Metadata>), FormatError> {
    let whole = check_syntax(text)?;
    if !whole.get().starts_with('{') {
        return Ok((converter.file(without_comment_fields(node(whole, 0)?))?, None));
    }

    let Fields(mut fields) = parse(whole.get())?;
    let comments: Vec<_> = fields.extract_if(.., |(name, _)| name == metadata::FIELD).collect();
    let metadata = comments.iter().map(|(_, comment)| comment.get()).find(|comment| comment.starts_with('{'));
    let metadata = metadata.map(metadata::parse).transpose()?;
    converter.spelling = Spelling::of(metadata.as_ref());
    let document = converter.file(without_comment_fields(directory(fields, 0)?))?;
    Ok((document, metadata))
}

/// Removes the fields named `//` that hold a text or a list of lines, which are comments by convention.
fn without_comment_fields(parsed: ParsedNode) -> ParsedNode {
    let is_comment = |name: &str, value: &ParsedNode| match value {
        _ if name != metadata::FIELD => false,
        ParsedNode::List(lines) => lines.iter().all(|line| matches!(line, ParsedNode::Text(_))),
        value => matches!(value, ParsedNode::Text(_)),
    };
    match parsed {
        ParsedNode::List(items) => ParsedNode::List(items.into_iter().map(without_comment_fields).collect()),
        ParsedNode::Map(fields) => {
            let mut kept = Vec::new();
            for (name, value) in fields {
                if !is_comment(&name, &value) {
                    kept.push((name, without_comment_fields(value)));
                }
            }
            ParsedNode::Map(kept)
        }
        scalar => scalar,
    }
}

/// Parses JSON without comments, in which no field has a special meaning.
pub(super) fn parse_value(text: &str) -> Result<ParsedNode, FormatError> {
    node(check_syntax(text)?, 0)
}

fn check_syntax(text: &str) -> Result<&RawValue, FormatError> {
    let whole: &RawValue = serde_json::from_str(text).map_err(|error| {
        let what = error.to_string();
        let hint = match text.trim_start().as_bytes().first() {
            _ if error.is_eof() => "; was the file cut off?",
            _ if what.starts_with("invalid escape") => r"; write a backslash as \\",
            _ if what.starts_with("control character") => r"; write a line break as \n, and a tab as \t",
            _ if what.starts_with("trailing characters") => "; the file should have a single value",
            Some(b'{' | b'[' | b'/' | b'#') => {
                "; JSON has commas between elements, texts in double quotes, comments after //, and no NaN"
            }
            _ => "; set --format if the file has another format",
        };
        FormatError::new(format_args!("not JSON: {error}{hint}"))
    })?;

    check_level(nesting(text))?;
    Ok(whole)
}

/// Returns how deeply objects and lists are nested in `text`, which must be valid JSON.
fn nesting(text: &str) -> usize {
    let mut level = 0_usize;
    let mut deepest = 0;
    let mut in_string = false;
    let mut is_escaped = false;
    for byte in text.bytes() {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => in_string = !in_string,
            b'{' | b'[' if !in_string => {
                level += 1;
                deepest = deepest.max(level);
            }
            b'}' | b']' if !in_string => level = level.saturating_sub(1),
            _ => {}
        }
    }
    deepest
}

/// Parses a JSON value whose syntax has been checked already. Each level is parsed separately from its raw
/// text, so that numbers keep their exact spelling and serde_json's recursion limit does not apply.
fn node(raw: &RawValue, level: usize) -> Result<ParsedNode, FormatError> {
    check_level(level)?;
    let text = raw.get();
    match text.as_bytes().first() {
        Some(b'{') => directory(parse::<Fields<'_>>(text)?.0, level),
        Some(b'[') => {
            let elements = parse::<Vec<&RawValue>>(text)?.into_iter().enumerate();
            let elements = elements.map(|(number, element)| {
                node(element, level + 1).map_err(|error| error.below(&number.to_string()))
            });
            Ok(ParsedNode::List(elements.collect::<Result<Vec<_>, _>>()?))
        }
        Some(b'"') => Ok(ParsedNode::Text(parse::<String>(text)?.into_bytes())),
        _ if text == "null" => Ok(ParsedNode::Null),
        _ => Ok(ParsedNode::Unquoted(text.to_owned())),
    }
}

fn directory(fields: Vec<(String, &RawValue)>, level: usize) -> Result<ParsedNode, FormatError> {
    let mut children = Vec::new();
    for (name, field) in fields {
        let child = node(field, level_of(&name, level)).map_err(|error| error.below(&name))?;
        children.push((name, child));
    }
    Ok(ParsedNode::Map(children))
}

fn parse<'a, T: Deserialize<'a>>(text: &'a str) -> Result<T, FormatError> {
    serde_json::from_str(text).map_err(|error| {
        let error = error.to_string();
        // Drop the line and column, because they refer to this fragment and not to the file. The callers add
        // the key to the error instead.
        let what = error.split(" at line ").next().unwrap_or_default();
        FormatError::new(format_args!("not JSON: {what}"))
    })
}

/// The unparsed fields of a JSON object, in file order. Unlike a map, this keeps duplicate names, so that
/// they can be reported.
pub(super) struct Fields<'a>(pub(super) Vec<(String, &'a RawValue)>);

impl<'de> Deserialize<'de> for Fields<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Object;

        impl<'de> Visitor<'de> for Object {
            type Value = Fields<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Fields<'de>, A::Error> {
                let mut fields = Vec::new();
                while let Some(field) = object.next_entry()? {
                    fields.push(field);
                }
                Ok(Fields(fields))
            }
        }

        deserializer.deserialize_map(Object)
    }
}

pub(super) fn write(
    document: &Document,
    metadata: Option<&Metadata>,
    lists: bool,
) -> Result<String, FormatError> {
    #[derive(Serialize)]
    struct WithMetadata<'a> {
        #[serde(flatten)]
        metadata: BTreeMap<&'a str, &'a Metadata>,
        #[serde(flatten)]
        keys: OrderedDocument<'a>,
    }

    let text = match (document, metadata) {
        (Document::Directory(children), Some(metadata)) => serde_json::to_string_pretty(&WithMetadata {
            metadata: [(metadata::FIELD, metadata)].into(),
            keys: OrderedDocument::map(children, lists)?,
        }),
        _ => serde_json::to_string_pretty(&OrderedDocument::new(document, lists)?),
    };
    Ok(text.expect("text, numbers and objects can be written as JSON") + "\n")
}

/// Replaces the comments and trailing commas in `text` with spaces. They are not standard JSON, but .NET, VS
/// Code and TypeScript accept them in configuration files.
///
/// Everything else keeps its line and column, so that later parse errors point to the right place.
pub(super) fn strip_comments(text: &str) -> Result<String, FormatError> {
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

    fn read(text: &str) -> Result<(Document, Option<Metadata>), FormatError> {
        super::read(text, &mut Converter::default())
    }

    fn values(text: &str) -> Vec<String> {
        let Document::Directory(children) = read(text).unwrap().0 else { panic!("{text}") };
        let text = |child| match child {
            Document::Value(bytes) => String::from_utf8(bytes).unwrap(),
            Document::Directory(_) => panic!("{text}"),
        };
        children.into_values().map(text).collect()
    }

    #[test]
    fn scalars_keep_their_spelling() {
        let typed = ["1.10", "1e3", "-0", "0.30000000000000004", "12345678901234567890123", "1E+2", "true"];
        assert_eq!(values(&format!("[{}]", typed.join(" , "))), typed);
        assert_eq!(values(r#"["\ud83d\ude00\u00e9\/", ""]"#), ["😀é/", ""]);
    }

    #[test]
    fn comments_are_not_keys() {
        let (document, metadata) = read(r#"{"a": "1", "//": "a comment"}"#).unwrap();
        assert_eq!(write(&document, None, false).unwrap(), "{\n  \"a\": \"1\"\n}\n");
        assert_eq!(metadata, None);
        let metadata = Metadata {
            index: Some(7),
            ttl: [("a".to_owned(), 30)].into(),
            omitted: vec!["b".to_owned()],
            renewed: Vec::new(),
        };
        let text = write(&document, Some(&metadata), true).unwrap();
        assert_eq!(read(&text).unwrap(), (document, Some(metadata)), "{text}");
        assert_eq!(read(r#"{"a": [{"//": "1", "//": ["2"]}]}"#), read(r#"{"a": [{}]}"#));
    }

    #[test]
    fn duplicate_names_are_rejected() {
        let error = read(r#"{"a": {"b": "1", "c": [], "b": "2"}}"#).unwrap_err();
        assert_eq!(error.at("/app"), "/app/a/b: occurs twice; remove one");
        assert!(read(r#"{"a": {"b": true}, "b": {"a": 1.5, "b": -1}, "c": {"a": "", "b": 1}}"#).is_ok());
    }

    #[test]
    fn brackets_in_strings_do_not_nest() {
        assert_eq!(nesting(r#"{"[\\\"[": [{}, "[["], "b": ["]"]}"#), 3);
    }

    #[test]
    fn errors_for_invalid_json_have_hints() {
        for (text, reason) in [
            ("{", "cut off"),
            (r#"{"a": "b"#, "cut off"),
            ("a: b", "--format"),
            (r#"{"a": 1 "b": 2}"#, "commas between elements"),
            ("# exported\n{}", "comments after //"),
            (r#"{"a": "C:\dir"}"#, r"write a backslash as \\"),
            ("{\"a\": \"b\nc\"}", r"write a line break as \n"),
            ("{}\n{}\n", "the file should have a single value"),
            (r#"{"a": "\ud800"}"#, "/a: not JSON: unexpected end of hex escape"),
        ] {
            let error = read(text).unwrap_err().at("/");
            assert!(error.contains(reason), "{text}: {error}");
        }
    }

    #[test]
    fn comments_and_trailing_commas_become_spaces() {
        for (text, expected) in [
            ("[1, // \"ä\n2,]", "[1,       \n2 ]"),
            ("{\"a\": 1, /* b\n*/ }//", "{\"a\": 1      \n   }  "),
            ("[1/*/*/2]", "[1     2]"),
            ("[[1,],{},]", "[[1 ],{} ]"),
        ] {
            assert_eq!(strip_comments(text).unwrap(), expected);
        }
    }

    #[test]
    fn strings_and_commas_without_a_value_stay() {
        for text in
            [r#"{"//": "http://a/*b*/", "\\": "\" // ,]"}"#, "[,]", "[1,,]", "{\"a\":,}", "\"a // b", "/"]
        {
            assert_eq!(strip_comments(text).unwrap(), text);
        }
        assert!(
            strip_comments("{}\n/* a").unwrap_err().at("/").starts_with("the comment in line 2 has no */")
        );
    }
}
