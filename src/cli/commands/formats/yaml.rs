//! YAML files.

use std::borrow::Cow;
use std::collections::HashMap;

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use saphyr_parser::{Event, Parser, ScalarStyle, StrInput, Tag};

use crate::cli::commands::document::{Children, Document, FormatError, check_level, children_of};

/// Maximum number of keys from aliases. Without a limit, a few lines of nested aliases could fill the memory.
const ALIASED_KEYS_MAX: usize = 1_000_000;

/// Base64 of `!!binary` values, with or without padding.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

pub(super) fn read(text: &str) -> Result<Option<Document>, FormatError> {
    let parser = Parser::new_from_str(text);
    let has_end = text.trim_end_matches([' ', '\t']).ends_with('\n');
    let open_end = (!has_end).then(|| text.chars().count());
    let mut reader = Reader { parser, open_end, line: 0, anchors: HashMap::new(), aliased_keys: 0 };
    let mut document = None;
    loop {
        match reader.next()? {
            Event::StreamEnd => return Ok(document),
            Event::StreamStart | Event::DocumentStart(_) | Event::DocumentEnd | Event::Nothing => {}
            // The parser returns an empty scalar for a document that has only comments.
            Event::Scalar(text, ScalarStyle::Plain, _, None) if text.is_empty() => {}
            _ if document.is_some() => {
                let reason = "the file has several documents, separated by ---; import them one by one";
                return Err(FormatError::new(reason));
            }
            event => document = Some(reader.node(event, 0)?),
        }
    }
}

/// Returns the way out of an error of the parser.
fn hint(info: &str) -> &'static str {
    if info.starts_with("unexpected character") {
        "; put a text that begins with it in quotes"
    } else if info.starts_with("mapping values are not allowed") {
        "; check the indentation, or put a text that contains a colon in quotes"
    } else {
        ""
    }
}

struct Reader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    /// Number of characters, if the last line has no line break.
    open_end: Option<usize>,
    /// Line where the last event starts.
    line: usize,
    /// Value of each anchor, with its number of keys.
    anchors: HashMap<usize, (Document, usize)>,
    /// Number of keys from aliases so far.
    aliased_keys: usize,
}

impl<'a> Reader<'a> {
    fn next(&mut self) -> Result<Event<'a>, FormatError> {
        match self.parser.next_event() {
            Some(Ok((mut event, span))) => {
                self.line = span.start.line();
                // The parser adds a line break to a block that the file ends without. In Kubernetes, Ansible and Spring, the
                // value has none.
                if let Event::Scalar(text, ScalarStyle::Literal | ScalarStyle::Folded, ..) = &mut event
                    && self.open_end == Some(span.end.index())
                    && text.ends_with('\n')
                {
                    text.to_mut().pop();
                }
                Ok(event)
            }
            Some(Err(error)) => {
                let (line, info) = (error.marker().line(), error.info());
                Err(FormatError::new(format_args!("not YAML: line {line}: {info}{}", hint(info))))
            }
            None => Ok(Event::StreamEnd),
        }
    }

    /// Reads the node that starts with `event`.
    fn node(&mut self, event: Event<'a>, level: usize) -> Result<Document, FormatError> {
        check_level(level)?;
        let (anchor, document) = match event {
            Event::Alias(anchor) => return self.alias(anchor),
            // A password, for example.
            Event::Scalar(text, ScalarStyle::Plain, 1.., None) if text.is_empty() => {
                return Err(FormatError::new(
                    "has a name after & but no value; put a text that begins with & in quotes",
                ));
            }
            Event::Scalar(text, style, anchor, tag) => (anchor, scalar(text, style, tag.as_deref())?),
            Event::SequenceStart(anchor, tag) => {
                check_tag(tag.as_deref())?;
                (anchor, self.list(level)?)
            }
            Event::MappingStart(anchor, tag) => {
                check_tag(tag.as_deref())?;
                (anchor, self.directory(level)?)
            }
            _ => return Err(FormatError::new("not YAML: a value is missing")),
        };
        if anchor > 0 {
            self.anchors.insert(anchor, (document.clone(), count(&document)));
        }
        Ok(document)
    }

    fn alias(&mut self, anchor: usize) -> Result<Document, FormatError> {
        let Some((document, keys)) = self.anchors.get(&anchor) else {
            return Err(FormatError::new("an alias refers to the value that contains it"));
        };
        self.aliased_keys += keys;
        if self.aliased_keys > ALIASED_KEYS_MAX {
            return Err(FormatError::new(format_args!("aliases repeat more than {ALIASED_KEYS_MAX} keys")));
        }
        Ok(document.clone())
    }

    fn list(&mut self, level: usize) -> Result<Document, FormatError> {
        let mut elements = Vec::new();
        loop {
            match self.next()? {
                Event::SequenceEnd => return Ok(Document::list(elements)),
                event => {
                    check_colon(&event).map_err(|error| error.below(&elements.len().to_string()))?;
                    let element = self.node(event, level + 1);
                    elements.push(element.map_err(|error| error.below(&elements.len().to_string()))?);
                }
            }
        }
    }

    fn directory(&mut self, level: usize) -> Result<Document, FormatError> {
        let (mut fields, mut merged) = (Vec::new(), Vec::new());
        loop {
            let (name, is_merge) = match self.next()? {
                Event::MappingEnd => break,
                Event::Scalar(name, style, _, tag) => {
                    check_tag(tag.as_deref())?;
                    let is_merge = style == ScalarStyle::Plain && name == "<<";
                    (trimmed(name, style), is_merge)
                }
                _ => {
                    return Err(FormatError::new(
                        "a name is a list or a mapping; it should be text, and a template such as {{ x }} needs quotes",
                    ));
                }
            };
            let line = self.line;
            let event = self.next()?;
            if self.line > line {
                check_colon(&event).map_err(|error| error.below(&name))?;
            }
            let child = self.node(event, level + 1).map_err(|error| error.below(&name))?;
            if is_merge {
                merged.push(child);
            } else {
                fields.push((name.into_owned(), child));
            }
        }
        let mut children = children_of(fields)?;
        for defaults in merged {
            merge(&mut children, defaults)?;
        }
        Ok(Document::Directory(children))
    }
}

/// Rejects a text that was meant as a mapping: `port:` is followed by a no-break space or the like, which comes from web
/// pages and does not end a name. On the line of its own name, such a text is a value: `phone: Tel.: 5`.
fn check_colon(event: &Event<'_>) -> Result<(), FormatError> {
    let Event::Scalar(text, ScalarStyle::Plain, ..) = event else { return Ok(()) };
    let is_wide = |next: char| next.is_whitespace() && !next.is_ascii();
    if text.split(':').skip(1).any(|after| after.starts_with(is_wide)) {
        return Err(FormatError::new(
            "a colon is followed by a no-break space; write a space, or put the text in quotes",
        ));
    }
    Ok(())
}

/// Merges a mapping, or a list of mappings, from the field `<<`. Existing fields take precedence.
fn merge(children: &mut Children, defaults: Document) -> Result<(), FormatError> {
    let mappings = match defaults.elements() {
        Some(elements) => elements.into_iter().cloned().collect(),
        None => vec![defaults],
    };
    for mapping in mappings {
        let Document::Directory(fields) = mapping else {
            return Err(FormatError::new("should be a mapping, or a list of mappings").below("<<"));
        };
        for (name, field) in fields {
            children.entry(name).or_insert(field);
        }
    }
    Ok(())
}

/// Returns a value as typed, or the decoded bytes of a `!!binary` value.
fn scalar(text: Cow<'_, str>, style: ScalarStyle, tag: Option<&Tag>) -> Result<Document, FormatError> {
    check_tag(tag)?;
    if tag.is_some_and(|tag| tag.suffix == "binary") {
        let encoded: String = text.split_ascii_whitespace().collect();
        let bytes = BASE64.decode(encoded);
        return bytes
            .map(Document::Value)
            .map_err(|error| FormatError::new(format_args!("not base64: {error}")));
    }
    Ok(Document::text(trimmed(text, style)))
}

/// Removes no-break spaces and the like around a plain scalar, which come from web pages. YAML removes only spaces and
/// tabs.
fn trimmed(text: Cow<'_, str>, style: ScalarStyle) -> Cow<'_, str> {
    if style == ScalarStyle::Plain && text.trim() != text { text.trim().to_owned().into() } else { text }
}

/// Rejects tags that change the meaning of a value, such as `!include`, `!vault` and `!!python/name:a.b`.
fn check_tag(tag: Option<&Tag>) -> Result<(), FormatError> {
    /// Types of YAML, whose values are stored as typed.
    const TYPES: [&str; 13] = [
        "binary",
        "bool",
        "float",
        "int",
        "map",
        "merge",
        "null",
        "omap",
        "pairs",
        "seq",
        "set",
        "str",
        "timestamp",
    ];
    let Some(tag) = tag else { return Ok(()) };
    let (handle, suffix) = (tag.handle.as_str(), tag.suffix.as_str());
    if (handle, suffix) == ("", "!") || tag.is_yaml_core_schema() && TYPES.contains(&suffix) {
        return Ok(());
    }
    let handle = if tag.is_yaml_core_schema() { "!!" } else { handle };
    Err(FormatError::new(format_args!("the tag {handle}{suffix} is not supported; write the value itself")))
}

/// Returns the number of keys in a document.
fn count(document: &Document) -> usize {
    match document {
        Document::Value(_) => 1,
        Document::Directory(children) => 1 + children.values().map(count).sum::<usize>(),
    }
}

pub(super) fn write(document: &Document, lists: bool) -> String {
    let mut text = String::new();
    match document {
        Document::Directory(children) if !children.is_empty() => block(&mut text, document, lists, 0),
        _ => inline(&mut text, document),
    }
    text
}

/// Appends the children of a directory, each on its own lines.
fn block(text: &mut String, document: &Document, lists: bool, level: usize) {
    if lists && let Some(elements) = document.elements() {
        for element in elements {
            indent(text, level);
            text.push('-');
            child(text, element, lists, level);
        }
        return;
    }
    let Document::Directory(children) = document else { return };
    for (name, document) in children {
        indent(text, level);
        if needs_no_quotes(name) {
            text.push_str(name)
        } else {
            quote(text, name)
        }
        text.push(':');
        child(text, document, lists, level);
    }
}

/// Appends the value after a name or a dash.
fn child(text: &mut String, document: &Document, lists: bool, level: usize) {
    if let Document::Directory(children) = document
        && !children.is_empty()
    {
        text.push('\n');
        return block(text, document, lists, level + 1);
    }
    text.push(' ');
    inline(text, document);
}

fn inline(text: &mut String, document: &Document) {
    match document {
        Document::Directory(_) => text.push_str("{}"),
        Document::Value(bytes) => match str::from_utf8(bytes) {
            Ok(value) => quote(text, value),
            Err(_) => {
                text.push_str("!!binary ");
                text.push_str(&BASE64.encode(bytes));
            }
        },
    }
    text.push('\n');
}

fn indent(text: &mut String, level: usize) {
    text.extend(std::iter::repeat_n("  ", level));
}

/// Returns whether all versions of YAML read a name without quotes as the same text.
fn needs_no_quotes(name: &str) -> bool {
    let is_part = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
    let special = ["y", "n", "yes", "no", "on", "off", "true", "false", "null"];
    name.starts_with(|first: char| first.is_ascii_alphabetic())
        && name.bytes().all(is_part)
        && !special.contains(&name.to_ascii_lowercase().as_str())
}

/// Appends a text in double quotes. YAML accepts the escapes of JSON there.
fn quote(text: &mut String, value: &str) {
    let json = serde_json::to_string(value).expect("text can be written as JSON");
    for character in json.chars() {
        match character {
            // Characters that are not printable in YAML, or that end a line.
            '\u{7f}'..='\u{9f}' | '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}' => {
                text.push_str(&format!("\\u{:04x}", character as u32));
            }
            _ => text.push(character),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str, path: &str) -> String {
        let mut document = &read(text).unwrap().unwrap();
        for name in path.split('/') {
            let Document::Directory(children) = document else { panic!("{path}: {document:?}") };
            document = children.get(name).unwrap_or_else(|| panic!("{path}: {document:?}"));
        }
        let Document::Value(value) = document else { panic!("{path}: {document:?}") };
        String::from_utf8(value.clone()).unwrap()
    }

    #[test]
    fn scalars_are_as_typed() {
        for typed in [
            "1.10",
            "0o755",
            "0755",
            "1e3",
            "yes",
            "null",
            "~",
            "2024-01-02",
            "1_000",
            "-0",
            "a#b",
            "12:30:45",
        ] {
            assert_eq!(at(&format!("a: {typed}  # comment\r\n"), "a"), typed);
        }
        assert_eq!(at("a:\nb: 1\n", "a"), "");
        assert_eq!(at("a: |\n  x: 1\n  y\nb: >-\n  two\n  lines\n", "a"), "x: 1\ny\n");
        // PyYAML, SnakeYAML and Go's package return the same values.
        for (typed, value) in [
            ("|\n  x", "x"),
            ("|\n  ä", "ä"),
            (">\n  x\n  y", "x y"),
            ("|+\n  x", "x"),
            ("|-\n  x", "x"),
            ("|\n  x\n  ", "x\n"),
            ("|\n  x\n# comment", "x\n"),
            ("|\n  x\nb: 1", "x\n"),
        ] {
            assert_eq!(at(&format!("a: {typed}"), "a"), value, "{typed}");
        }
        assert_eq!(at("8080: http\n", "8080"), "http");
        assert_eq!(at("port\u{a0}: 8080\u{a0}\n", "port"), "8080");
        assert_eq!(at("a: '\u{a0}'\n", "a"), "\u{a0}");
        assert_eq!(at("phone: Tel.:\u{a0}5\n", "phone"), "Tel.:\u{a0}5");
    }

    #[test]
    fn aliases_and_merges_are_followed() {
        let text = "base: &base {host: h, port: 1}\ntest:\n  <<: *base\n  port: 2\nlist:\n  <<: [*base, {user: u}]\nhost: &h x\nb: *h\n";
        for (path, value) in
            [("test/host", "h"), ("test/port", "2"), ("list/user", "u"), ("list/port", "1"), ("b", "x")]
        {
            assert_eq!(at(text, path), value, "{path}");
        }
    }

    #[test]
    #[ignore = "long"]
    fn nested_aliases_cannot_fill_the_memory() {
        let mut bomb = "a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n".to_owned();
        for level in 1..9 {
            let aliases = vec![format!("*a{}", level - 1); 10].join(", ");
            bomb.push_str(&format!("a{level}: &a{level} [{aliases}]\n"));
        }
        assert!(read(&bomb).unwrap_err().at("/").contains("aliases repeat more than"));
    }

    #[test]
    fn binary_values_survive_a_round_trip() {
        let document =
            Document::Directory([("a".to_owned(), Document::Value(b"\x89PNG\r\n\xff".to_vec()))].into());
        let text = write(&document, false);
        assert_eq!(text, "a: !!binary iVBORw0K/w==\n");
        assert_eq!(read(&text).unwrap().unwrap(), document);
        assert_eq!(read("a: !!binary |\n  iVBO\n  Rw0K/w\n").unwrap().unwrap(), document);
    }

    #[test]
    fn errors_for_unsupported_yaml_have_the_reason() {
        for (text, reason) in [
            ("a: 1\n---\na: 2\n", "several documents"),
            ("a: !vault x\n", "/a: the tag !vault is not supported"),
            ("? [a, b]\n: c\n", "a name is a list"),
            (
                "a: {{ b }}\n",
                "/a: a name is a list or a mapping; it should be text, and a template such as {{ x }} needs quotes",
            ),
            ("a: @b\n", "line 1: unexpected character: `@'; put a text that begins with it in quotes"),
            (
                "a: 1\n  b: 2\n",
                "line 2: mapping values are not allowed in this context; check the indentation",
            ),
            ("a: &secret\nb: 1\n", "/a: has a name after & but no value"),
            ("a: !!python/name:b.c\n", "/a: the tag !!python/name:b.c is not supported"),
            ("a: 1\na: 2\n", "/a: occurs twice"),
            ("a: b: c\n", "not YAML: line 1: "),
            ("a: \"x\n", "not YAML: line "),
            ("a: *b\n", "not YAML: line 1: "),
            ("a:\n  b:\u{a0}c\n", "/a: a colon is followed by a no-break space"),
            ("a:\n- b:\u{a0}c\n", "/a/0: a colon is followed by a no-break space"),
        ] {
            let error = read(text).unwrap_err().at("/");
            assert!(error.contains(reason), "{text}: {error}");
        }
        for text in ["---\na: 1\n...\n", "---\n# b\n---\na: 1\n---\n"] {
            assert_eq!(read(text).unwrap(), read("a: 1").unwrap(), "{text}");
        }
    }

    #[test]
    fn names_that_readers_interpret_differently_are_quoted() {
        let children =
            ["on", "port", "8080", "a b", "x-1"].map(|name| (name.to_owned(), Document::text("1")));
        let text = write(&Document::Directory(children.into()), false);
        assert_eq!(text, "\"8080\": \"1\"\n\"a b\": \"1\"\n\"on\": \"1\"\nport: \"1\"\nx-1: \"1\"\n");
    }
}
