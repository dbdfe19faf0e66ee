//! Our own filters, which convert, decode and quote values. Their errors never contain the value, because it
//! may be a secret.
//!
//! `bool`, `int` and `float` replace minijinja's filters of these names. They read text as typed settings do,
//! so that a key means the same to a template and to a Rust application.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use minijinja::value::{Kwargs, Value, ValueKind};
use minijinja::{Environment, ErrorKind, State};
use serde_json::Value as Json;

use super::strict::{FilterInput, add_filter};
use super::{Result, invalid};
use crate::typed::convert::scalar::{float as parse_float, parse_bool};

pub(super) fn install(environment: &mut Environment<'static>) {
    for (name, input, filter) in [
        ("bool", FilterInput::Container, Value::from_function(to_bool)),
        ("int", FilterInput::Complete, Value::from_function(to_int)),
        ("float", FilterInput::Complete, Value::from_function(to_float)),
        ("json", FilterInput::Complete, Value::from_function(to_json)),
        ("tojson", FilterInput::Complete, Value::from_function(to_json)),
        ("yaml", FilterInput::Complete, Value::from_function(to_json)),
        ("fromjson", FilterInput::Text, Value::from_function(from_json)),
        ("b64encode", FilterInput::Text, Value::from_function(|text: String| STANDARD.encode(text))),
        ("b64decode", FilterInput::Text, Value::from_function(from_base64)),
        ("shell", FilterInput::Text, Value::from_function(shell)),
    ] {
        add_filter(environment, name, input, filter);
    }
}

fn to_bool(value: &Value) -> Result<bool> {
    let Some(text) = value.as_str() else { return Ok(value.is_true()) };
    parse_bool(text).ok_or_else(|| invalid("bool needs one of true, false, yes, no, on, off, 1 and 0"))
}

/// The filter `int(default, base)`. Text must be an integer, while a float loses its fraction.
fn to_int(value: &Value, default: Option<Value>, base: Option<u32>, options: Kwargs) -> Result<Value> {
    let default = default.or(options.get("default")?);
    let base = base.or(options.get("base")?).unwrap_or(10);
    options.assert_all_used()?;
    if !(2..=36).contains(&base) {
        return Err(invalid("the base of int must be between 2 and 36"));
    }

    let number = match value.kind() {
        ValueKind::String => value.as_str().and_then(|text| parse_int(text.trim(), base)),
        ValueKind::Bool => Some(value.is_true().into()),
        ValueKind::Number if value.is_integer() => return Ok(value.clone()),
        ValueKind::Number => {
            let float = f64::try_from(value.clone())?;
            if float.abs() < i128::MAX as f64 { Some(float as i128) } else { None }
        }
        _ => None,
    };
    if let Some(result) = number.map(Value::from).or(default) {
        return Ok(result);
    }

    // Suggest `float` only for text that it would turn into a usable number.
    let float: Option<f64> = value.as_str().and_then(|text| parse_float(text.trim()));
    if float.is_some_and(|float| float.abs() < i128::MAX as f64) {
        return Err(invalid("int needs a whole number; to drop a fraction, write `| float | int`"));
    }
    Err(invalid("int needs a whole number"))
}

/// Parses an integer, which may carry the usual prefix of its `base`, such as `0x`.
fn parse_int(text: &str, base: u32) -> Option<i128> {
    let prefix = match base {
        2 => "0b",
        8 => "0o",
        16 => "0x",
        _ => "",
    };
    let text = text.to_ascii_lowercase();
    let (sign, unsigned) = if text.starts_with(['+', '-']) { text.split_at(1) } else { ("+", text.as_str()) };
    let digits = unsigned.trim_prefix(prefix);
    i128::from_str_radix(&format!("{sign}{digits}"), base).ok()
}

/// The filter `float(default)`. It refuses `nan`, because calculations would propagate NaN through the file.
fn to_float(value: &Value, default: Option<Value>, options: Kwargs) -> Result<Value> {
    let default = default.or(options.get("default")?);
    options.assert_all_used()?;

    let number: Option<f64> = match value.kind() {
        ValueKind::String | ValueKind::Number => parse_float(value.to_string().trim()),
        ValueKind::Bool => Some(value.is_true().into()),
        _ => None,
    };
    match number {
        Some(number) if !number.is_nan() => Ok(number.into()),
        _ => default.ok_or_else(|| invalid("float needs a number, such as 0.5 or 1e3")),
    }
}

/// Formats `value` as JSON that is also valid YAML, by escaping the characters that YAML forbids or treats as
/// line breaks.
fn to_json(value: &Value, indent: Option<Value>, options: Kwargs) -> Result<String> {
    // An `if` expression without `else` can get here. It stands for empty text, but would become `null`.
    if value.is_undefined() {
        return Err(ErrorKind::UndefinedError.into());
    }

    let mut text = String::new();
    for character in minijinja::filters::tojson(value, indent, options)?.to_string().chars() {
        match u32::from(character) {
            n @ (0x7f..=0x9f | 0x2028 | 0x2029 | 0xfeff | 0xfffe | 0xffff) => text += &format!("\\u{n:04x}"),
            _ => text.push(character),
        }
    }
    Ok(text)
}

fn from_json(state: &State, text: String) -> Result<Value> {
    // Parsed JSON is up to a hundred times larger than its text, so charge for its items before they are
    // allocated. Each item follows one of these characters.
    state.consume_fuel(4 * text.matches(['[', '{', ',']).count() as u64)?;

    // A syntax error names a position, and quotes nothing.
    let json = serde_json::from_str(&text).map_err(|why| invalid(format!("the value is not JSON: {why}")))?;
    Ok(json_to_value(json))
}

/// Converts parsed JSON for use in a template. The parser limits the recursion to 128 levels.
fn json_to_value(json: Json) -> Value {
    match json {
        Json::Null => ().into(),
        Json::Bool(boolean) => boolean.into(),
        Json::Number(number) => number.as_i128().map_or_else(|| number.as_f64().into(), Value::from),
        Json::String(text) => text.into(),
        Json::Array(items) => items.into_iter().map(json_to_value).collect(),
        Json::Object(map) => {
            Value::from_pairs(map.into_iter().map(|(name, item)| (name, json_to_value(item))))
        }
    }
}

/// Decodes base64. Padding is optional, and white space is ignored, because the program `base64` wraps lines.
fn from_base64(mut text: String) -> Result<String> {
    text.retain(|character| !character.is_ascii_whitespace());
    let bytes = STANDARD_NO_PAD.decode(text.trim_end_matches('='));
    let bytes = bytes.map_err(|_| invalid("the value is not base64"))?;
    String::from_utf8(bytes).map_err(|_| invalid("the decoded value is not UTF-8"))
}

/// Quotes `text` as one word of a POSIX shell.
fn shell(text: String) -> Result<String> {
    if text.contains('\0') {
        return Err(invalid("a shell argument cannot contain NUL"));
    }
    Ok(format!("'{}'", text.replace('\'', r"'\''")))
}
