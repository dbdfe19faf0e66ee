//! Encodes and decodes messages as JSON, in the format of etcd's gRPC gateway.
//!
//! Bytes are in base64, 64-bit numbers in quotes, and fields with default values are omitted. The decoder
//! also accepts names in camel case, numbers without quotes, enumerations by number, `null`, and unknown
//! fields.

use std::io::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use serde_json::Value as Json;

use super::schema::{DEPTH_MAX, ITEMS_MAX, Malformed, Message, Slot, Value, append};

/// Maximum number of JSON values in a request. It allows eight fields for each permitted list item.
const VALUES_MAX: usize = 8 * ITEMS_MAX;

/// Appends `message` to `out`.
pub(crate) fn encode(message: &dyn Message, out: &mut Vec<u8>) {
    out.push(b'{');
    let start = out.len();
    message.visit(&mut |_, name, value| {
        if !value.is_default() {
            let open = if out.len() == start { "\"" } else { ",\"" };
            out.extend_from_slice(open.as_bytes());
            out.extend_from_slice(name.as_bytes());
            out.extend_from_slice(b"\":");
            write_value(value, out);
        }
    });
    out.push(b'}');
}

/// Decodes `input` into `message`. Fields that `input` omits are left unchanged, and an empty input is valid.
pub(crate) fn decode(message: &mut dyn Message, input: &[u8]) -> Result<(), Malformed> {
    // Limit the number of values before parsing, because the parser allocates up to 700 bytes for each
    // object, even in unknown fields. Counting brackets and commas works because base64 data contains
    // neither.
    if input.iter().filter(|byte| matches!(byte, b'{' | b'[' | b',')).count() > VALUES_MAX {
        return Err(Malformed::TooManyItems);
    }
    match serde_json::Deserializer::from_slice(input).into_iter().next() {
        None | Some(Ok(Json::Null)) => Ok(()),
        Some(Ok(json @ Json::Object(_))) => read_field(Slot::Message(message), "", &json, 0, &mut 0),
        Some(_) => Err(Malformed::Syntax),
    }
}

/// Appends the value of one field to `out`.
pub(super) fn write_value(value: Value<'_>, out: &mut Vec<u8>) {
    // Writing to a vector cannot fail.
    match value {
        Value::Absent => {}
        Value::Bool(is_true) => _ = write!(out, "{is_true}"),
        Value::Signed(number) => _ = write!(out, "\"{number}\""),
        Value::Unsigned(number) => _ = write!(out, "\"{number}\""),
        Value::Unsigned32(number) => _ = write!(out, "{number}"),
        Value::Enum(number, None) => _ = write!(out, "{number}"),
        Value::Enum(_, Some(name)) => _ = write!(out, "\"{name}\""),
        Value::Bytes(bytes) => _ = write!(out, "\"{}\"", STANDARD.encode(bytes)),
        Value::Text(text) => _ = serde_json::to_writer(out, text),
        Value::Message(message) => encode(message, out),
        Value::List(list) => {
            for (position, item) in list.items().enumerate() {
                out.push(if position == 0 { b'[' } else { b',' });
                write_value(item, out);
            }
            out.push(b']');
        }
    }
}

/// Converts a number such as `5.0` to `5`. Some languages send all numbers in that form, and etcd accepts it.
fn as_whole_number(json: &Json) -> Option<Json> {
    // Beyond this, a float may differ from the number that was sent.
    const EXACT_INTEGER_MAX: f64 = (1_u64 << 53) as f64;
    let float = json
        .as_f64()
        .filter(|float| json.is_f64() && float.fract() == 0.0 && float.abs() < EXACT_INTEGER_MAX)?;
    Some((float as i64).into())
}

/// Decodes `json` into `slot`. `name` is the field's name for errors, `depth` is the current nesting of
/// messages, and `items` counts the list items in the whole request.
fn read_field(
    slot: Slot<'_>,
    name: &'static str,
    json: &Json,
    depth: usize,
    items: &mut usize,
) -> Result<(), Malformed> {
    let invalid = Malformed::Field(name);
    let whole = as_whole_number(json);
    let json = whole.as_ref().unwrap_or(json);
    match (slot, json) {
        (Slot::Bool(field), Json::Bool(is_true)) => *field = *is_true,
        (Slot::Signed(field), Json::String(text)) => *field = text.parse().or(Err(invalid))?,
        (Slot::Signed(field), _) => *field = json.as_i64().ok_or(invalid)?,
        (Slot::Unsigned32(field), _) => *field = json.as_u64().ok_or(invalid)?.try_into().or(Err(invalid))?,
        (Slot::Unsigned(field), Json::String(text)) => *field = text.parse().or(Err(invalid))?,
        (Slot::Unsigned(field), _) => *field = json.as_u64().ok_or(invalid)?,
        (Slot::Enum(field), _) => {
            let by_name = field.names().iter().position(|name| json == name).map(|number| number as u64);
            let by_number = json.as_i64().map(i64::cast_unsigned);
            by_name.or(by_number).and_then(|number| field.select(number)).ok_or(invalid)?;
        }
        (Slot::Bytes(field), Json::String(text)) => {
            let text = text.trim_end_matches('=').replace(['\r', '\n'], "");
            let bytes = STANDARD_NO_PAD.decode(&text).or_else(|_| URL_SAFE_NO_PAD.decode(&text));
            *field = bytes.or(Err(invalid))?.into();
        }
        (Slot::Text(field), Json::String(text)) => field.clone_from(text),
        (Slot::Message(_), _) if depth == DEPTH_MAX => return Err(Malformed::TooDeep),
        (Slot::Message(message), Json::Object(object)) => {
            for (given, json) in object.iter().filter(|(_, json)| !json.is_null()) {
                if let Some((tag, name)) = message.names().iter().find(|(_, name)| is_spelling(given, name))
                    && let Some(slot) = message.field(*tag)
                {
                    read_field(slot, name, json, depth + 1, items)?;
                }
            }
        }
        (Slot::List(list), Json::Array(array)) => {
            for json in array {
                read_field(append(list, items)?, name, json, depth, items)?;
            }
        }
        _ => return Err(invalid),
    }
    Ok(())
}

/// Whether `given` is `name`, or `name` in camel case.
fn is_spelling(given: &str, name: &str) -> bool {
    let mut letters = name.bytes();
    let camel_case = std::iter::from_fn(|| match letters.next()? {
        b'_' => letters.next().map(|letter| letter.to_ascii_uppercase()),
        letter => Some(letter),
    });
    given == name || given.bytes().eq(camel_case)
}
