//! The files of `--entries`, in which each top-level item is an entry of a table that stores JSON.
//!
//! The name of an item is encoded as [`Table::key`](crate::Table::key) does it, and its value becomes one JSON text.
//! In JSON and YAML, numbers keep their spelling, and fields their order. So importing such an export changes nothing.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;

use serde::{Serialize, Serializer};
use serde_json::value::RawValue;

use super::nested::ParsedNode;
use super::{json, toml, yaml};
use crate::cli::args::TextFormat;
use crate::cli::transfer::document::{Children, Document, FormatError};
use crate::typed::convert::names;

/// A JSON value that keeps the spelling of its numbers, and the order of its fields.
pub(super) enum JsonValue {
    /// A number, a bool or `null`.
    Literal(Box<RawValue>),
    Text(String),
    List(Vec<Self>),
    Map(Vec<(String, Self)>),
}

/// Parses a file of entries. Returns `None` if it contains only comments.
pub(super) fn read(
    text: &str,
    format: TextFormat,
    document: Option<NonZeroUsize>,
) -> Result<Option<Document>, FormatError> {
    let parsed = match format {
        TextFormat::Json => {
            let text = json::strip_comments(text)?;
            if text.trim().is_empty() { None } else { Some(json::parse_value(&text)?) }
        }
        TextFormat::Toml => toml::parse_file(text)?,
        TextFormat::Yaml => yaml::parse_file(text, document)?,
        TextFormat::Env | TextFormat::Properties => return Err(unsupported_format()),
    };
    let Some(parsed) = parsed else { return Ok(None) };
    let JsonValue::Map(entries) = JsonValue::of(parsed, format)? else {
        return Err(FormatError::new("with --entries, the file must be a map from names to values"));
    };

    check_not_encoded(&entries)?;

    let mut children = Children::new();
    for (name, value) in entries {
        let text = serde_json::to_string(&value).expect("JSON can be written as JSON");
        children.insert(names::encode(&name).into_owned(), Document::text(text));
    }
    Ok(Some(Document::Directory(children)))
}

/// Fails if the values are JSON already, as in a table that was exported without `--entries`. They would be encoded twice.
fn check_not_encoded(entries: &[(String, JsonValue)]) -> Result<(), FormatError> {
    let mut encoded = Vec::new();
    for (name, value) in entries {
        if let JsonValue::Text(text) = value
            && let Ok(json) = serde_json::from_str::<&RawValue>(text)
        {
            encoded.push((name, json.get()));
        }
    }

    // A text such as `7` is ordinary among other values, but an export without `--entries` has nothing else.
    let are_all_encoded = encoded.len() == entries.len();
    match encoded.iter().find(|(_, json)| are_all_encoded || json.starts_with(['{', '['])) {
        Some((name, _)) => Err(FormatError::new(
            "is a text that holds JSON, which would be encoded twice; use --entries with both export and import, or \
             with neither",
        )
        .below(&names::encode(name))),
        None => Ok(()),
    }
}

/// Formats the `children` of a table's directory. Fails for a child that is no entry in JSON, because
/// `import --prune` would remove a child that the file omits.
pub(crate) fn write(children: &Children, format: TextFormat) -> Result<String, FormatError> {
    let mut entries = Vec::new();
    for (stored_name, child) in children {
        entries.push(entry(stored_name, child).map_err(|error| error.below(stored_name))?);
    }
    entries.sort_by(|(left, _), (right, _)| left.cmp(right));

    let file = JsonValue::Map(entries);
    match format {
        TextFormat::Json => {
            Ok(serde_json::to_string_pretty(&file).expect("JSON can be written as JSON") + "\n")
        }
        TextFormat::Toml => toml::write_json(&file),
        TextFormat::Yaml => Ok(yaml::write_json(&file)),
        TextFormat::Env | TextFormat::Properties => Err(unsupported_format()),
    }
}

fn entry(stored_name: &str, child: &Document) -> Result<(String, JsonValue), FormatError> {
    let encoded = names::normalize(stored_name);
    if encoded != stored_name {
        return Err(FormatError::new(format_args!(
            "a table stores this name as `{encoded}`; rename the key"
        )));
    }

    let not_json = || FormatError::new("is not one JSON value; correct the key, or export without --entries");
    let Document::Value(bytes) = child else { return Err(not_json()) };
    let text = str::from_utf8(bytes).map_err(|_| not_json())?;
    let value = JsonValue::of(json::parse_value(text).map_err(|_| not_json())?, TextFormat::Json)?;
    Ok((names::decode(stored_name).into_owned(), value))
}

fn unsupported_format() -> FormatError {
    FormatError::new("--entries needs a format with numbers and lists; set --format to json, toml or yaml")
}

impl JsonValue {
    fn of(parsed: ParsedNode, format: TextFormat) -> Result<Self, FormatError> {
        match parsed {
            ParsedNode::Null => Ok(Self::Literal(RawValue::NULL.to_owned())),
            ParsedNode::Unquoted(typed) => Self::of_unquoted(typed, format),
            ParsedNode::Date(typed) => Ok(Self::Text(typed)),
            ParsedNode::Text(bytes) => String::from_utf8(bytes).map(Self::Text).map_err(|_| {
                FormatError::new("JSON has no binary values; write a text or a list of numbers")
            }),
            ParsedNode::List(items) => {
                let mut list = Vec::new();
                for item in items {
                    list.push(Self::of(item, format).map_err(|error| error.below(&list.len().to_string()))?);
                }
                Ok(Self::List(list))
            }
            ParsedNode::Map(fields) => {
                let mut seen = BTreeSet::new();
                if let Some((name, _)) = fields.iter().find(|(name, _)| !seen.insert(name)) {
                    return Err(FormatError::new("occurs twice; remove one").below(&names::encode(name)));
                }
                let mut map = Vec::new();
                for (name, field) in fields {
                    let field =
                        Self::of(field, format).map_err(|error| error.below(&names::encode(&name)))?;
                    map.push((name, field));
                }
                Ok(Self::Map(map))
            }
        }
    }

    /// In TOML, an unquoted value is a number or a bool. In YAML it can also be a text.
    fn of_unquoted(typed: String, format: TextFormat) -> Result<Self, FormatError> {
        let plain = if format == TextFormat::Toml { typed.replace('_', "") } else { typed.clone() };
        let unsigned = plain.trim_prefix(['+', '-']);
        let is_not_finite = matches!(unsigned, ".inf" | ".Inf" | ".INF" | ".nan" | ".NaN" | ".NAN")
            || (format == TextFormat::Toml && matches!(unsigned, "inf" | "nan"));
        if is_not_finite {
            return Err(FormatError::new(
                "JSON has only finite numbers; write the value in quotes if it is a text",
            ));
        }

        let literal = match &*plain {
            "true" | "True" | "TRUE" => "true".to_owned(),
            "false" | "False" | "FALSE" => "false".to_owned(),
            _ if !unsigned.starts_with(|first: char| first.is_ascii_digit() || first == '.') => {
                return Ok(Self::Text(typed));
            }
            _ => {
                let sign = if plain.starts_with('-') { "-" } else { "" };
                [sign, &respelled_number(unsigned).unwrap_or_else(|| unsigned.to_owned())].concat()
            }
        };
        // What is still no JSON is a text, such as `1.2.3` or the postcode `01234`.
        Ok(RawValue::from_string(literal).map_or(Self::Text(typed), Self::Literal))
    }
}

/// Returns JSON's spelling of an unsigned number that only TOML or YAML allows, such as `0x1F` or `.5`.
fn respelled_number(typed: &str) -> Option<String> {
    for (prefix, radix) in [("0x", 16), ("0o", 8), ("0b", 2)] {
        if let Some(digits) = typed.strip_prefix(prefix) {
            return Some(u128::from_str_radix(digits, radix).ok()?.to_string());
        }
    }

    // Add the missing zeros to the text, because a conversion to a float would lose digits.
    typed.parse::<f64>().ok()?;
    let (whole, rest) = typed.split_once('.')?;
    let whole = if whole.is_empty() { "0" } else { whole };
    let zero = if rest.starts_with(|first: char| first.is_ascii_digit()) { "" } else { "0" };
    Some(format!("{whole}.{zero}{rest}"))
}

impl Serialize for JsonValue {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Literal(literal) => literal.serialize(serializer),
            Self::Text(text) => serializer.serialize_str(text),
            Self::List(items) => serializer.collect_seq(items),
            Self::Map(fields) => serializer.collect_map(fields.iter().map(|(name, field)| (name, field))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use TextFormat::{Env, Json, Toml, Yaml};

    fn stored(text: &str, format: TextFormat) -> Result<String, String> {
        let Some(Document::Directory(children)) = read(text, format, None).map_err(|error| error.at("/t"))?
        else {
            panic!("{text}")
        };
        let Some(Document::Value(value)) = children.get("a") else { panic!("{children:?}") };
        Ok(String::from_utf8(value.clone()).unwrap())
    }

    #[test]
    fn each_format_keeps_its_types() {
        for (format, text, json) in [
            (
                Json,
                r#"{"a": {"z": 1.10, "a/b": [null, "1", 18446744073709551616], }}"#,
                r#"{"z":1.10,"a/b":[null,"1",18446744073709551616]}"#,
            ),
            (Yaml, "a: [1, '1', -0x1F, +2, .5, 5., 1e3, True, ~]", r#"[1,"1",-31,2,0.5,5.0,1e3,true,null]"#),
            (
                Yaml,
                "a: [yes, 1.2.3, 01234, 1_000, 2027-01-04, ., inf, -x]",
                r#"["yes","1.2.3","01234","1_000","2027-01-04",".","inf","-x"]"#,
            ),
            (
                Yaml,
                "a: [.12345678901234567891, 12345678901234567891.e3]",
                "[0.12345678901234567891,12345678901234567891.0e3]",
            ),
            (
                Toml,
                "a = [1_000, 0o17, +1.5, 1e03, false, 2027-01-04]",
                r#"[1000,15,1.5,1e03,false,"2027-01-04"]"#,
            ),
        ] {
            assert_eq!(stored(text, format).as_deref(), Ok(json), "{text}");
        }
    }

    #[test]
    fn what_json_cannot_hold_is_refused_with_its_key() {
        for (format, text, reason) in [
            (Json, "[1]", "with --entries, the file must be a map"),
            (Json, r#"{"a/b": 1, "a/b": 2}"#, "/t/a%2Fb: occurs twice"),
            (Toml, "a = [-inf]", "/t/a/0: JSON has only finite numbers"),
            (Yaml, "a: {b: .nan}", "/t/a/b: JSON has only finite numbers"),
            (Yaml, "a: !!binary /w==", "/t/a: JSON has no binary values"),
            (Json, r#"{"a": 1, "b": "{\"on\": true}"}"#, "/t/b: is a text that holds JSON"),
            (Json, r#"{"a": "7", "b": "\"x\""}"#, "/t/a: is a text that holds JSON"),
            (Env, "a=1", "--entries needs a format"),
        ] {
            let error = stored(text, format).unwrap_err();
            assert!(error.starts_with(reason), "{text}: {error}");
        }
    }

    #[test]
    fn an_export_fails_instead_of_changing_or_omitting_an_entry() {
        for (format, name, child, reason) in [
            (Json, "a", Document::text("plain"), "/t/a: is not one JSON value"),
            (Json, "a", Document::list([Document::text("1")]), "/t/a: is not one JSON value"),
            (Json, "a%20b", Document::text("1"), "/t/a%20b: a table stores this name as `a b`"),
            (Toml, "a", Document::text(r#"{"b": null}"#), "/t/a/b: TOML has no null"),
            (Toml, "a", Document::text("1234567890.123456789012"), "/t/a: TOML has no number with so many"),
            (Toml, "a", Document::text("1e-400"), "/t/a: TOML has no"),
            (Toml, "a", Document::text("18446744073709551615"), "/t/a: TOML has no such number"),
        ] {
            let error = write(&Children::from([(name.to_owned(), child)]), format).unwrap_err().at("/t");
            assert!(error.starts_with(reason), "{error}");
        }
    }
}
