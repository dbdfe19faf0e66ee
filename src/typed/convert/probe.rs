//! A [`Probe`] is a placeholder that is deserialized instead of a real value. The resulting error reveals
//! what the target type expects there.

use serde::de::{Deserializer, Error as _, Unexpected, Visitor};

use super::forward::{forward_scalars, forward_similar_types};
use super::read_error::{Names, ReadError, Result};
use super::scalar::Scalar;
use crate::typed::secret;

/// A probe is encoded as the character with the code point `FIRST_CODE_POINT + number`. This is the start of
/// Unicode's two private use planes.
const FIRST_CODE_POINT: u32 = 0xF_0000;

/// The name of an environment variable does not show where the words of a camel case field begin. This is the
/// maximum number of capitals that [`spellings`] tries after the first letter when it guesses a camel case
/// name. This covers names of up to four words.
const CAPITALS_MAX: usize = 3;

/// The maximum number of spellings, such as `maxSize` and `MaxSize`, that are tried when matching an
/// environment variable to a field. This is enough for a name with 25 letters.
const SPELLINGS_MAX: usize = 5_000;

/// A numbered placeholder that is offered instead of a directory or a field's value, so that serde's error
/// reveals what the target type expects there.
///
/// It is encoded as a single `char` for three reasons: real content is never buffered as a `char`, nearly all
/// types reject a `char`, and serde's error includes the rejected character.
#[derive(Clone, Copy)]
pub(crate) struct Probe(char);

impl Probe {
    /// Returns `None` if `number` is too large to be encoded as a character.
    pub(crate) fn new(number: usize) -> Option<Self> {
        char::from_u32(u32::try_from(number).ok()?.checked_add(FIRST_CODE_POINT)?).map(Self)
    }

    /// If `found`, the unexpected value in a serde error, is a probe, returns the probe's number.
    pub(crate) fn number(found: Unexpected<'_>) -> Option<usize> {
        let character = match found {
            Unexpected::Char(character) => character,
            Unexpected::Str(text) => text.parse().ok()?,
            _ => return None,
        };
        usize::try_from(u32::from(character).checked_sub(FIRST_CODE_POINT)?).ok()
    }

    /// Signals that the type has tried to read the probe, with a type error that contains the probe. We
    /// cannot leave the error to serde's visitor, because a string visitor would accept a `char`.
    fn reject<T>(self) -> Result<T> {
        secret::locate();
        Err(ReadError::invalid_type(Unexpected::Char(self.0), &"a value"))
    }

    fn scalar(self) -> Result<Scalar<'static>> {
        self.reject()
    }
}

macro_rules! rejected {
    ($($method:ident($($argument:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(self, $(_: $argument,)* _: V) -> Result<V::Value> {
            self.reject()
        }
    )*};
}

impl<'de> Deserializer<'de> for Probe {
    type Error = ReadError;

    forward_similar_types!();
    forward_scalars!();

    rejected! {
        deserialize_bytes() deserialize_option() deserialize_unit() deserialize_seq() deserialize_map()
        deserialize_struct(&'static str, Names)
        deserialize_enum(&'static str, Names)
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_char(self.0)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_unit()
    }
}

/// Returns the other ways in which a field might spell `name`, a lowercase segment of an environment
/// variable's name. These are the styles of serde's `rename_all`, plus `Train-Case`.
pub(crate) fn spellings(name: &str) -> Vec<String> {
    let words: Vec<_> = name.split(['_', '-']).collect();
    let capitalized: Vec<_> = words.iter().map(|word| with_capital(word, 0)).collect();
    let mut spellings = Vec::new();
    for separator in ["_", "-"] {
        let joined = words.join(separator);
        spellings.extend([joined.to_ascii_uppercase(), capitalized.join(separator), joined]);
    }

    // An environment variable such as `MAXSIZE` may stand for the field `maxSize`, but does not show where
    // the words start. So try every position. Each entry is a spelling and the position of its last capital,
    // and each round adds one capital further right.
    let mut round = vec![(name.to_owned(), 0), (with_capital(name, 0), 0)];
    let rounds = if words.len() == 1 { CAPITALS_MAX } else { 0 };
    for _ in 0..rounds {
        let longer = round.iter().flat_map(|(spelling, last)| {
            (last + 1..name.len()).map(move |at| (with_capital(spelling, at), at))
        });
        round = longer.take(SPELLINGS_MAX.saturating_sub(spellings.len())).collect();
        spellings.extend(round.iter().map(|(spelling, _)| spelling.clone()));
    }

    spellings.retain(|spelling| spelling != name);
    spellings.sort_unstable();
    spellings.dedup();
    spellings
}

fn with_capital(name: &str, at: usize) -> String {
    let mut name = name.to_owned();
    if let Some(letter) = name.get_mut(at..=at) {
        letter.make_ascii_uppercase();
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_the_spellings_of_serde() {
        assert_eq!(spellings("a_b"), ["A-B", "A_B", "a-b"]);
        assert!(spellings("80").is_empty());
        let long = spellings("maxidleconnectionsperhost");
        assert!(long.len() <= SPELLINGS_MAX && long.iter().any(|name| name == "MaxIdleConnectionsperHost"));
        assert!(spellings(&"ä".repeat(100)).is_empty() && spellings(&"a".repeat(100)).len() <= SPELLINGS_MAX);
    }
}
