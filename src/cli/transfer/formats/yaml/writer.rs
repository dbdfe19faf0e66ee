//! Writes YAML that has the same meaning in every version of the YAML standard.

use base64::Engine as _;

use super::BASE64;
use crate::cli::transfer::document::{Document, in_order};
use crate::cli::transfer::formats::entries::JsonValue;

/// The longest name that is written as `name: value`. YAML limits names in that form to 1,024 characters, so
/// longer names use the explicit form `? name`.
const INLINE_NAME_BYTES_MAX: usize = 1_000;

pub(in crate::cli::transfer::formats) fn write(document: &Document, lists: bool) -> String {
    let mut text = String::new();
    match document {
        _ if lists && document.is_empty_list() => text.push_str("[]\n"),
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
    for (name, document) in in_order(children) {
        field_name(text, name, level);
        child(text, document, lists, level);
    }
}

/// Begins a line with `name:`.
fn field_name(text: &mut String, name: &str, level: usize) {
    indent(text, level);
    let start = text.len();
    if needs_no_quotes(name) {
        text.push_str(name)
    } else {
        quote(text, name)
    }
    if text.len() - start > INLINE_NAME_BYTES_MAX {
        text.insert_str(start, "? ");
        text.push('\n');
        indent(text, level);
    }
    text.push(':');
}

/// Appends the value that follows `name:` or the dash of a list item. A directory with children starts on a
/// new line.
fn child(text: &mut String, document: &Document, lists: bool, level: usize) {
    if lists && document.is_empty_list() {
        return text.push_str(" []\n");
    }
    if let Document::Directory(children) = document
        && !children.is_empty()
    {
        text.push('\n');
        return block(text, document, lists, level + 1);
    }
    text.push(' ');
    inline(text, document);
}

/// Appends a value or an empty directory, and ends the line.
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

/// Formats a map of JSON values, so that numbers, bools and `null` keep their types.
pub(in crate::cli::transfer::formats) fn write_json(file: &JsonValue) -> String {
    let mut text = String::new();
    json_child(&mut text, file, 0);
    text.trim_start().to_owned()
}

/// Like [`child`], for a JSON value whose own fields or items have this `level`.
fn json_child(text: &mut String, value: &JsonValue, level: usize) {
    match value {
        JsonValue::Literal(literal) => text.extend([" ", literal.get(), "\n"]),
        JsonValue::Text(value) => {
            text.push(' ');
            quote(text, value);
            text.push('\n');
        }
        JsonValue::List(items) => {
            text.push_str(if items.is_empty() { " []\n" } else { "\n" });
            for item in items {
                indent(text, level);
                text.push('-');
                json_child(text, item, level + 1);
            }
        }
        JsonValue::Map(fields) => {
            text.push_str(if fields.is_empty() { " {}\n" } else { "\n" });
            for (name, field) in fields {
                field_name(text, name, level);
                json_child(text, field, level + 1);
            }
        }
    }
}

fn indent(text: &mut String, level: usize) {
    text.extend(std::iter::repeat_n("  ", level));
}

/// Returns whether `name` can be written without quotes. Names such as `on` or `8080` cannot, because some
/// versions of YAML read them as a bool or a number.
fn needs_no_quotes(name: &str) -> bool {
    let is_part = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
    let special = ["y", "n", "yes", "no", "on", "off", "true", "false", "null"];
    name.starts_with(|first: char| first.is_ascii_alphabetic())
        && name.bytes().all(is_part)
        && !special.contains(&name.to_ascii_lowercase().as_str())
}

/// Appends `value` in double quotes. It uses JSON's escapes, which are also valid in YAML.
fn quote(text: &mut String, value: &str) {
    let json = serde_json::to_string(value).expect("text can be written as JSON");
    for character in json.chars() {
        match character {
            // JSON leaves these characters unescaped, but YAML forbids them or treats them as line breaks.
            '\u{7f}'..='\u{9f}' | '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}' => {
                text.push_str(&format!("\\u{:04x}", character as u32));
            }
            _ => text.push(character),
        }
    }
}
