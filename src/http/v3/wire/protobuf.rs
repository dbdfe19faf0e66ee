//! Protobuf, the encoding of messages in gRPC.
//!
//! ```text
//!   field    │ tag << 3 | 0 │ varint │                 A varint has 7 bits per byte, the lowest first.
//!            │ tag << 3 | 2 │ length │ bytes │         The bytes are a string, a message, or packed varints.
//! ```
//!
//! Unknown fields are skipped, and decoded byte fields share the input's buffer. The decoder is written by
//! hand because the crate `prost` cannot limit the number of list items in a request, which is necessary to
//! bound its memory: see [`ITEMS_MAX`](super::schema::ITEMS_MAX).

use bytes::{Buf as _, Bytes};

use super::schema::{DEPTH_MAX, Malformed, Message, Slot, Value, append};

// Protobuf's wire types, which are stored in the low three bits of a field's key.
const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
const DELIMITED: u64 = 2;
const FIXED_32: u64 = 5;

/// A field's value as read from the input, before it is converted to the field's declared type.
enum RawField {
    Varint(u64),
    Delimited(Bytes),
    /// A fixed-width value of 32 or 64 bits. Its content is discarded, because no supported field uses this
    /// type.
    Fixed,
}

/// Appends `message` to `out`.
pub(crate) fn encode(message: &dyn Message, out: &mut Vec<u8>) {
    message.visit(&mut |tag, _, value| {
        if !value.is_default() {
            write_field(tag, value, out);
        }
    });
}

/// Decodes `input` into `message`. Fields that `input` omits are left unchanged.
pub(crate) fn decode(message: &mut dyn Message, input: Bytes) -> Result<(), Malformed> {
    read_message(message, input, 1, &mut 0)
}

/// Appends what precedes the content of a field with `length` bytes: its tag and that length.
pub(super) fn write_delimiter(tag: u32, length: usize, out: &mut Vec<u8>) {
    write_varint(u64::from(tag) << 3 | DELIMITED, out);
    write_varint(length as u64, out);
}

/// Appends one field to `out`.
pub(super) fn write_field(tag: u32, value: Value<'_>, out: &mut Vec<u8>) {
    let mut write = |kind: u64, number: u64, bytes: &[u8]| {
        write_varint(u64::from(tag) << 3 | kind, out);
        write_varint(number, out);
        if !bytes.is_empty() {
            out.extend_from_slice(bytes);
        }
    };
    match value {
        Value::Absent => {}
        Value::Bool(is_true) => write(VARINT, u64::from(*is_true), &[]),
        Value::Signed(number) => write(VARINT, number.cast_unsigned(), &[]),
        Value::Unsigned32(&number) => write(VARINT, number.into(), &[]),
        Value::Unsigned(&number) | Value::Enum(number, _) => write(VARINT, number, &[]),
        Value::Bytes(bytes) => write(DELIMITED, bytes.len() as u64, bytes),
        Value::Text(text) => write(DELIMITED, text.len() as u64, text.as_bytes()),
        Value::List(list) => {
            for item in list.items() {
                write_field(tag, item, out);
            }
        }
        Value::Message(message) => {
            // The length precedes a nested message, but is known only after encoding it. Reserve one byte,
            // which is enough for most lengths.
            write_delimiter(tag, 0, out);
            let start = out.len();
            encode(message, out);
            let end = out.len();
            if let Ok(length @ ..0x80) = u8::try_from(end - start) {
                out[start - 1] = length;
                return;
            }

            // The length needs several bytes. Append them, move the first into the reserved byte, and rotate
            // the others to the front of the message.
            write_varint((end - start) as u64, out);
            let more = out.len() - end - 1;
            out[start - 1] = out.remove(end);
            out[start..].rotate_right(more);
        }
    }
}

/// Appends `number` as a varint: 7 bits in each byte, lowest first, with the top bit set if more bytes
/// follow.
fn write_varint(mut number: u64, out: &mut Vec<u8>) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn read_message(
    message: &mut dyn Message,
    mut input: Bytes,
    depth: usize,
    items: &mut usize,
) -> Result<(), Malformed> {
    if depth > DEPTH_MAX {
        return Err(Malformed::TooDeep);
    }
    while !input.is_empty() {
        let (tag, raw) = read_raw(&mut input).ok_or(Malformed::Syntax)?;
        if let Some((_, name)) = message.names().iter().find(|(known, _)| *known == tag)
            && let Some(slot) = message.field(tag)
        {
            read_field(slot, name, raw, depth, items)?;
        }
    }
    Ok(())
}

/// Stores `raw` in `slot`. `name` is the field's name for errors, `depth` is the current nesting of messages,
/// and `items` counts the list items in the whole request.
fn read_field(
    slot: Slot<'_>,
    name: &'static str,
    raw: RawField,
    depth: usize,
    items: &mut usize,
) -> Result<(), Malformed> {
    let invalid = Malformed::Field(name);
    match (slot, raw) {
        (Slot::Bool(field), RawField::Varint(number)) => *field = number != 0,
        (Slot::Signed(field), RawField::Varint(number)) => *field = number.cast_signed(),
        (Slot::Unsigned32(field), RawField::Varint(number)) => *field = number.try_into().or(Err(invalid))?,
        (Slot::Unsigned(field), RawField::Varint(number)) => *field = number,
        (Slot::Enum(field), RawField::Varint(number)) => field.select(number).ok_or(invalid)?,
        (Slot::Bytes(field), RawField::Delimited(bytes)) => *field = bytes,
        (Slot::Text(field), RawField::Delimited(bytes)) => {
            *field = String::from_utf8(bytes.into()).or(Err(invalid))?
        }
        (Slot::Message(field), RawField::Delimited(bytes)) => read_message(field, bytes, depth + 1, items)?,
        (Slot::List(list), RawField::Delimited(mut packed)) if list.has_numbers() => {
            while !packed.is_empty() {
                let number = RawField::Varint(read_varint(&mut packed).ok_or(invalid)?);
                read_field(append(list, items)?, name, number, depth, items)?;
            }
        }
        (Slot::List(list), raw) => read_field(append(list, items)?, name, raw, depth, items)?,
        _ => return Err(invalid),
    }
    Ok(())
}

/// Reads the tag and the value of the next field. Returns `None` if the input is truncated or invalid.
fn read_raw(input: &mut Bytes) -> Option<(u32, RawField)> {
    let key = read_varint(input)?;
    let raw = match key & 7 {
        VARINT => RawField::Varint(read_varint(input)?),
        DELIMITED => {
            let length = usize::try_from(read_varint(input)?).ok()?;
            if length > input.len() {
                return None;
            }
            RawField::Delimited(input.split_to(length))
        }
        FIXED_64 => input.try_get_u64_le().ok().map(|_| RawField::Fixed)?,
        FIXED_32 => input.try_get_u32_le().ok().map(|_| RawField::Fixed)?,
        _ => return None,
    };
    let tag = u32::try_from(key >> 3).ok()?;
    if tag == 0 { None } else { Some((tag, raw)) }
}

/// Reads a varint. Returns `None` if it is truncated or longer than 10 bytes.
fn read_varint(input: &mut Bytes) -> Option<u64> {
    let last = input.iter().take(10).position(|byte| *byte < 0x80)?;
    let number = input[..=last].iter().rfold(0, |number, byte| number << 7 | u64::from(byte & 0x7f));
    input.advance(last + 1);
    Some(number)
}
