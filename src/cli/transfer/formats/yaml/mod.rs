//! Reads and writes YAML files.
//!
//! In YAML, an *anchor* (`&name`) labels a value, an *alias* (`*name`) repeats it, and a *merge* (`<<`)
//! copies the fields of one mapping into another. The parser only yields a stream of events, so this module
//! resolves all three itself. Start reading at [`read`], which takes these steps:
//!
//! ```text
//!   text ─► events ─► events of one document ─► YamlNode (aliases and merges resolved) ─► ParsedNode ─► Document
//! ```
//!
//! Names are kept exactly as they appear in the file, because a merge compares whole names. They become
//! the names of keys only after all merges.

mod indentation;
mod writer;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::num::NonZeroUsize;
use std::rc::Rc;

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use saphyr_parser::{Event, ParseOptions, Parser, ScalarStyle, Tag};

use super::nested::{Converter, ParsedNode};
use super::{FilePart, select_document};
use crate::base::model::key::KEY_PARTS_MAX;
use crate::cli::transfer::document::{Document, FormatError, check_level, level_of};

pub(super) use writer::{write, write_json};

/// The maximum number of keys that the aliases in a document may expand to. Without a limit, a few lines of
/// nested aliases could exhaust the memory.
const ALIASED_KEYS_MAX: usize = 1_000_000;
/// The maximum total size of the names and values that the aliases in a document may expand to.
const ALIASED_BYTES_MAX: usize = 256 << 20;

/// The base64 codec for `!!binary` values. It accepts input with or without padding.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// The parser's events for one YAML document, each with the number of the line where it starts.
type Events<'a> = Vec<(Event<'a>, usize)>;

/// Parses a YAML file. If it contains several documents, `number` selects one, counted from 1. Returns `None`
/// if the file contains only comments.
pub(super) fn read(
    text: &str,
    number: Option<NonZeroUsize>,
    converter: &mut Converter,
) -> Result<Option<Document>, FormatError> {
    parse_file(text, number)?.map(|parsed| converter.file(parsed)).transpose()
}

/// Like [`read`], but does not convert the values into keys.
pub(super) fn parse_file(
    text: &str,
    number: Option<NonZeroUsize>,
) -> Result<Option<ParsedNode>, FormatError> {
    let indented;
    let parts = match parse(text) {
        Ok(parts) => parts,
        Err(error) => {
            // The parser is stricter about indentation than many other tools, so repair it and retry.
            indented = indentation::repair(text).ok_or(error)?;
            parse(&indented)?
        }
    };

    let Some(events) = select_document(parts, number)? else { return Ok(None) };
    let mut reader = EventReader {
        events: events.into_iter(),
        line: 0,
        anchors: HashMap::new(),
        aliased: ExpandedSize::default(),
    };
    let event = reader.next();
    let root = reader.node(event, 0)?;
    root.parsed(0).map(Some)
}

/// Runs the YAML parser over `text`, and groups its events by document. Empty documents are left out.
fn parse(text: &str) -> Result<Vec<FilePart<Events<'_>>>, FormatError> {
    // If the file does not end with a line break, `open_end` is the position of its end.
    let ends_with_newline = text.trim_end_matches([' ', '\t']).ends_with('\n');
    let open_end = if ends_with_newline { None } else { Some(text.chars().count()) };

    let mut parts = Vec::new();
    let mut events = Events::new();
    // `check_level` has the better message, so let it refuse first.
    let options = ParseOptions::default().max_block_depth(KEY_PARTS_MAX + 2);
    for parsed in Parser::new_from_str_with_options(text, options) {
        let (mut event, span) = parsed.map_err(|error| {
            let line = error.marker().line();
            let info = error.info();
            FormatError::new(format_args!("not YAML: line {line}: {info}{}", hint(info)))
        })?;
        match &mut event {
            Event::StreamStart | Event::StreamEnd | Event::DocumentStart(_) | Event::Nothing => continue,
            // The parser returns an empty scalar for a document that has only comments.
            Event::Scalar(text, ScalarStyle::Plain, _, None) if text.is_empty() && events.is_empty() => {
                continue;
            }
            Event::DocumentEnd => {
                if let Some(&(_, line)) = events.first() {
                    parts.push(FilePart { line, content: std::mem::take(&mut events) });
                }
                continue;
            }
            // If the file ends inside a `|` or `>` block without a final line break, the parser adds one to
            // the value. Remove it, to get the same value as Kubernetes, Ansible and Spring.
            Event::Scalar(text, ScalarStyle::Literal | ScalarStyle::Folded, ..)
                if open_end == Some(span.end.index()) && text.ends_with('\n') =>
            {
                text.to_mut().pop();
            }
            _ => {}
        }
        events.push((event, span.start.line()));
    }
    Ok(parts)
}

/// Returns advice to append to the parser's error message `info`, or an empty string if there is none.
fn hint(info: &str) -> &'static str {
    if info.starts_with("unexpected character") {
        "; put a text that begins with it in quotes"
    } else if info.starts_with("mapping values are not allowed") {
        "; check the indentation, or put a text that contains a colon in quotes"
    } else if info.starts_with("found unprintable character") {
        "; remove it, or write it in double quotes as an escape such as \\u001b"
    } else {
        ""
    }
}

/// Builds a tree of nodes from the parser's events for one document.
struct EventReader<'a> {
    events: std::vec::IntoIter<(Event<'a>, usize)>,
    /// Line where the last event starts.
    line: usize,
    /// The values with an anchor (`&name`) so far, by the ID that the parser gave the anchor. IDs start at 1.
    anchors: HashMap<usize, YamlNode>,
    /// The total size that the aliases read so far expand to.
    aliased: ExpandedSize,
}

impl<'a> EventReader<'a> {
    fn next(&mut self) -> Event<'a> {
        let Some((event, line)) = self.events.next() else { return Event::StreamEnd };
        self.line = line;
        event
    }

    /// Reads the node that starts with `event`.
    fn node(&mut self, event: Event<'a>, level: usize) -> Result<YamlNode, FormatError> {
        check_level(level)?;
        let (anchor, node) = match event {
            Event::Alias(anchor) => return self.alias(anchor, level),
            // An anchor without a value is probably an unquoted string that begins with `&`, such as a
            // password.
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
                (anchor, self.mapping(level)?)
            }
            _ => return Err(FormatError::new("not YAML: a value is missing")),
        };
        if anchor > 0 {
            self.anchors.insert(anchor, node.clone());
        }
        Ok(node)
    }

    /// Returns the value that an alias refers to, and counts its size against the limits for aliases.
    fn alias(&mut self, anchor: usize, level: usize) -> Result<YamlNode, FormatError> {
        let Some(node) = self.anchors.get(&anchor) else {
            return Err(FormatError::new(
                "an alias refers to the value that contains it, or to another document",
            ));
        };

        let size = node.size();
        check_level(level + size.levels)?;
        self.aliased.keys += size.keys;
        self.aliased.bytes += size.bytes;
        if self.aliased.keys > ALIASED_KEYS_MAX || self.aliased.bytes > ALIASED_BYTES_MAX {
            let mebibytes = ALIASED_BYTES_MAX >> 20;
            let reason = format_args!("aliases repeat more than {ALIASED_KEYS_MAX} keys or {mebibytes} MiB");
            return Err(FormatError::new(reason));
        }
        Ok(node.clone())
    }

    fn list(&mut self, level: usize) -> Result<YamlNode, FormatError> {
        let mut elements = Vec::new();
        loop {
            match self.next() {
                Event::SequenceEnd => return Ok(YamlNode::List(elements.into())),
                event => {
                    let element = check_colon(&event).and_then(|()| self.node(event, level + 1));
                    elements.push(element.map_err(|error| error.below(&elements.len().to_string()))?);
                }
            }
        }
    }

    fn mapping(&mut self, level: usize) -> Result<YamlNode, FormatError> {
        let mut fields = Vec::new();
        let mut merged = Vec::new();
        loop {
            let event = self.next();
            if event == Event::MappingEnd {
                return YamlNode::mapping(fields, &merged);
            }

            let is_merge = is_merge(&event);
            let name = self.name(event, level)?;
            let line = self.line;
            let event = self.next();
            if self.line > line {
                check_colon(&event).map_err(|error| error.below(&name))?;
            }
            let child = self.node(event, level + 1).map_err(|error| error.below(&name))?;
            if is_merge {
                merged.push(child);
            } else {
                fields.push((name, child));
            }
        }
    }

    /// Reads the name of a field in a mapping. Just like a value, a name may have an anchor or be an alias.
    fn name(&mut self, event: Event<'a>, level: usize) -> Result<String, FormatError> {
        match self.node(event, level + 1)? {
            YamlNode::Unquoted(name) => Ok(name.to_string()),
            YamlNode::Value(name) => {
                String::from_utf8(name.to_vec()).map_err(|_| FormatError::new("a name is not UTF-8"))
            }
            YamlNode::List(_) | YamlNode::Mapping(_) => Err(FormatError::new(
                "a name is a list or a mapping; it should be text, and a template such as {{ x }} needs quotes",
            )),
        }
    }
}

/// Returns whether a field name is YAML's merge key `<<`. If it is quoted or tagged with `!!str`, it is an
/// ordinary name.
fn is_merge(name: &Event<'_>) -> bool {
    let Event::Scalar(name, ScalarStyle::Plain, _, tag) = name else { return false };
    name == "<<" && tag.as_ref().is_none_or(|tag| tag.suffix == "merge")
}

/// Rejects an unquoted string in which a colon is followed by non-ASCII white space, such as a no-break space
/// copied from a web page. It looks like the mapping `port: 80`, but YAML reads it as a single string.
///
/// Callers skip this check for a value on the same line as its name, as in `phone: Tel.: 5`, because no
/// mapping can be meant there.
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

/// Converts a YAML scalar into a node, keeping its original spelling. Only `!!binary` values are decoded.
fn scalar(text: Cow<'_, str>, style: ScalarStyle, tag: Option<&Tag>) -> Result<YamlNode, FormatError> {
    check_tag(tag)?;
    if tag.is_some_and(|tag| tag.suffix == "binary") {
        let encoded: String = text.split_ascii_whitespace().collect();
        let bytes = BASE64.decode(encoded);
        return bytes
            .map(|bytes| YamlNode::Value(bytes.into()))
            .map_err(|error| FormatError::new(format_args!("not base64: {error}")));
    }

    // An explicit tag takes precedence over quoting: `!!str null` is text, and `!!null ""` is null.
    let is_text = match tag {
        Some(tag) => !matches!(tag.suffix.as_str(), "null" | "bool" | "int" | "float"),
        None => style != ScalarStyle::Plain,
    };
    let text = trimmed(text, style);
    if is_text { Ok(YamlNode::Value(text.as_bytes().into())) } else { Ok(YamlNode::Unquoted(text.into())) }
}

/// Trims Unicode white space around an unquoted scalar, such as no-break spaces copied from a web page. YAML
/// itself trims only spaces and tabs.
fn trimmed(text: Cow<'_, str>, style: ScalarStyle) -> Cow<'_, str> {
    if style == ScalarStyle::Plain && text.trim() != text { text.trim().to_owned().into() } else { text }
}

/// Rejects tags that change the meaning of a value, such as `!include`, `!vault` and `!!python/name:a.b`.
fn check_tag(tag: Option<&Tag>) -> Result<(), FormatError> {
    /// The tags of YAML's standard types, which are safe to accept.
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
    let handle = tag.handle.as_str();
    let suffix = tag.suffix.as_str();
    if (handle, suffix) == ("", "!") || tag.is_yaml_core_schema() && TYPES.contains(&suffix) {
        return Ok(());
    }
    let handle = if tag.is_yaml_core_schema() { "!!" } else { handle };
    Err(FormatError::new(format_args!("the tag {handle}{suffix} is not supported; write the value itself")))
}

/// Name and value in a mapping.
type Field = (String, YamlNode);

/// A YAML value. Its content is reference-counted, so that an alias (`*name`) need not copy the value it
/// refers to.
#[derive(Clone)]
enum YamlNode {
    /// Text or bytes, such as a value in quotes.
    Value(Rc<[u8]>),
    /// A value whose spelling decides whether it is null, a number, a bool or text.
    Unquoted(Rc<str>),
    List(Rc<[YamlNode]>),
    Mapping(Rc<[Field]>),
}

/// Two nodes are equal if importing them gives the same result. So `a` equals `"a"`, but `null` differs from
/// `"null"`.
impl PartialEq for YamlNode {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Value(left), Self::Value(right)) => left == right,
            (Self::Unquoted(left), Self::Unquoted(right)) => {
                left == right || (is_null(left) && is_null(right))
            }
            (Self::Value(bytes), Self::Unquoted(text)) | (Self::Unquoted(text), Self::Value(bytes)) => {
                !is_null(text) && **bytes == *text.as_bytes()
            }
            (Self::List(left), Self::List(right)) => left == right,
            (Self::Mapping(left), Self::Mapping(right)) => left == right,
            _ => false,
        }
    }
}

/// Whether a value without quotes is one of YAML's spellings of null.
fn is_null(text: &str) -> bool {
    matches!(text, "" | "~" | "null" | "Null" | "NULL")
}

/// Size of a node with all nodes below it.
#[derive(Clone, Copy, Default)]
struct ExpandedSize {
    keys: usize,
    /// Bytes of names and values.
    bytes: usize,
    /// The depth of nesting below the node, which is 0 for a scalar.
    levels: usize,
}

impl YamlNode {
    /// Builds a mapping from its own `fields` and from `merged`, the values of its `<<` merge keys. Its own
    /// fields take precedence. Fails if two merge keys supply different values for the same field.
    fn mapping(mut fields: Vec<Field>, merged: &[Self]) -> Result<Self, FormatError> {
        let own: BTreeSet<&str> = fields.iter().map(|(name, _)| name.as_str()).collect();
        let mut inherited = Vec::new();
        let mut earlier = BTreeMap::<&str, &Self>::new();
        for defaults in merged {
            let mut new = defaults.merged_fields()?;
            new.retain(|(name, _)| !own.contains(name.as_str()));
            for field @ (name, node) in &new {
                match earlier.get(name.as_str()) {
                    None => inherited.push((*field).clone()),
                    Some(other) if *other == node => {}
                    // Tools disagree about this case, so do not guess: Spring uses the first value, and
                    // Ansible the last.
                    Some(_) => {
                        let reason =
                            "has different values from two <<; write <<: [*a, *b], where a takes precedence";
                        return Err(FormatError::new(reason).below(name));
                    }
                }
            }
            earlier.extend(new.iter().map(|(name, node)| (name.as_str(), node)));
        }
        fields.append(&mut inherited);
        Ok(Self::Mapping(fields.into()))
    }

    /// Returns the fields that this node supplies as the value of a `<<` merge key. It must be a mapping or a
    /// list of mappings. In a list, earlier mappings take precedence.
    fn merged_fields(&self) -> Result<Vec<&Field>, FormatError> {
        let mappings = match self {
            Self::List(elements) => elements,
            _ => std::slice::from_ref(self),
        };
        let mut merged = Vec::new();
        let mut names = BTreeSet::new();
        for mapping in mappings {
            let Self::Mapping(fields) = mapping else {
                return Err(FormatError::new("should be a mapping, or a list of mappings").below("<<"));
            };
            merged.extend(fields.iter().filter(|(name, _)| !names.contains(name)));
            names.extend(fields.iter().map(|(name, _)| name));
        }
        Ok(merged)
    }

    fn size(&self) -> ExpandedSize {
        let add = |size: ExpandedSize, name: &str, child: &Self| {
            let child = child.size();
            ExpandedSize {
                keys: size.keys + child.keys,
                bytes: size.bytes + name.len() + child.bytes,
                levels: size.levels.max(child.levels + 1),
            }
        };
        let own = ExpandedSize { keys: 1, ..ExpandedSize::default() };
        match self {
            Self::Value(value) => ExpandedSize { bytes: value.len(), ..own },
            Self::Unquoted(text) => ExpandedSize { bytes: text.len(), ..own },
            Self::List(elements) => elements.iter().fold(own, |size, element| add(size, "", element)),
            Self::Mapping(fields) => fields.iter().fold(own, |size, (name, child)| add(size, name, child)),
        }
    }

    /// Converts the node into the representation that YAML shares with JSON and TOML. `level` is the node's
    /// nesting depth in the file.
    fn parsed(&self, level: usize) -> Result<ParsedNode, FormatError> {
        check_level(level)?;
        let child =
            |name: &str, node: &Self| node.parsed(level_of(name, level)).map_err(|error| error.below(name));
        match self {
            Self::Value(value) => Ok(ParsedNode::Text(value.to_vec())),
            Self::Unquoted(text) if is_null(text) => Ok(ParsedNode::Null),
            Self::Unquoted(text) => Ok(ParsedNode::Unquoted(text.to_string())),
            Self::List(elements) => {
                let mut items = Vec::new();
                for (number, element) in elements.iter().enumerate() {
                    items.push(child(&number.to_string(), element)?);
                }
                Ok(ParsedNode::List(items))
            }
            Self::Mapping(fields) => {
                let mut children = Vec::new();
                for (name, node) in fields.iter() {
                    children.push((name.clone(), child(name, node)?));
                }
                Ok(ParsedNode::Map(children))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Option<Document>, FormatError> {
        super::read(text, None, &mut Converter::default())
    }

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
    fn scalars_keep_their_spelling() {
        for typed in ["1.10", "0o755", "0755", "1e3", "yes", "2024-01-02", "1_000", "-0", "a#b", "12:30:45"] {
            assert_eq!(at(&format!("a: {typed}  # comment\r\n"), "a"), typed);
        }
        assert_eq!(at("a: ''\nb: 1\n", "a"), "");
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
    fn merges_compare_names_as_typed() {
        for (merged, written_out) in [
            ("<<: {a/b: 1, a/c: 2}\na/c: 3", "a: {b: 1, c: 3}"),
            ("<<: [{a/b: 1}, {a/b: 2, a/c: 3}]", "a: {b: 1, c: 3}"),
            ("<<: {<<: {a/b: 1}, a/c: 2}\na: {d: 3}", "a: {b: 1, c: 2, d: 3}"),
            ("<<: {a: {b: 1}}\na: {c: 2}", "a: {c: 2}"),
            ("<<: {0: {a: 1}, 1: b}", "[{a: 1}, b]"),
            ("<<: {a: 1, b: 2}\n<<: {a: 1, b: 3, c: 4}\nb: 5", "{a: 1, b: 5, c: 4}"),
            ("<<: {a: x, b: 1}\n<<: {a: 'x'}\nb: ~", "a: x"),
            ("!!str <<: {a: 1}", "'<<': {a: 1}"),
        ] {
            assert_eq!(read(merged).unwrap(), read(written_out).unwrap(), "{merged}");
        }
    }

    #[test]
    fn names_may_have_anchors_and_be_aliases() {
        assert_eq!(at("&main primary: db1\nactive: *main\n", "active"), "primary");
        assert_eq!(at("a: &name port\nb:\n  *name : 80\n", "b/port"), "80");
    }

    #[test]
    fn lines_in_brackets_and_quotes_need_no_indentation() {
        for (text, on_one_line) in [
            ("a:\n  b: [\n    \"c\",\n    'd'\n  ]\n  e: 1\n", "a: {b: [c, d], e: 1}"),
            ("a: [\nb, # c\n\t[d]\n]\ne: |\n  [\n  f", "{a: [b, [d]], e: \"[\\nf\"}"),
            ("- a: {\n  \"b\": 1\n}\n- 2\n", "[{a: {b: 1}}, 2]"),
            ("a:\n  b: \"c\nd\n\ne\"\n", "a: {b: \"c d\\ne\"}"),
        ] {
            assert_eq!(read(text).unwrap(), read(on_one_line).unwrap(), "{text}");
        }
        let error = read("a: [\n'b'\n]\nc: @d\n").unwrap_err().at("/");
        assert!(error.contains("line 4: unexpected character"), "{error}");
    }

    #[test]
    fn a_number_chooses_among_documents() {
        let text = "# a\n---\na: 1\n---\n---\na: !vault x\n---\na: 3\n";
        let chosen = |number| {
            super::read(text, NonZeroUsize::new(number), &mut Converter::default())
                .map_err(|error| error.at("/"))
        };
        assert_eq!(chosen(1), Ok(read("a: 1").unwrap()));
        assert_eq!(chosen(3), Ok(read("a: 3").unwrap()));
        assert!(chosen(0).unwrap_err().contains("begin in the lines 3, 6, 8; choose one"));
        assert_eq!(chosen(4).unwrap_err(), "--document is 4, but the file has 3 documents");
    }

    #[test]
    fn aliases_cannot_repeat_a_large_value_without_limit() {
        let text = format!(
            "a: &a {}\nb: &b [{}]\nc: [{}]\n",
            "x".repeat(10_000),
            "*a,".repeat(200),
            "*b,".repeat(200)
        );
        assert!(read(&text).unwrap_err().at("/").contains("keys or 256 MiB"));
    }

    #[test]
    fn long_names_survive_a_round_trip() {
        let field = |name: String, child| Document::Directory([(name, child)].into());
        let document = field("a".repeat(1025), field("\u{1}".repeat(200), Document::text("1")));
        assert_eq!(read(&write(&document, false)).unwrap(), Some(document));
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
    fn the_depth_is_limited_as_for_keys() {
        let nested = |levels| String::from_iter((0..levels).map(|level| format!("{:level$}a:\n", "")));
        // The stack of a test is smaller than that of the main thread.
        let thread = std::thread::Builder::new().stack_size(8 << 20).spawn(move || {
            assert!(read(&nested(KEY_PARTS_MAX)).is_ok());
            let error = read(&nested(KEY_PARTS_MAX + 1)).unwrap_err().at("/");
            assert!(error.contains("the maximum for a key"), "{error}");
        });
        thread.unwrap().join().unwrap();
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
            ("a: 1\na:\n", "/a: occurs twice"),
            ("<<: {a: 1, a: 2}\n", "/a: occurs twice"),
            ("<<: {a: 1}\n<<: {a: 2}\n", "/a: has different values from two <<"),
            ("<<: [a]\n", "/<<: should be a mapping"),
            ("a: &a [*a]\n", "/a/0: an alias refers to the value that contains it"),
            ("a: b: c\n", "not YAML: line 1: "),
            ("a: \"x\n", "not YAML: line "),
            ("a: *b\n", "not YAML: line 1: "),
            ("a: \"\u{1b}[1m\"\n", "line 1: found unprintable character; remove it, or write it"),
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
