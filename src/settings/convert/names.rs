//! Names of nodes for any key of a map.
//!
//! A name must not be empty, `.` or `..`, contains no `/`, and is hidden if it starts with `_`. Such characters
//! are percent-encoded, and the empty key has the name `%`.

use std::borrow::Cow;

/// Name for the empty key. No other key has it, because `%` itself is encoded.
const EMPTY: &str = "%";

/// Returns the map key for the name of a node. A name that is not percent-encoded is its own key.
pub(crate) fn decode(name: &str) -> Cow<'_, str> {
    if !name.contains('%') {
        return Cow::Borrowed(name);
    }
    if name == EMPTY {
        return Cow::Borrowed("");
    }
    let (mut bytes, mut rest) = (Vec::with_capacity(name.len()), name.as_bytes());
    while let Some((&first, after)) = rest.split_first() {
        let encoded = (first == b'%').then(|| after.first_chunk().and_then(|digits| byte(*digits))).flatten();
        bytes.push(encoded.unwrap_or(first));
        rest = if encoded.is_some() { &after[2..] } else { after };
    }
    String::from_utf8(bytes).map_or(Cow::Borrowed(name), Cow::Owned)
}

/// Returns the name of the node for a map key.
pub(crate) fn encode(key: &str) -> Cow<'_, str> {
    let is_dots = matches!(key, "." | "..");
    let is_plain =
        |(at, c): (usize, char)| !(matches!(c, '/' | '%' | '\0') || is_dots || (at == 0 && c == '_'));
    match key {
        "" => Cow::Borrowed(EMPTY),
        _ if key.char_indices().all(is_plain) => Cow::Borrowed(key),
        _ => {
            let encoded = key.char_indices().map(|(at, c)| match is_plain((at, c)) {
                true => c.to_string(),
                false => format!("%{:02X}", u32::from(c)),
            });
            Cow::Owned(encoded.collect())
        }
    }
}

/// Returns the byte that two hexadecimal digits stand for.
fn byte(digits: [u8; 2]) -> Option<u8> {
    let [high, low] = digits.map(|digit| char::from(digit).to_digit(16));
    u8::try_from(high? * 16 + low?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::model::key::Key;

    #[test]
    fn names_are_decoded() {
        for (name, key) in [
            ("web", "web"),
            ("%", ""),
            ("%5Fx", "_x"),
            ("a%2Fb", "a/b"),
            ("100%25", "100%"),
            ("%2E", "."),
            ("%C3%A4", "ä"),
            // Names that no encoder wrote.
            ("100%", "100%"),
            ("%zz", "%zz"),
            ("%FF", "%FF"),
        ] {
            assert_eq!(decode(name), key, "{name}");
        }
    }

    #[test]
    fn any_key_has_a_name_that_is_decoded_to_it() {
        for key in ["", "a", "_a", "a_", "/", "a/b%", ".", "..", "...", "a.b", "%", "%25", "\0", "ä ö", "__"]
        {
            let name = encode(key);
            assert_eq!(decode(&name), key, "{name}");
            let child = Key::root().join(&name).unwrap();
            assert!(child.parts().count() == 1 && !child.name().starts_with('_'), "{child}");
        }
    }
}
