//! Reads and writes TOML files.

use toml::de::{DeTable, DeValue};
use toml_parser::parser::{RecursionGuard, parse_document};
use toml_parser::{ParseError, Source};

use super::OrderedDocument;
use super::entries::JsonValue;
use super::nested::{Converter, ParsedNode};
use crate::base::model::key::KEY_PARTS_MAX;
use crate::cli::transfer::document::{Document, FormatError, check_level, level_of};

pub(super) fn read(text: &str, converter: &mut Converter) -> Result<Option<Document>, FormatError> {
    parse_file(text)?.map(|parsed| converter.file(parsed)).transpose()
}

/// Returns `None` if the file contains only comments.
pub(super) fn parse_file(text: &str) -> Result<Option<ParsedNode>, FormatError> {
    check_nesting(text)?;
    let table = DeTable::parse(text).map_err(|error| {
        // The error's own text quotes the line, which may contain a secret.
        let start = error.span().map_or(0, |span| span.start);
        let line = text.bytes().take(start).filter(|byte| *byte == b'\n').count() + 1;
        FormatError::new(format_args!("not TOML: line {line}: {}", error.message().trim_end()))
    })?;
    let table = table.into_inner();
    if table.is_empty() {
        return Ok(None);
    }
    directory(text, table, 0).map(Some)
}

/// Rejects TOML that is nested more deeply than keys can be. This runs first, because the real parser is
/// recursive and could overflow the stack.
fn check_nesting(text: &str) -> Result<(), FormatError> {
    let tokens = Source::new(text).lex().into_vec();
    let levels_max = u32::try_from(KEY_PARTS_MAX).unwrap_or(u32::MAX);
    let mut is_too_deep = false;
    let mut note = |error: ParseError| is_too_deep |= error.description().contains("recursion depth");
    parse_document(&tokens, &mut RecursionGuard::new(&mut (), levels_max), &mut note);
    if is_too_deep { check_level(usize::MAX) } else { Ok(()) }
}

fn directory(text: &str, table: DeTable<'_>, level: usize) -> Result<ParsedNode, FormatError> {
    check_level(level)?;
    let mut children = Vec::new();
    for (name, field) in table {
        let name = name.into_inner().into_owned();
        let child = node(text, field, level_of(&name, level)).map_err(|error| error.below(&name))?;
        children.push((name, child));
    }
    Ok(ParsedNode::Map(children))
}

/// Converts one TOML value. Numbers, bools and dates are copied from `text`, the whole file, so that they
/// keep their original spelling.
fn node(text: &str, field: toml::Spanned<DeValue<'_>>, level: usize) -> Result<ParsedNode, FormatError> {
    let typed = field.span();
    match field.into_inner() {
        DeValue::String(value) => Ok(ParsedNode::Text(value.into_owned().into_bytes())),
        DeValue::Table(table) => directory(text, table, level),
        DeValue::Array(elements) => {
            check_level(level)?;
            let elements = elements.into_iter().enumerate().map(|(number, element)| {
                node(text, element, level + 1).map_err(|error| error.below(&number.to_string()))
            });
            Ok(ParsedNode::List(elements.collect::<Result<Vec<_>, _>>()?))
        }
        DeValue::Integer(_) | DeValue::Float(_) | DeValue::Boolean(_) => {
            Ok(ParsedNode::Unquoted(text[typed].to_owned()))
        }
        DeValue::Datetime(_) => Ok(ParsedNode::Date(text[typed].to_owned())),
    }
}

pub(super) fn write(document: &Document, lists: bool) -> Result<String, FormatError> {
    // The top level of a TOML file must be a table, so it keeps its numbered keys even with `lists`.
    let Document::Directory(children) = document else {
        return Err(FormatError::new("is a single value, but a TOML file needs a directory"));
    };
    let table = OrderedDocument::map(children, lists)?;
    Ok(toml::to_string_pretty(&table).expect("text and tables can be written as TOML"))
}

/// Formats a map of JSON values. Fails if TOML cannot represent one of them.
pub(super) fn write_json(file: &JsonValue) -> Result<String, FormatError> {
    Ok(toml::to_string_pretty(&from_json(file)?).expect("a table can be written as TOML"))
}

fn from_json(value: &JsonValue) -> Result<toml::Value, FormatError> {
    let lacks = |what| FormatError::new(format_args!("TOML has no {what}; use --format json or yaml"));
    match value {
        JsonValue::Text(text) => Ok(text.clone().into()),
        JsonValue::Literal(literal) => match literal.get() {
            "null" => Err(lacks("null")),
            typed => match typed.parse() {
                Ok(toml::Value::Float(float)) if digits(&format!("{float:e}")) != digits(typed) => {
                    Err(lacks("number with so many digits"))
                }
                parsed => parsed.map_err(|_| lacks("such number")),
            },
        },
        JsonValue::List(items) => {
            let item = |(number, item): (usize, _)| {
                from_json(item).map_err(|error| error.below(&number.to_string()))
            };
            items.iter().enumerate().map(item).collect::<Result<_, _>>().map(toml::Value::Array)
        }
        JsonValue::Map(fields) => {
            let mut table = toml::Table::new();
            for (name, field) in fields {
                table.insert(name.clone(), from_json(field).map_err(|error| error.below(name))?);
            }
            Ok(table.into())
        }
    }
}

/// Returns the significant digits of a decimal number, such as `15` for `-0.0150e3`.
fn digits(number: &str) -> String {
    let mantissa = number.split(['e', 'E']).next().unwrap_or_default();
    mantissa.replace(['-', '.'], "").trim_matches('0').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Option<Document>, FormatError> {
        super::read(text, &mut Converter::default())
    }

    #[test]
    fn scalars_keep_their_spelling() {
        let typed = [
            "1.10",
            "0o755",
            "0xFF",
            "1_000",
            "1e3",
            "+inf",
            "true",
            "1979-05-27T07:32:00Z",
            "1979-05-27 07:32:00",
            "07:32:00",
        ];
        for typed in typed {
            let document = read(&format!("a = {typed} # comment\r\n")).unwrap().unwrap();
            assert_eq!(document, Document::Directory([("a".to_owned(), Document::text(typed))].into()));
        }
    }

    #[test]
    fn errors_for_invalid_toml_have_the_reason() {
        for (text, reason) in
            [("[a]\nb = '1'\nb = '2'\n", "duplicate key"), ("a", "not TOML"), ("a: b\n", "not TOML")]
        {
            let error = read(text).unwrap_err().at("/");
            assert!(error.contains(reason), "{text}: {error}");
        }
    }

    #[test]
    fn a_syntax_error_quotes_no_value() {
        let error = read("a = 1\npassword = \"hunter2\n").unwrap_err().at("/");
        assert!(error.contains("line 2") && !error.contains("hunter2"), "{error}");
    }

    #[test]
    fn a_list_at_the_top_is_written_as_a_table() {
        let document = Document::list([Document::text("a"), Document::list([Document::text("b")])]);
        let text = write(&document, true).unwrap();
        assert_eq!(text, "0 = \"a\"\n1 = [\"b\"]\n");
        assert_eq!(read(&text).unwrap(), Some(document));
    }
}
