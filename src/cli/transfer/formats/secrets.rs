//! Records in an exported file which of its values are secret, so that they stay masked after an import.
//!
//! ```text
//!   JSON             "password": ⇥ "hunter2"               a space, a tab and a space before the value
//!   other formats    # spinney secret: "db/password"       a comment for each path
//! ```
//! The marks do not change what any parser reads, so the file still works as a settings file, and for other tools. JSON
//! has no comments, and an additional field would be a key like any other. That leaves only its white space.

use std::collections::BTreeSet;

use serde_json::value::RawValue;

use super::json::Fields;
use super::metadata::{self, Metadata};
use super::names::{Shape, Spelling};
use crate::cli::args::TextFormat;
use crate::typed::convert::names;

const COMMENT: &str = "# spinney secret: ";

/// The white space before a secret in JSON. A tab alone would not do, because some tools write one before every value.
const JSON_MARK: &str = " \t ";

/// Returns the exported `text` with marks for the values at `paths`. `has_entries` stands for `--entries`, and
/// `metadata` is that of the text.
pub(crate) fn mark(
    text: String,
    format: TextFormat,
    has_entries: bool,
    metadata: Option<&Metadata>,
    paths: &BTreeSet<String>,
) -> String {
    if paths.is_empty() {
        return text;
    }

    if format != TextFormat::Json {
        let comment = |path: &String| format!("{COMMENT}{}\n", serde_json::Value::from(path.as_str()));
        let (head, rest) = text.split_at(metadata::comments_len(&text));
        return [head, &paths.iter().map(comment).collect::<String>(), rest].concat();
    }

    let mut marked = String::new();
    let mut copied = 0;
    let values = json_values(&text, has_entries, Spelling::of(metadata));
    for (_, offset) in values.into_iter().filter(|(path, _)| paths.contains(path)) {
        marked.push_str(text[copied..offset].trim_suffix(' '));
        marked.push_str(JSON_MARK);
        copied = offset;
    }
    marked + &text[copied..]
}

/// Returns the paths of the marked values in `text`, which the parser of its format has accepted.
pub(super) fn read(
    text: &str,
    format: TextFormat,
    has_entries: bool,
    spelling: Spelling,
) -> BTreeSet<String> {
    if format != TextFormat::Json {
        return text
            .lines()
            .filter_map(|line| serde_json::from_str(line.strip_prefix(COMMENT)?).ok())
            .collect();
    }
    if !text.contains(JSON_MARK) {
        return BTreeSet::new();
    }

    let text = super::json::strip_comments(text).unwrap_or_default();
    let values = json_values(&text, has_entries, spelling).into_iter();
    values.filter(|(_, offset)| text[..*offset].ends_with(JSON_MARK)).map(|(path, _)| path).collect()
}

/// Returns the path and the byte offset of each value in `text` that becomes a key, in the order of the text.
fn json_values(text: &str, has_entries: bool, spelling: Spelling) -> Vec<(String, usize)> {
    let mut values = Vec::new();
    let mut stack = vec![(String::new(), text.trim())];
    while let Some((path, json)) = stack.pop() {
        let is_entry = has_entries && !path.is_empty();
        let children = match json.as_bytes().first() {
            Some(b'{') if !is_entry => serde_json::from_str(json).map_or_default(|Fields(fields)| fields),
            Some(b'[') if !is_entry => {
                let items: Vec<&RawValue> = serde_json::from_str(json).unwrap_or_default();
                items.into_iter().enumerate().map(|(number, item)| (number.to_string(), item)).collect()
            }
            _ => {
                values.push((path, json.as_ptr().addr() - text.as_ptr().addr()));
                continue;
            }
        };

        for (name, child) in children.into_iter().rev() {
            // The store's own keys hold no secrets, so the shape does not matter.
            let child_path = if has_entries {
                names::encode(&name).into_owned()
            } else if path.is_empty() {
                spelling.stored_path(&name, Shape::Other).trim_prefix('/').to_owned()
            } else {
                format!("{path}/{}", spelling.stored_name(&name, Shape::Other))
            };
            stack.push((child_path, child.get()));
        }
    }
    values
}

#[cfg(test)]
mod tests {
    use super::super::{Selection, read_selected, write};
    use super::*;

    #[test]
    fn marks_survive_each_format_and_change_no_value() {
        let parse = |text: &str, format| read_selected(text, format, "/", Selection::default()).unwrap();
        let json = r#"{"a": "1", "db": {"pass word": "x \t y", "keys": ["k", "l"], "a/b": "m"}, "/_h": "n"}"#;
        let document = parse(json, TextFormat::Json).document.unwrap();
        let paths = BTreeSet::from(["db/keys/1", "db/pass word", "db/a%2Fb", "_h"].map(str::to_owned));
        let all = Metadata { index: Some(7), ..Metadata::default() };

        for format in [TextFormat::Json, TextFormat::Toml, TextFormat::Yaml] {
            for metadata in [None, Some(all.clone())] {
                let plain = write(&document, metadata.as_ref(), format, true).unwrap();
                assert_eq!(parse(&plain, format).secrets, BTreeSet::new());
                let read = parse(&mark(plain, format, false, metadata.as_ref(), &paths), format);
                assert_eq!(
                    (read.document.as_ref(), read.metadata, &read.secrets),
                    (Some(&document), metadata, &paths)
                );
            }
        }
    }
}
