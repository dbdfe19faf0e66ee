//! Converts between the file formats of `export` and `import` and a [`Document`], which is a tree of names
//! and values.
//!
//! ```text
//!   import   bytes ─► encoding ─► dumps (of etcd and Consul), or json, toml, yaml, env, properties ─► Document
//!   export   Document ─► json, toml, yaml, env, properties
//! ```
//!
//! Services read the values of a store as text. Numbers, dates and booleans therefore keep the exact spelling
//! that they have in the file, such as `1.10`, `0o755` or `yes`. [`nested`] explains where this differs from
//! loading the same file as an application's settings. With `--entries`, values are stored as JSON instead: see [`entries`].
//!
//! [`names`] converts between the names in a file and those of keys.
//!
//! Start reading at [`read_selected`] and [`write()`], which dispatch to one module per format.

mod dumps;
mod encoding;
mod entries;
mod env;
mod json;
mod metadata;
mod names;
mod nested;
#[cfg(feature = "cli")]
pub(crate) mod plain;
mod properties;
mod secrets;
mod toml;
mod variables;
mod yaml;

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::path::Path;

use serde::{Serialize, Serializer};

use super::document::{Children, Document, Expansion, FormatError, in_order};
use crate::cli::args::TextFormat;
use crate::cli::output::count;
use crate::cli::terminal::list;
use names::Spelling;
use nested::Converter;

pub(crate) use encoding::decode;
pub(crate) use entries::write as write_entries;
pub(crate) use metadata::Metadata;
pub(crate) use secrets::mark as mark_secrets;
pub(crate) use variables::{ExportedVariables, adapt as adapt_variables, default_prefix};

/// The result of parsing a file for an import.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct FileContent {
    /// The keys in the file, or `None` if the file is empty or contains only comments.
    pub(crate) document: Option<Document>,
    /// The TTLs and the index of the store that the file was exported from. Only files written by
    /// `export --all` and dumps of etcd's v2 API contain them.
    pub(crate) metadata: Option<Metadata>,
    /// Messages for the user, for example that the file was read as a dump, or that keys were omitted.
    pub(crate) notes: Vec<String>,
    /// What the file contains, but the store cannot hold. An import needs `--partial` to leave it out.
    pub(crate) losses: Vec<String>,
    /// The keys that the file names with `null` or no value. They are not in `document`.
    pub(crate) without_value: BTreeSet<String>,
    /// The keys that the file writes as lists. In `document`, they look like maps with numbers as names.
    pub(crate) lists: BTreeSet<String>,
    /// The paths of the values that the file marks as secret.
    pub(crate) secrets: BTreeSet<String>,
    /// The values that repeat other values of the file, in the order of the file.
    pub(crate) expansions: Vec<Expansion>,
    /// Set if the file shows signs of being incomplete.
    pub(crate) incompleteness: Option<Incompleteness>,
    /// If the file is a dump of only one key or subdirectory within the import's target directory, this is
    /// that key. `--prune` removes nothing outside of it.
    pub(crate) scope: Option<String>,
    /// Whether the key names were derived from variables such as `APP__DB__URL`. Such names have lost their
    /// original case, and the difference between `-` and `_`.
    pub(crate) has_variable_names: bool,
    /// Whether the file is a dump of etcd or Consul, which has the names of keys as they are stored.
    pub(crate) is_dump: bool,
}

/// A suspicion that a file is incomplete, with the reason to show to the user. Unless `--complete` is given,
/// an import of such a file refuses changes that could lose data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Incompleteness {
    /// Keys may be missing.
    MissingKeys(&'static str),
    /// The values may have been left out of the file, and some keys may be missing as well.
    MissingValues(&'static str),
    /// The file itself says that it lacks keys.
    Truncated(&'static str),
}

impl Incompleteness {
    pub(crate) const NO_KEYS: Self = Self::MissingKeys("it has no keys, as a dump with a mistyped prefix");
}

/// The command-line flags that select which part of a file is imported, and how.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Selection<'a> {
    /// Which document to read from a YAML or .properties file that contains several, counted from 1.
    pub(crate) document: Option<NonZeroUsize>,
    /// Prefix of the variables in a .env file.
    pub(crate) env_prefix: Option<&'a str>,
    /// Whether each top-level item becomes one JSON value.
    pub(crate) as_entries: bool,
}

/// Parses a whole file for a purpose other than an import, such as configuring a server. Unlike in an import,
/// `null` in a list is skipped rather than rejected.
#[cfg(any(test, feature = "cli"))]
pub(crate) fn read(text: &str, format: TextFormat, key: &str) -> Result<FileContent, FormatError> {
    read_with(text, format, key, Selection::default(), &mut Converter::default())
}

/// Parses the part of a file that `selection` chooses, for an import into the directory `key`.
pub(crate) fn read_selected(
    text: &str,
    format: TextFormat,
    key: &str,
    selection: Selection<'_>,
) -> Result<FileContent, FormatError> {
    let mut converter = Converter::default();
    let mut content = read_with(text, format, key, selection, &mut converter)?;
    converter.check_lists()?;
    content.notes.extend(converter.notes(key));
    content.without_value = converter.null_keys(key);
    content.lists = converter.list_keys(key);
    content.secrets = secrets::read(text, format, selection.as_entries, converter.spelling);
    Ok(content)
}

/// Parses the selected part of a file with the parser for `format`. Warnings about individual keys are
/// collected in `converter`.
fn read_with(
    text: &str,
    format: TextFormat,
    key: &str,
    selection: Selection<'_>,
    converter: &mut Converter,
) -> Result<FileContent, FormatError> {
    if selection.document.is_some() && !matches!(format, TextFormat::Yaml | TextFormat::Properties) {
        return Err(FormatError::new(
            "only YAML and .properties files have several documents; remove --document",
        ));
    }
    if selection.env_prefix.is_some() && format != TextFormat::Env {
        return Err(FormatError::new("--env-prefix is for .env files; remove it, or set --format env"));
    }

    if text.trim().is_empty() {
        return Ok(FileContent::default());
    }
    if text.trim_start().starts_with("```") {
        let reason = "it begins with ```, as code in Markdown does; remove that line and the ``` at the end";
        return Err(FormatError::new(reason));
    }

    // JSON has its metadata in a field.
    let metadata = if format == TextFormat::Json { None } else { metadata::from_comments(text)? };
    converter.spelling = Spelling::of(metadata.as_ref());

    let plain = |document| FileContent { document, ..FileContent::default() };
    let content = match format {
        _ if selection.as_entries => entries::read(text, format, selection.document).map(plain),
        TextFormat::Json => read_json(text, key, converter),
        TextFormat::Toml => toml::read(text, converter).map(plain),
        TextFormat::Yaml => yaml::read(text, selection.document, converter).map(plain),
        TextFormat::Env => env::read(text, selection.env_prefix, converter.spelling),
        TextFormat::Properties => properties::read(text, selection.document, converter.spelling).map(plain),
    };

    // A no-break space looks like a normal space, so point it out as a possible cause of the error.
    let content = content.map_err(|error| match text.lines().position(|line| line.contains('\u{a0}')) {
        Some(line) => error.and(format_args!("; line {} has a no-break space instead of a space", line + 1)),
        None => error,
    })?;
    if let Some(Document::Value(_)) = content.document {
        let reason =
            "the file has a single value instead of names with values; use `spinney set` for a single value";
        return Err(FormatError::new(reason));
    }

    // Look for signs of truncation. Truncated JSON fails to parse, but the other formats consist of lines and
    // remain valid if the last lines are missing.
    if format == TextFormat::Json {
        return Ok(content);
    }
    let incompleteness = metadata::lacks_end(text).then_some(Incompleteness::MissingKeys(
        "it lacks the last line that `export --all` wrote, as a file that was cut off",
    ));
    if selection.as_entries && metadata.is_some() {
        return Err(FormatError::new(
            "`export --all` has written this file, so its values are encoded already; remove --entries",
        ));
    }
    Ok(FileContent { metadata, incompleteness, ..content })
}

/// Parses a JSON file, which is either a dump of etcd or Consul, or an ordinary tree of names and values.
fn read_json(text: &str, key: &str, converter: &mut Converter) -> Result<FileContent, FormatError> {
    let text = json::strip_comments(text)?;
    if text.trim().is_empty() {
        return Ok(FileContent::default());
    }
    if let Some(dump) = dumps::recognise(&text, key) {
        return dump.map(|content| FileContent { is_dump: true, ..content });
    }
    let (document, metadata) = json::read(&text, converter)?;
    Ok(FileContent { document: Some(document), metadata, ..FileContent::default() })
}

/// Formats `document` and `metadata`. With `lists`, a directory with the children 0, 1, 2 and so on becomes a
/// list.
pub(crate) fn write(
    document: &Document,
    metadata: Option<&Metadata>,
    format: TextFormat,
    lists: bool,
) -> Result<String, FormatError> {
    let spelling = Spelling::of(metadata);
    let in_file = || spelling.for_file(document, format);
    let (comments, text) = match (format, document) {
        (TextFormat::Json, _) => return json::write(&in_file(), metadata, lists),
        (TextFormat::Toml, _) => (String::new(), toml::write(&in_file(), lists)?),
        (TextFormat::Yaml, _) => (String::new(), yaml::write(&in_file(), lists)),
        (TextFormat::Properties, _) => (String::new(), properties::write(&in_file())?),
        (TextFormat::Env, Document::Directory(children)) => {
            let variables = ExportedVariables::flat(children, spelling)?;
            (variables.comments(), env::write(&variables.values)?)
        }
        (TextFormat::Env, Document::Value(_)) => Default::default(),
    };
    Ok(metadata::assemble_file(metadata, &comments, &text))
}

/// Formats `variables` as a .env file. Their common `prefix` is recorded in a comment, so that `import` can
/// turn the names back into paths.
pub(crate) fn write_variables(
    variables: &ExportedVariables,
    metadata: Option<&Metadata>,
    prefix: &str,
) -> Result<String, FormatError> {
    let comments = variables::to_comment(prefix) + &variables.comments();
    Ok(metadata::assemble_file(metadata, &comments, &env::write(&variables.values)?))
}

/// Returns whether the format can represent values that are not UTF-8.
pub(crate) fn supports_bytes(format: TextFormat) -> bool {
    format == TextFormat::Yaml
}

/// Infers the format from a file's name. For `-`, which means stdin, it assumes JSON, the default format of
/// `export`.
pub(crate) fn from_file_name(path: &Path) -> Result<TextFormat, String> {
    if path == Path::new("-") {
        return Ok(TextFormat::Json);
    }
    let name = path.file_name().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
    match name.rsplit_once('.').map_or("", |(_, extension)| extension) {
        "json" => Ok(TextFormat::Json),
        "toml" => Ok(TextFormat::Toml),
        "yaml" | "yml" => Ok(TextFormat::Yaml),
        "env" => Ok(TextFormat::Env),
        "properties" => Ok(TextFormat::Properties),
        // For example, `.env.production`.
        _ if name.starts_with(".env.") => Ok(TextFormat::Env),
        _ => Err("the format is unknown; set --format to json, toml, yaml, env or properties".to_owned()),
    }
}

/// Converts a value to a string for a format that supports only text. Fails if the value is not UTF-8.
fn text_of(value: &[u8]) -> Result<&str, FormatError> {
    str::from_utf8(value).map_err(|_| FormatError::new("the value is not UTF-8; use --format yaml"))
}

/// Returns whether `text` contains a path such as `C:\new`, or begins with one such as `\\host`, `.\new` or `%HOME%\new`.
fn has_windows_path(text: &str) -> bool {
    let ends_with_drive = |before: &str| {
        let word = before.rsplit(|character: char| !character.is_alphanumeric() && character != '\\').next();
        word.is_some_and(|word| matches!(word.as_bytes(), [letter] if letter.is_ascii_alphabetic()))
    };
    text.match_indices(":\\").any(|(at, _)| ends_with_drive(&text[..at]))
        || ["\\\\", ".\\", "..\\"].iter().any(|start| text.starts_with(start))
        || (text.starts_with('%') && text.contains("%\\"))
}

/// One of the documents in a YAML or .properties file, such as one profile of a Spring application. Documents
/// that contain only comments are not counted.
struct FilePart<T> {
    /// The line of the file at which the document's content begins, counted from 1.
    line: usize,
    content: T,
}

/// Returns the document selected by `number`, counted from 1. Without a number, returns the file's only
/// document, or `None` if it is empty, and fails if there are several.
fn select_document<T>(
    parts: Vec<FilePart<T>>,
    number: Option<NonZeroUsize>,
) -> Result<Option<T>, FormatError> {
    match number {
        None if parts.len() > 1 => {
            let lines: Vec<_> = parts.iter().map(|part| part.line.to_string()).collect();
            Err(FormatError::new(format_args!(
                "the file has several documents, which begin in the lines {}; choose one with `import --document N`, from \
                 1 to {}",
                list(&lines),
                parts.len()
            )))
        }
        Some(number) if number.get() > parts.len() => Err(FormatError::new(format_args!(
            "--document is {number}, but the file has {}",
            count(parts.len(), "document", "documents")
        ))),
        _ => {
            let position = number.map_or(0, |number| number.get() - 1);
            Ok(parts.into_iter().nth(position).map(|part| part.content))
        }
    }
}

/// A document whose values are known to be text, and whose names are in their final order. It is the input of
/// the JSON and TOML serializers, whose own maps would sort names as text, and so put item 10 of a list
/// before item 2.
enum OrderedDocument<'a> {
    Text(&'a str),
    List(Vec<Self>),
    Map(Vec<(&'a str, Self)>),
}

impl<'a> OrderedDocument<'a> {
    /// With `lists`, a directory with the children 0, 1, 2 and so on becomes a list.
    fn new(document: &'a Document, lists: bool) -> Result<Self, FormatError> {
        if lists && let Some(elements) = document.elements() {
            let elements = elements.into_iter().map(|element| Self::new(element, lists));
            return elements.collect::<Result<_, _>>().map(Self::List);
        }
        match document {
            Document::Value(bytes) => text_of(bytes).map(Self::Text),
            Document::Directory(children) => Self::map(children, lists),
        }
    }

    /// Like [`OrderedDocument::new`], but the top level is a map even with `lists`.
    fn map(children: &'a Children, lists: bool) -> Result<Self, FormatError> {
        let mut fields = Vec::new();
        for (name, child) in in_order(children) {
            fields.push((name, Self::new(child, lists).map_err(|error| error.below(name))?));
        }
        Ok(Self::Map(fields))
    }
}

impl Serialize for OrderedDocument<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Text(text) => serializer.serialize_str(text),
            Self::List(items) => serializer.collect_seq(items),
            Self::Map(fields) => serializer.collect_map(fields.iter().map(|(name, child)| (name, child))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_sizes::quick_and_long;

    const ALL: [TextFormat; 5] =
        [TextFormat::Json, TextFormat::Toml, TextFormat::Yaml, TextFormat::Env, TextFormat::Properties];

    fn parse(text: &str, format: TextFormat) -> Result<Document, String> {
        read(text, format, "/app").map_err(|error| error.at("/app")).map(|content| content.document.unwrap())
    }

    #[test]
    fn paths_and_objects_share_a_directory_in_any_order() {
        let expected = parse(r#"{"a": {"b": {"c": 1, "d": 2}}}"#, TextFormat::Json).unwrap();
        for (text, format) in [
            (r#"{"a/b/c": 1, "a": {"b": {"d": 2}}}"#, TextFormat::Json),
            (r#"{"a": {"b": {"d": 2}}, "a/b/c": 1}"#, TextFormat::Json),
            (r#"{"/a/b/c": 1, "/a": {"b": {"d": 2}}}"#, TextFormat::Json),
            ("a/b/c: 1\na: {b: {d: 2}}", TextFormat::Yaml),
            ("'/a/b/c' = 1\n[a.b]\nd = 2", TextFormat::Toml),
        ] {
            assert_eq!(parse(text, format).unwrap(), expected, "{text}");
        }
        for twice in [r#"{"a/b": 1, "a": {"b": 2}}"#, r#"{"a": {"b": 1}, "a": {"c": 2}}"#] {
            assert!(parse(twice, TextFormat::Json).is_err(), "{twice}");
        }
    }

    #[test]
    fn all_formats_are_equivalent() {
        let json =
            r#"{"port": 8080, "on": true, "db": {"host": "h", "empty": {}, "list": [1.10, {"a": "b"}]}}"#;
        let toml = "port = 8080\non = true\n[db]\nhost = 'h'\nlist = [1.10, {a = 'b'}]\n[db.empty]\n";
        let yaml = "port: 8080\non: true\ndb:\n  host: h\n  empty: {}\n  list:\n  - 1.10\n  - a: b\n";
        let document = parse(json, TextFormat::Json).unwrap();
        assert_eq!(parse(toml, TextFormat::Toml).unwrap(), document);
        assert_eq!(parse(yaml, TextFormat::Yaml).unwrap(), document);
        for format in &ALL[..3] {
            for lists in [false, true] {
                let text = write(&document, None, *format, lists).unwrap();
                assert_eq!(parse(&text, *format).unwrap(), document, "{format:?}: {text}");
            }
        }
        let flat = parse("port=8080\non=true\n", TextFormat::Env).unwrap();
        assert_eq!(parse("port = 8080\non: true\n", TextFormat::Properties).unwrap(), flat);
    }

    #[test]
    fn every_format_writes_a_list_in_the_order_of_its_numbers() {
        let list = Document::list(('a'..='l').map(|letter| Document::text(format!("@{letter}"))));
        let letters = |text: String| text.split('@').skip(1).map(|rest| &rest[..1]).collect::<String>();
        for format in ALL {
            for metadata in [None, Some(&Metadata::default())] {
                assert_eq!(
                    letters(write(&list, metadata, format, false).unwrap()),
                    "abcdefghijkl",
                    "{format:?}"
                );
            }
        }
        let variables = ExportedVariables::of(&list, "APP", None).unwrap();
        assert_eq!(letters(write_variables(&variables, None, "APP").unwrap()), "abcdefghijkl");
    }

    #[test]
    fn special_characters_survive_a_round_trip() {
        let text = r##"{"a b": "x\ny\n", "q\"": "\"", "ü.": "'''", "dir": {"=": " ", "~": "~", "null": "null"},
            "1": "1e3", "end": "\u0000\u0085\u2028\ufeff", "- x": "- y", "#": "a: b #c"}"##;
        let document = parse(text, TextFormat::Json).unwrap();
        for format in &ALL[..3] {
            let text = write(&document, None, *format, false).unwrap();
            assert_eq!(parse(&text, *format).unwrap(), document, "{format:?}: {text}");
        }
        let values = r#"{"A": "", "B": " x ", "C": "a#b #c", "D": "it's \"$HOME\" \\n", "E": "two\nlines\t", "F": "é😀",
            "G": "'", "H": "\\", "I": "a=b: c", "J": "\r"}"#;
        let document = parse(values, TextFormat::Json).unwrap();
        for format in &ALL[3..] {
            let text = write(&document, None, *format, false).unwrap();
            assert_eq!(parse(&text, *format).unwrap(), document, "{format:?}: {text}");
        }
    }

    fn keys_may_be_deeper_than_the_limits_of_the_parsers(too_deep: usize) {
        const LEVELS: usize = 150;
        let nest = |levels: usize| {
            let mut document = Document::text("found");
            for _ in 0..levels {
                document = Document::Directory([("l".to_owned(), document)].into());
            }
            document
        };
        let work = move || {
            let document = nest(LEVELS);
            for format in &ALL[..3] {
                let text = write(&document, None, *format, false).unwrap();
                assert!(parse(&text, *format).unwrap() == document, "{format:?}");
            }
            for (text, format) in [
                (r#"{"a":"#.repeat(too_deep), TextFormat::Json),
                (r#"{"a":"#.repeat(too_deep) + "1" + &"}".repeat(too_deep), TextFormat::Json),
                ("a = ".to_owned() + &"[".repeat(too_deep), TextFormat::Toml),
                ("a = ".to_owned() + &"{a = ".repeat(too_deep), TextFormat::Toml),
                ("[".repeat(too_deep), TextFormat::Yaml),
                ("- ".repeat(too_deep), TextFormat::Yaml),
            ] {
                assert!(parse(&text, format).is_err(), "{format:?}");
            }
        };
        std::thread::Builder::new().stack_size(8 << 20).spawn(work).unwrap().join().unwrap();
    }

    quick_and_long!(keys_may_be_deeper_than_the_limits_of_the_parsers, 2_000, 100_000);

    #[test]
    fn paths_and_aliases_count_as_levels() {
        let path = "a/".repeat(999) + "a";
        let list = |inner: &str| format!("{}{inner}{}", "[".repeat(200), "]".repeat(200));
        let aliases = (1..7).map(|n| format!("a{n}: &a{n} {}\n", list(&format!("*a{}", n - 1))));
        let texts = [
            (format!(r#"{{"{path}": {{"{path}": {{}}}}}}"#), TextFormat::Json),
            (format!("['{path}'.'{path}']\n"), TextFormat::Toml),
            (format!("? {path}\n: ? {path}\n  : 1\n"), TextFormat::Yaml),
            ("a0: &a0 1\n".to_owned() + &aliases.collect::<String>(), TextFormat::Yaml),
        ];
        let work = move || {
            for (text, format) in texts {
                assert!(parse(&text, format).is_err_and(|error| error.contains("levels")), "{format:?}");
            }
        };
        std::thread::Builder::new().stack_size(8 << 20).spawn(work).unwrap().join().unwrap();
    }

    #[test]
    fn code_from_markdown_is_rejected() {
        for format in ALL {
            let error = parse("```\na=1\n```\n", format).unwrap_err();
            assert!(error.contains("remove that line"), "{format:?}: {error}");
        }
    }

    #[test]
    fn errors_mention_no_break_spaces() {
        let error = parse("a: 1\nb:\u{a0}2\n", TextFormat::Yaml).unwrap_err();
        assert!(error.contains("line 2 has a no-break space"), "{error}");
    }

    #[test]
    fn the_format_follows_from_the_file_name() {
        for (name, format) in [
            ("a.json", TextFormat::Json),
            ("A.JSON", TextFormat::Json),
            ("dir.toml/a.Yml", TextFormat::Yaml),
            (".env", TextFormat::Env),
            (".env.production", TextFormat::Env),
            ("app.env", TextFormat::Env),
            (".env.yaml", TextFormat::Yaml),
            ("-", TextFormat::Json),
        ] {
            assert_eq!(from_file_name(Path::new(name)), Ok(format), "{name}");
        }
        assert!(from_file_name(Path::new("app.conf")).unwrap_err().contains("--format"));
    }

    #[test]
    fn an_empty_file_is_not_an_empty_directory() {
        for format in ALL {
            assert_eq!(read(" \n", format, "/").unwrap().document, None);
        }
        for format in &ALL[1..] {
            assert_eq!(read("# nothing\n", *format, "/").unwrap().document, None, "{format:?}");
        }
        assert_eq!(read("// nothing\n", TextFormat::Json, "/").unwrap().document, None);
        for format in [TextFormat::Json, TextFormat::Yaml] {
            assert!(read("{}", format, "/").unwrap().document.is_some());
        }
    }
}
