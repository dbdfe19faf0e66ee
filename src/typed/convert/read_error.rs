//! [`ReadError`] describes why deserialization failed, and at which key.

use std::fmt;

use serde::de::{Expected, Unexpected};

use super::hints::address;
use super::probe::Probe;
use super::rejection::{ExpectedKind, Rejection};
use crate::base::model::key::Key;
use crate::error::Error;

/// The error message for a required key that does not exist.
pub(crate) const MISSING: &str = "the key is missing, and has no default";

/// The error message for a field that is stored under two names, such as its current name and an alias.
const DUPLICATE: &str = "the field is set twice: delete the key with its former name";

pub(crate) type Result<T, E = ReadError> = std::result::Result<T, E>;

/// The name of a type, field or variant, as serde passes it.
pub(crate) type Name = &'static str;
/// The names of all fields of a struct, or of all variants of an enum.
pub(crate) type Names = &'static [&'static str];

/// A deserialization error. Creating one for a wrong type or an unknown name also records a [`Rejection`], so
/// that the next pass can present the value differently, for example as a number instead of a string.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReadError {
    pub(crate) reason: String,
    /// The key of the value or directory that caused the error, once it is known.
    pub(crate) key: Option<Key>,
    /// serde creates errors without knowing which key is being read. This holds what it does reveal, such as
    /// the rejected value or a field's name, so that the key can be found later.
    pub(crate) clue: Option<ErrorClue>,
}

/// What serde reveals about the value that caused an error. It is used to work out that value's key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ErrorClue {
    /// The memory address of the string that the target type rejected. The string is borrowed from a node, so
    /// the address identifies that node.
    Address(usize),
    /// The integer that the target type rejected, in decimal. serde does not say which key it came from, so
    /// we later look for a node whose value is this text.
    Number(String),
    /// The name of a field that is missing.
    MissingField(&'static str),
    /// The name of a field that is set twice.
    DuplicateField(&'static str),
    /// A required key does not exist, and serde has not named its field.
    MissingValue,
    /// The type has rejected the marker of a trial.
    Marker,
}

impl ReadError {
    /// Creates an error, and records it in case serde swallows it.
    fn reported(reason: String, clue: Option<ErrorClue>) -> Self {
        let error = Self { reason, key: None, clue };
        Rejection::Error(error.clone()).report();
        error
    }

    /// Returns the reason for a value of the wrong type. The message omits the value, because it may be a
    /// secret.
    fn mismatch(found: Unexpected<'_>, expected: &dyn Expected) -> String {
        let found = match found {
            Unexpected::Str(_) | Unexpected::Char(_) | Unexpected::Bytes(_) => "text",
            Unexpected::Bool(_) => "true or false",
            Unexpected::Unsigned(_) | Unexpected::Signed(_) | Unexpected::Float(_) => "a number",
            Unexpected::Map => "a directory",
            Unexpected::Seq => "a list",
            Unexpected::UnitVariant => "a variant without content",
            _ => "another type",
        };
        format!("{found} was found, but {expected} is needed")
    }

    /// Records that the error occurred at `key`, unless a more deeply nested key is already recorded. For a
    /// missing or duplicate field, the field's name is appended to `key`.
    pub(crate) fn at(mut self, key: &Key) -> Self {
        if self.key.is_none() {
            let field = match self.clue {
                Some(ErrorClue::MissingField(field) | ErrorClue::DuplicateField(field)) => {
                    key.join(field).ok()
                }
                _ => None,
            };
            self.key = field.or_else(|| Some(key.clone()));
        }
        self
    }
}

impl serde::de::Error for ReadError {
    fn custom<T: fmt::Display>(message: T) -> Self {
        // An application's own `Deserialize` code may wrap one of our errors. serde then keeps nothing but
        // its text.
        let reason = message.to_string();
        let clue = reason.starts_with(MISSING).then_some(ErrorClue::MissingValue);
        Self::reported(reason, clue)
    }

    fn invalid_type(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        if let Unexpected::Str(text) = found
            && Probe::number(found).is_none()
        {
            let kind = match ExpectedKind::new(expected) {
                ExpectedKind::Struct if expected.to_string() == "struct Duration" => ExpectedKind::Duration,
                kind => kind,
            };
            Rejection::Text(address(text), kind).report();
        }
        Self::invalid_value(found, expected)
    }

    fn invalid_value(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        if let Some(number) = Probe::number(found) {
            Rejection::Probe(number, ExpectedKind::new(expected)).report();
        }
        if found == Unexpected::NewtypeStruct {
            Rejection::Marker(ExpectedKind::new(expected)).report();
        }
        let clue = match found {
            Unexpected::Str(text) => Some(ErrorClue::Address(address(text))),
            Unexpected::Unsigned(number) => Some(ErrorClue::Number(number.to_string())),
            Unexpected::Signed(number) => Some(ErrorClue::Number(number.to_string())),
            Unexpected::NewtypeStruct => Some(ErrorClue::Marker),
            _ => None,
        };
        Self::reported(Self::mismatch(found, expected), clue)
    }

    /// Replaces serde's default message, which quotes the value. The value may be a secret that was meant for
    /// another variant.
    fn unknown_variant(variant: &str, expected: Names) -> Self {
        match Probe::number(Unexpected::Str(variant)) {
            Some(number) => Rejection::Probe(number, ExpectedKind::Other).report(),
            None => Rejection::Name(address(variant), expected).report(),
        }
        let error = Self::custom(format_args!("the variant must be one of: {}", expected.join(", ")));
        Self { clue: Some(ErrorClue::Address(address(variant))), ..error }
    }

    fn unknown_field(field: &str, expected: Names) -> Self {
        Rejection::Name(address(field), expected).report();
        Self::custom(serde::de::value::Error::unknown_field(field, expected))
    }

    fn missing_field(field: &'static str) -> Self {
        Self { reason: MISSING.to_owned(), key: None, clue: Some(ErrorClue::MissingField(field)) }
    }

    fn duplicate_field(field: &'static str) -> Self {
        Self { clue: Some(ErrorClue::DuplicateField(field)), ..Self::custom(DUPLICATE) }
    }
}

impl From<ReadError> for Error {
    fn from(ReadError { reason, key, .. }: ReadError) -> Self {
        Self::Unreadable { key: key.unwrap_or_else(Key::root), reason }
    }
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)
    }
}

impl std::error::Error for ReadError {}
