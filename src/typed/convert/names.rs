//! Escapes map keys, so that any string can be used as the name of a node.
//!
//! A node's name must not be empty, `.` or `..`, and must not contain `/`. A name that starts with `_` hides
//! the node. The offending characters are percent-encoded, and the empty map key is stored as `%`.

use std::borrow::Cow;

/// The node name that represents the empty map key. It cannot collide with another key, because a literal `%`
/// is encoded as `%25`.
const EMPTY: &str = "%";

/// The length of an escape such as `%2F`.
pub(crate) const ESCAPE_BYTES: usize = 3;

/// Decodes the name of a node into a map key. Anything that is not valid percent-encoding is left unchanged.
pub(crate) fn decode(name: &str) -> Cow<'_, str> {
    if !name.bytes().any(|byte| byte == b'%') {
        return Cow::Borrowed(name);
    }
    if name == EMPTY {
        return Cow::Borrowed("");
    }

    let mut bytes = Vec::with_capacity(name.len());
    let mut rest = name.as_bytes();
    while let Some((&first, after)) = rest.split_first() {
        if let Some(decoded) = leading_escape(rest) {
            bytes.push(decoded);
            rest = &rest[ESCAPE_BYTES..];
        } else {
            bytes.push(first);
            rest = after;
        }
    }
    String::from_utf8(bytes).map_or(Cow::Borrowed(name), Cow::Owned)
}

/// Encodes a map key as a valid node name, using percent-encoding where necessary.
pub(crate) fn encode(key: &str) -> Cow<'_, str> {
    let is_dots = matches!(key, "." | "..");
    let is_plain =
        |(at, c): (usize, char)| !(matches!(c, '/' | '%' | '\0') || is_dots || (at == 0 && c == '_'));
    match key {
        "" => Cow::Borrowed(EMPTY),
        _ if key.bytes().map(char::from).enumerate().all(is_plain) => Cow::Borrowed(key),
        _ => {
            let encoded = key.char_indices().map(|(at, c)| match is_plain((at, c)) {
                true => c.to_string(),
                false => format!("%{:02X}", u32::from(c)),
            });
            Cow::Owned(encoded.collect())
        }
    }
}

/// Returns `name` as a file's content has it. A name such as `50%` is always percent-encoded there, but may
/// be unencoded in the store.
pub(crate) fn normalize(name: &str) -> Cow<'_, str> {
    match decode(name) {
        Cow::Borrowed(key) => encode(key),
        Cow::Owned(key) => Cow::Owned(encode(&key).into_owned()),
    }
}

/// Returns another name for the same map key as `name`, so that a directory can contain that key twice.
pub(crate) fn encode_all(name: &str) -> String {
    Vec::from_iter(decode(name).bytes().map(|byte| format!("%{byte:02X}"))).concat()
}

/// Returns the byte that the escape at the start of `text` stands for, if there is one.
pub(crate) fn leading_escape(text: &[u8]) -> Option<u8> {
    let [b'%', high, low, ..] = *text else { return None };
    let [high, low] = [high, low].map(|digit| char::from(digit).to_digit(16));
    u8::try_from(high? * 16 + low?).ok()
}

/// Converts one stored name of a key's path into its spelling in a variable: `log-level` becomes `LOG_LEVEL`. Adjacent
/// punctuation gives only one `_`, because two would separate levels.
#[cfg(feature = "client")]
pub(crate) fn variable_part(name: &str) -> String {
    let mut part = String::new();
    for character in decode(name).chars() {
        if character.is_ascii_alphanumeric() || character == '_' || !character.is_ascii() {
            part.push(character.to_ascii_uppercase());
        } else if !part.ends_with('_') {
            part.push('_');
        }
    }
    part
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
            // `encode` never produces these names, but a user may have written them.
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
