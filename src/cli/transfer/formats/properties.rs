//! `.properties` files, as `java.util.Properties` reads and writes them.
//!
//! A dot in a name does not become a directory, since `db` and `db.host` may both have values.
//!
//! The parser is written by hand, because the crates for this format are no longer maintained.

use std::num::NonZeroUsize;

use super::names::{Shape, Spelling};
use super::{FilePart, select_document, text_of};
use crate::cli::transfer::document::{Children, Document, FormatError, add, in_order};

/// Parses a `.properties` file. If it contains several documents, `number` selects one, counted from 1.
/// Returns `None` if the file contains no properties.
pub(super) fn read(
    text: &str,
    number: Option<NonZeroUsize>,
    spelling: Spelling,
) -> Result<Option<Document>, FormatError> {
    // Spring Boot splits a file at `#---` into documents for different profiles, but other programs read that
    // line as a comment. So split only if the user selects a document, or the file uses Spring's profiles.
    let has_documents =
        number.is_some() || text.lines().any(|line| line.starts_with("spring.config.activate."));

    let lines: Vec<_> = text.lines().enumerate().collect();
    let documents = lines.split(|(_, line)| has_documents && matches!(line.trim_end(), "#---" | "!---"));
    let parts = documents.filter_map(|content| {
        let (number, _) = content.iter().find(|(_, line)| property(line).is_some())?;
        Some(FilePart { line: number + 1, content })
    });
    select_document(parts.collect(), number)?
        .map(|lines| document(lines.iter().copied(), spelling))
        .transpose()
}

/// Returns a line without its indentation. `None` for a comment or an empty line.
fn property(line: &str) -> Option<&str> {
    // A byte order mark can occur in the middle of a file that was joined from several with `cat`.
    let line = line.trim_start_matches('\u{feff}').trim_start();
    if line.is_empty() || line.starts_with(['#', '!']) { None } else { Some(line) }
}

/// Parses the lines of one document. Each line comes with its zero-based line number, for error messages.
fn document<'a>(
    mut lines: impl Iterator<Item = (usize, &'a str)>,
    spelling: Spelling,
) -> Result<Document, FormatError> {
    let mut children = Children::new();
    while let Some((number, line)) = lines.next() {
        let Some(mut line) = property(line).map(str::to_owned) else { continue };
        // After an unescaped backslash, the next line continues this one.
        while line.bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 1 {
            line.pop();
            let Some((_, next)) = lines.next() else { break };
            line.push_str(next.trim_start());
        }

        let (name, value) = split(&line);
        let failed = |what| FormatError::new(format_args!("line {}: {what}", number + 1));
        if line.starts_with('[') && line.trim_end().ends_with(']') {
            return Err(failed(
                "a section, as in an .ini file; .properties files have none, so write its name before each key",
            ));
        }
        let name = unescaped(name).map_err(failed)?;
        let value = unescaped(value).map_err(failed)?;
        let name = spelling.stored_path(&name, Shape::Text(value.as_bytes())).into_owned();
        add(&mut children, name, Document::text(value))?;
    }
    Ok(Document::Directory(children))
}

/// Splits a line into name and value at the first unescaped `=`, `:` or space.
fn split(line: &str) -> (&str, &str) {
    let mut is_escaped = false;
    let end = line.find(|character: char| {
        let ends = !is_escaped && (matches!(character, '=' | ':') || character.is_whitespace());
        is_escaped = !is_escaped && character == '\\';
        ends
    });
    let (name, rest) = line.split_at(end.unwrap_or(line.len()));
    let rest = rest.trim_start();
    (name, rest.strip_prefix(['=', ':']).map_or(rest, str::trim_start))
}

/// Decodes the escapes in a name or a value.
fn unescaped(text: &str) -> Result<String, &'static str> {
    const INVALID: &str = "four hexadecimal digits should follow \\u";
    if !text.contains('\\') {
        return Ok(text.to_owned());
    }

    // Collect UTF-16 code units, because two `\u` escapes may form a surrogate pair.
    let mut units = Vec::with_capacity(text.len());
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        if character != '\\' {
            units.extend_from_slice(character.encode_utf16(&mut [0; 2]));
            continue;
        }

        let character = match characters.next() {
            Some('u') => {
                let digits: String = characters.by_ref().take(4).collect();
                // `from_str_radix` alone would accept fewer digits, or a plus sign.
                if digits.len() != 4 || digits.starts_with('+') {
                    return Err(INVALID);
                }
                units.push(u16::from_str_radix(&digits, 16).map_err(|_| INVALID)?);
                continue;
            }
            Some('n') => '\n',
            Some('r') => '\r',
            Some('t') => '\t',
            Some('f') => '\x0c',
            Some(other) => other,
            None => break,
        };
        units.extend_from_slice(character.encode_utf16(&mut [0; 2]));
    }
    String::from_utf16(&units).map_err(|_| "\\u has half a surrogate pair")
}

pub(super) fn write(document: &Document) -> Result<String, FormatError> {
    let Document::Directory(children) = document else { return Ok(String::new()) };
    let mut text = String::new();
    for (name, child) in in_order(children) {
        let Document::Value(value) = child else {
            let reason = "is a directory, which a .properties file cannot hold; export it by itself, or use --format yaml";
            return Err(FormatError::new(reason).below(name));
        };
        let value = text_of(value).map_err(|error| error.below(name))?;
        escape(&mut text, name, true);
        text.push('=');
        escape(&mut text, value, false);
        text.push('\n');
    }
    Ok(text)
}

/// Appends an escaped name or value. The result is ASCII, since some readers decode the file as Latin-1.
fn escape(out: &mut String, text: &str, is_name: bool) {
    for (at, character) in text.char_indices() {
        match character {
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            '\x0c' => out.push_str("\\f"),
            '\\' => out.push_str("\\\\"),
            ' ' if is_name || at == 0 => out.push_str("\\ "),
            '=' | ':' | '#' | '!' if is_name => out.extend(['\\', character]),
            // Without the backslash, `import` could mistake the line for an .ini section or a Markdown code
            // fence.
            '[' | '`' if is_name && at == 0 => out.extend(['\\', character]),
            ' '..='~' => out.push(character),
            _ => {
                for unit in character.encode_utf16(&mut [0; 2]) {
                    out.push_str(&format!("\\u{unit:04X}"));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Option<Document>, FormatError> {
        super::read(text, None, Spelling::Decoded)
    }

    #[test]
    fn lines_are_read_as_java_does() {
        let text = "# c\n! c\na=1.10\nb : two words \nc three\nd=a,\\\n   b\\\\\ne\\ f\\=g = h=i\nj=\\u00e9\\ud83d\\ude00\\q\nk\n\
                    \u{feff}db.host=é\r\n";
        let Some(Document::Directory(children)) = read(text).unwrap() else { panic!() };
        let expected = [
            ("a", "1.10"),
            ("b", "two words "),
            ("c", "three"),
            ("d", "a,b\\"),
            ("e f=g", "h=i"),
            ("j", "é😀q"),
            ("k", ""),
            ("db.host", "é"),
        ];
        let expected = expected.map(|(name, value)| (name.to_owned(), Document::text(value)));
        assert_eq!(children, expected.into());
        let written = write(&Document::Directory(children.clone())).unwrap();
        assert!(written.is_ascii());
        assert_eq!(read(&written).unwrap(), Some(Document::Directory(children)));
        assert!(read("a=1\nb=\\u12\n").unwrap_err().at("/").starts_with("line 2: four hexadecimal"));
    }

    #[test]
    fn sections_and_documents_are_not_merged() {
        let error = read("[db]\nhost=a\n[cache]\nport=1\n").unwrap_err().at("/");
        assert!(error.starts_with("line 1: a section, as in an .ini file"), "{error}");
        assert!(read("hosts=[a, b]\n[a]=b\n").is_ok());
        let error = read("a=1\n#---\nspring.config.activate.on-profile=prod\na=2\n").unwrap_err().at("/");
        assert!(error.contains("several documents"), "{error}");
        assert!(read("a=1\n#---\nb=2\n").is_ok());
    }

    #[test]
    fn a_number_chooses_among_documents() {
        let text = "# a\n#---\na=1\n!---\nspring.config.activate.on-profile=prod\na=2\n#---\nb=\\u\n";
        let chosen = |number| {
            super::read(text, NonZeroUsize::new(number), Spelling::Decoded).map_err(|error| error.at("/"))
        };
        assert_eq!(chosen(1), Ok(read("a=1").unwrap()));
        assert_eq!(chosen(2), Ok(read("a=2\nspring.config.activate.on-profile=prod").unwrap()));
        assert!(chosen(3).unwrap_err().starts_with("line 8: "));
    }

    #[test]
    fn a_name_with_a_bracket_is_not_written_as_a_section() {
        let document = Document::Directory([("[a".to_owned(), Document::text("b]"))].into());
        assert_eq!(read(&write(&document).unwrap()).unwrap(), Some(document));
    }
}
