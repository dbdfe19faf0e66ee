//! [`Probe`]: a placeholder that finds out what a type needs at one place.

use serde::de::{Deserializer, Error as _, Unexpected, Visitor};

use super::forward::{forward_scalars, forward_similar_types};
use super::read_error::{Names, ReadError, Result};
use super::scalar::Scalar;
use crate::settings::secret;

/// Character of the first probe: the start of Unicode's two planes for private use.
const FIRST: u32 = 0xF_0000;

/// Maximum number of capitals after the first letter in the [`spellings`] of a name. It allows names of four words.
const CAPITALS_MAX: usize = 3;

/// Maximum number of [`spellings`] of a name. All of a name with 25 letters are among them.
const SPELLINGS_MAX: usize = 5_000;

/// Placeholder for a directory, or for the value of a name. It is a single character, because no content of the
/// store is buffered as one, nearly all types refuse one, and serde's error contains it.
#[derive(Clone, Copy)]
pub(crate) struct Probe(char);

impl Probe {
    /// Returns the probe with this number. `None` if there are no more characters.
    pub(crate) fn new(number: usize) -> Option<Self> {
        char::from_u32(u32::try_from(number).ok()?.checked_add(FIRST)?).map(Self)
    }

    /// Returns the number of the probe that a type has refused, if it was one.
    pub(crate) fn number(found: Unexpected<'_>) -> Option<usize> {
        let character = match found {
            Unexpected::Char(character) => character,
            Unexpected::Str(text) => text.parse().ok()?,
            _ => return None,
        };
        usize::try_from(u32::from(character).checked_sub(FIRST)?).ok()
    }

    /// Refuses the probe for a type that says what it needs. Text would accept a character.
    fn refuse<T>(self) -> Result<T> {
        secret::locate();
        Err(ReadError::invalid_type(Unexpected::Char(self.0), &"a value"))
    }

    fn scalar(self) -> Result<Scalar<'static>> {
        self.refuse()
    }
}

macro_rules! refused {
    ($($method:ident($($argument:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(self, $(_: $argument,)* _: V) -> Result<V::Value> {
            self.refuse()
        }
    )*};
}

impl<'de> Deserializer<'de> for Probe {
    type Error = ReadError;

    forward_similar_types!();
    forward_scalars!();

    refused! {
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

/// Returns the other names that a field can have, if `name` is a part of a variable's name in lower case: those of
/// serde's `rename_all`, and `Train-Case`.
pub(crate) fn spellings(name: &str) -> Vec<String> {
    let words: Vec<_> = name.split(['_', '-']).collect();
    let capitalized: Vec<_> = words.iter().map(|word| with_capital(word, 0)).collect();
    let mut spellings = Vec::new();
    for separator in ["_", "-"] {
        let joined = words.join(separator);
        spellings.extend([joined.to_ascii_uppercase(), capitalized.join(separator), joined]);
    }
    // A name in camel case does not tell where its words start. Each round adds a capital behind the last one.
    let mut round = vec![(name.to_owned(), 0), (with_capital(name, 0), 0)];
    for _ in 0..if words.len() == 1 { CAPITALS_MAX } else { 0 } {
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
