//! [`ReadError`]: the reason why a type cannot be read, and where.

use std::fmt;

use serde::de::{Error as _, Expected, Unexpected};

use super::hints::address;
use super::probe::Probe;
use super::refusal::{Needed, Refusal};
use crate::base::model::key::Key;

/// Reason for a missing key.
pub(crate) const MISSING: &str = "the key is missing, and has no default";

/// Reason for a field that is there under two names.
const DUPLICATE: &str = "the field is there twice: delete the key with its former name";

pub(crate) type Result<T, E = ReadError> = std::result::Result<T, E>;

/// Name of a type, and names of its fields or variants.
pub(crate) type Name = &'static str;
pub(crate) type Names = &'static [&'static str];

#[derive(Debug)]
pub(crate) struct ReadError {
    pub(crate) reason: String,
    /// Key of the value or directory, once it is known.
    pub(crate) key: Option<Key>,
    /// Value in a buffer of serde, which does not know the key.
    pub(crate) place: Option<Place>,
}

/// Refused or missing value.
#[derive(Debug)]
pub(crate) enum Place {
    /// Address of its text.
    Address(usize),
    /// The number that it was read as.
    Number(String),
    /// Name of a field that is missing, or there twice.
    Field(&'static str),
}

impl ReadError {
    /// Creates the error for a value of another type. It does not contain the value, because the type may have
    /// a secret below this key.
    fn mismatch(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        let found = match found {
            Unexpected::Str(_) | Unexpected::Char(_) | Unexpected::Bytes(_) => "text",
            Unexpected::Bool(_) => "true or false",
            Unexpected::Unsigned(_) | Unexpected::Signed(_) | Unexpected::Float(_) => "a number",
            Unexpected::Map => "a directory",
            Unexpected::Seq => "a list",
            Unexpected::UnitVariant => "a variant without content",
            _ => "another type",
        };
        Self::custom(format_args!("{found} was found, but {expected} is needed"))
    }

    /// Adds the key, unless the error has one from further down.
    pub(crate) fn at(mut self, key: &Key) -> Self {
        if self.key.is_none() {
            let field = if let Some(Place::Field(field)) = self.place { key.join(field).ok() } else { None };
            self.key = field.or_else(|| Some(key.clone()));
        }
        self
    }
}

impl serde::de::Error for ReadError {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self { reason: message.to_string(), key: None, place: None }
    }

    fn invalid_type(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        if let (Unexpected::Str(text), None) = (found, Probe::number(found)) {
            Refusal::Text(address(text), Needed::new(expected)).report();
        }
        Self::invalid_value(found, expected)
    }

    fn invalid_value(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        if let Some(number) = Probe::number(found) {
            Refusal::Probe(number, Needed::new(expected)).report();
        }
        let place = match found {
            Unexpected::Str(text) => Some(Place::Address(address(text))),
            Unexpected::Unsigned(number) => Some(Place::Number(number.to_string())),
            Unexpected::Signed(number) => Some(Place::Number(number.to_string())),
            _ => None,
        };
        Self { place, ..Self::mismatch(found, expected) }
    }

    /// The default message contains the value, which can be a secret of another variant.
    fn unknown_variant(variant: &str, expected: Names) -> Self {
        match Probe::number(Unexpected::Str(variant)) {
            Some(number) => Refusal::Probe(number, Needed::Other).report(),
            None => Refusal::Name(address(variant), expected).report(),
        }
        Self::custom(format_args!("the variant must be one of: {}", expected.join(", ")))
    }

    fn unknown_field(field: &str, expected: Names) -> Self {
        Refusal::Name(address(field), expected).report();
        Self::custom(serde::de::value::Error::unknown_field(field, expected))
    }

    fn missing_field(field: &'static str) -> Self {
        Self { place: Some(Place::Field(field)), ..Self::custom(MISSING) }
    }

    fn duplicate_field(field: &'static str) -> Self {
        Self { place: Some(Place::Field(field)), ..Self::custom(DUPLICATE) }
    }
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)
    }
}

impl std::error::Error for ReadError {}
