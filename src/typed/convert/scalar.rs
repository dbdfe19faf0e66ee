//! Deserializer for text: the value of a file, the name of a node, or a value in a JSON list.

use std::borrow::Cow;
use std::str::FromStr;

use serde::de::value::{BorrowedStrDeserializer, MapDeserializer, StringDeserializer};
use serde::de::{Deserializer, Error as _, IntoDeserializer, Visitor};

use super::forward::forward_similar_types;
use super::json;
use super::read_error::{Names, ReadError, Result};
use super::rejection::ExpectedKind;
use crate::base::model::duration;
use crate::error::excerpt;
use crate::typed::secret::{REDACTED, REDACTED_ERROR};

/// Text that is parsed as whatever type the caller asks for: a number, a string, a duration and so on.
#[derive(Debug)]
pub(crate) struct Scalar<'de> {
    pub(crate) text: Cow<'de, str>,
    /// If true, [`Deserializer::deserialize_any`] infers a type from the text, so that `42` becomes a number.
    /// If false, it always yields a string.
    pub(crate) is_typed: bool,
}

impl<'de> Scalar<'de> {
    /// Returns an error which says that the text is not the `expected` kind of value, such as "a number".
    fn is_not<T>(&self, expected: &str) -> Result<T> {
        let text = &self.text;
        Err(ReadError::custom(match text.trim() {
            "" => format!("the value is empty, not {expected}"),
            _ => format!("{:?} is not {expected}", excerpt(text)),
        }))
    }

    /// Passes the text to `visitor` as a string. It is not trimmed, because spaces can be significant. Fails
    /// if the text is `[secret]`, the placeholder that exports show instead of a secret.
    fn visit_text<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.text == REDACTED {
            return Err(ReadError::custom(REDACTED_ERROR));
        }
        match self.text {
            Cow::Borrowed(text) => visitor.visit_borrowed_str(text),
            Cow::Owned(text) => visitor.visit_string(text),
        }
    }

    /// Passes the text to `visitor` as the first type that it parses as: unit, number, bool, JSON list or
    /// duration. Falls back to a string.
    fn visit_typed<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let text = self.text.trim();
        if text.is_empty() {
            visitor.visit_unit()
        } else if let Ok(number) = text.parse() {
            visitor.visit_u64(number)
        } else if let Ok(number) = text.parse() {
            visitor.visit_i64(number)
        } else if let Some(number) = float(text) {
            visitor.visit_f64(number)
        } else if let Ok(boolean) = text.parse() {
            visitor.visit_bool(boolean)
        } else if text.starts_with('[')
            && let Ok(list) = json::parse(text)
        {
            list.deserialize_any(visitor)
        } else if duration::parse(text).is_some() {
            self.visit_duration(visitor)
        } else {
            self.visit_text(visitor)
        }
    }

    /// Parses a duration such as `30s`, and passes it to `visitor` as the map of `secs` and `nanos` that
    /// `std::time::Duration` expects.
    fn visit_duration<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let Some(duration) = duration::parse(self.text.trim()) else {
            return self.is_not("a duration such as 30s, 250ms or 1h30m");
        };
        let fields = [("secs", duration.as_secs()), ("nanos", u64::from(duration.subsec_nanos()))];
        visitor.visit_map(MapDeserializer::new(fields.into_iter()))
    }
}

/// The type being deserialized has rejected `text` as a string, because it expects `expected`. Returns true
/// if a retry may help, because the text looks like a number, bool, list or duration. Blank text qualifies
/// only for a unit, and an `f32` requires a number within its range.
pub(crate) fn may_fit(text: &str, expected: ExpectedKind) -> bool {
    match text.trim() {
        "" => expected == ExpectedKind::Unit,
        text if expected == ExpectedKind::SmallFloat => float::<f32>(text).is_some(),
        "true" | "false" => true,
        text => text.starts_with('[') || float::<f64>(text).is_some() || duration::parse(text).is_some(),
    }
}

/// Parses the usual spellings of a bool, in upper or lower case.
///
/// Use this only where the type accepts nothing but a bool. Elsewhere, `1` is a number and `no` is text.
pub(crate) fn parse_bool(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Some(true),
        "false" | "no" | "off" | "0" => Some(false),
        _ => None,
    }
}

/// Parses a float. Returns `None` if the text is not a number, or if it overflows `F`. An explicit `inf` is
/// accepted.
pub(crate) fn float<F: FromStr + Into<f64> + Copy>(text: &str) -> Option<F> {
    let has_digits = text.contains(|c: char| c.is_ascii_digit());
    let number: F = text.parse().ok()?;
    if has_digits && number.into().is_infinite() { None } else { Some(number) }
}

/// Whether a type with this name and these fields is `std::time::Duration`.
pub(crate) fn is_duration(name: &str, fields: &[&str]) -> bool {
    name == "Duration" && fields == ["secs", "nanos"]
}

macro_rules! integers {
    ($($method:ident $visit:ident $type:ty)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
            match self.text.trim().parse() {
                Ok(number) => visitor.$visit(number),
                Err(_) => self.is_not(&format!("a whole number from {} to {}", <$type>::MIN, <$type>::MAX)),
            }
        }
    )*};
}

macro_rules! floats {
    ($($method:ident $visit:ident $type:ty)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
            match float(self.text.trim()) {
                Some(number) => visitor.$visit(number),
                None if self.text.trim().parse::<$type>().is_err() => self.is_not("a number"),
                None => self.is_not(&format!("a number from {:e} to {:e}", <$type>::MIN, <$type>::MAX)),
            }
        }
    )*};
}

impl<'de> Deserializer<'de> for Scalar<'de> {
    type Error = ReadError;

    forward_similar_types!();

    integers! {
        deserialize_i8 visit_i8 i8
        deserialize_i16 visit_i16 i16
        deserialize_i32 visit_i32 i32
        deserialize_i64 visit_i64 i64
        deserialize_i128 visit_i128 i128
        deserialize_u8 visit_u8 u8
        deserialize_u16 visit_u16 u16
        deserialize_u32 visit_u32 u32
        deserialize_u64 visit_u64 u64
        deserialize_u128 visit_u128 u128
    }

    floats! {
        deserialize_f32 visit_f32 f32
        deserialize_f64 visit_f64 f64
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match parse_bool(&self.text) {
            Some(boolean) => visitor.visit_bool(boolean),
            None => self.is_not("true or false"),
        }
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.is_typed { self.visit_typed(visitor) } else { self.visit_text(visitor) }
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.visit_text(visitor)
    }

    fn deserialize_char<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.text.parse().or_else(|_| self.text.trim().parse()) {
            Ok(character) => visitor.visit_char(character),
            Err(_) => self.is_not("a single character"),
        }
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.text {
            Cow::Borrowed(text) => visitor.visit_borrowed_bytes(text.as_bytes()),
            Cow::Owned(text) => visitor.visit_byte_buf(text.into_bytes()),
        }
    }

    /// A value that exists is `Some`, even if it is empty.
    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_some(self)
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.text.trim().is_empty() {
            return visitor.visit_unit();
        }
        // Do not quote the value, because a newer version of the application may store a secret at this key.
        Err(ReadError::custom("expected an empty value, but found a non-empty one"))
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if !self.text.trim_start().starts_with('[') {
            // Do not quote the value, because the list's items may be secrets.
            let reason = "the value is not a list: use a directory, or JSON such as [\"a\", \"b\"]";
            return Err(ReadError::custom(reason));
        }
        json::parse(&self.text)?.deserialize_any(visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, _: V) -> Result<V::Value> {
        Err(ReadError::custom("expected a directory, but found a value"))
    }

    fn deserialize_struct<V: Visitor<'de>>(self, name: &str, fields: Names, visitor: V) -> Result<V::Value> {
        if is_duration(name, fields) { self.visit_duration(visitor) } else { self.deserialize_map(visitor) }
    }

    /// Reads the text as the name of a unit variant.
    fn deserialize_enum<V: Visitor<'de>>(self, _: &str, _: Names, visitor: V) -> Result<V::Value> {
        match self.text {
            Cow::Borrowed(text) => visitor.visit_enum(BorrowedStrDeserializer::new(text.trim())),
            Cow::Owned(text) => {
                let name: StringDeserializer<_> = text.trim().to_owned().into_deserializer();
                visitor.visit_enum(name)
            }
        }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_unit()
    }
}

impl<'de> IntoDeserializer<'de, ReadError> for Scalar<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}
