//! Prints responses in the format that `--output` selects: simple, extended or JSON.

use std::io::{self, IsTerminal as _, Write};

use serde::Serialize;
use serde_json::ser::{CharEscape, Formatter};

use super::client::KeysResponse;
use super::failure::CommandFailure;
use super::terminal;

/// The value of `--output`. An unknown format is not rejected during parsing, because etcdctl reports it only
/// when there is a response to print.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Simple,
    Extended,
    Json,
    Unknown(String),
}

impl From<&str> for Format {
    fn from(name: &str) -> Self {
        match name {
            "simple" => Self::Simple,
            "extended" => Self::Extended,
            "json" => Self::Json,
            name => Self::Unknown(name.to_owned()),
        }
    }
}

/// Prints the response to a read or a write to `out`, which is stdout. On a terminal, control characters are
/// escaped.
pub(crate) fn show(out: &mut impl Write, response: &KeysResponse, format: &Format) -> io::Result<()> {
    if !io::stdout().is_terminal() {
        return write(out, response, &response.node.key, format);
    }
    let mut text = Vec::new();
    write(&mut text, response, &terminal::name(&response.node.key), format)?;
    out.write_all(terminal::lines(&String::from_utf8_lossy(&text)).as_bytes())
}

fn write(out: &mut impl Write, response: &KeysResponse, key: &str, format: &Format) -> io::Result<()> {
    let node = &response.node;
    let is_delete = response.action == "delete";
    let prev_value = response.prev_node.as_ref().map(|node| node.value.as_str());
    match format {
        Format::Simple if is_delete => writeln!(out, "PrevNode.Value: {}", prev_value.unwrap_or_default()),
        Format::Simple => writeln!(out, "{}", node.value),
        Format::Extended => {
            writeln!(out, "Key: {key}")?;
            writeln!(out, "Created-Index: {}", node.created_index)?;
            writeln!(out, "Modified-Index: {}", node.modified_index)?;
            if let Some(prev_value) = prev_value {
                writeln!(out, "PrevNode.Value: {prev_value}")?;
            }
            writeln!(out, "TTL: {}", node.ttl)?;
            writeln!(out, "Index: {}", response.index)?;
            if is_delete { Ok(()) } else { writeln!(out, "\n{}", node.value) }
        }
        Format::Json => writeln!(out, "{}", json(response)),
        Format::Unknown(name) => {
            eprintln!("Unsupported output format: {name}");
            Ok(())
        }
    }
}

/// Handles the result of printing something before the store is changed. A write error aborts the command,
/// with a message that nothing was changed. A broken pipe is ignored, because it only means that a reader
/// such as `head` needs no more lines.
pub(crate) fn before_change(printed: io::Result<()>) -> Result<(), CommandFailure> {
    match printed {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(CommandFailure::plain(format_args!("nothing was changed: cannot write to stdout: {error}")))
        }
        _ => Ok(()),
    }
}

/// Handles the result of printing something after the store was changed. A write error fails the command,
/// with a message that the change was made. A broken pipe is ignored, because the command has done its work.
pub(crate) fn after_change(printed: io::Result<()>) -> Result<(), CommandFailure> {
    match printed {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(CommandFailure::plain(format_args!("the change is made, but cannot be printed: {error}")))
        }
        _ => Ok(()),
    }
}

/// Formats a number with its noun, such as `1 key` or `2 keys`.
pub(crate) fn count(number: usize, singular: &str, plural: &str) -> String {
    format!("{number} {}", if number == 1 { singular } else { plural })
}

/// Serializes `value` to JSON as Go's standard library does.
pub(crate) fn json(value: &impl Serialize) -> String {
    let mut text = Vec::new();
    let mut serializer = serde_json::Serializer::with_formatter(&mut text, GoFormatter);
    value.serialize(&mut serializer).expect("a parsed response can be written as JSON");
    String::from_utf8(text).expect("JSON is UTF-8")
}

/// A JSON formatter that escapes strings as Go's `encoding/json` does. In addition to what JSON requires, it
/// escapes `<`, `>`, `&`, U+2028 and U+2029, so that the text is safe in an HTML script.
struct GoFormatter;

impl Formatter for GoFormatter {
    fn write_string_fragment<W: ?Sized + Write>(&mut self, out: &mut W, fragment: &str) -> io::Result<()> {
        let is_escaped = |character| matches!(character, '<' | '>' | '&' | '\u{2028}' | '\u{2029}');
        for chunk in fragment.split_inclusive(is_escaped) {
            match chunk.chars().next_back().filter(|&last| is_escaped(last)) {
                Some(last) => {
                    out.write_all(&chunk.as_bytes()[..chunk.len() - last.len_utf8()])?;
                    write!(out, "\\u{:04x}", last as u32)?;
                }
                None => out.write_all(chunk.as_bytes())?,
            }
        }
        Ok(())
    }

    fn write_char_escape<W: ?Sized + Write>(&mut self, out: &mut W, escape: CharEscape) -> io::Result<()> {
        match escape {
            CharEscape::Quote => out.write_all(b"\\\""),
            CharEscape::ReverseSolidus => out.write_all(b"\\\\"),
            CharEscape::Solidus => out.write_all(b"\\/"),
            CharEscape::Backspace => out.write_all(b"\\u0008"),
            CharEscape::FormFeed => out.write_all(b"\\u000c"),
            CharEscape::LineFeed => out.write_all(b"\\n"),
            CharEscape::CarriageReturn => out.write_all(b"\\r"),
            CharEscape::Tab => out.write_all(b"\\t"),
            CharEscape::AsciiControl(byte) => write!(out, "\\u{byte:04x}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_escaped_as_go_does() {
        assert_eq!(json(&"<a>&\u{2028}\u{8}\u{1}\"é\n"), r#""\u003ca\u003e\u0026\u2028\u0008\u0001\"é\n""#);
        assert_eq!(json(&""), r#""""#);
    }
}
