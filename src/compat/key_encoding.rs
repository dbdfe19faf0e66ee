//! Converts between request paths, which may contain any bytes, and keys of the tree, which are UTF-8 without
//! NUL.
//!
//! ```text
//!   path of a request    /café    /a\xff          /a\0
//!   key of the tree      /café    /a\u{10ffff}    /a\u{10ff00}
//! ```
//! Each byte that is not allowed in a key becomes one private-use character from U+10FF00 to U+10FFFF. If a
//! path already contains such a character, its four bytes are encoded in the same way. So the encoding is
//! reversible, and different paths give different keys.
//!
//! The directory [`RESERVED`] stores the users and roles. If a request names that path, one character of the
//! name is encoded, which gives a different key. So no request can access the directory.

use std::borrow::Cow;

/// Directory in the tree that no request can access.
pub(crate) const RESERVED: &str = "/_spinney";

/// Directories that store the users and the roles.
pub(crate) const USERS_DIR: &str = "/_spinney/auth/users";
pub(crate) const ROLES_DIR: &str = "/_spinney/auth/roles";

/// The code point that stands for byte 0 in a key. Byte `n` is encoded as `FIRST_CODE_POINT + n`.
const FIRST_CODE_POINT: u32 = 0x10_FF00;

/// The first two UTF-8 bytes of the characters U+10FF00 to U+10FFFF, which stand for raw bytes in a key.
/// Their third byte is at least 0xBC.
const UTF8_PREFIX: [u8; 2] = [0xF4, 0x8F];

/// Returns the key for the path of a request.
pub(crate) fn to_tree(path: &[u8]) -> Cow<'_, str> {
    match str::from_utf8(path) {
        Ok(text) if !path.contains(&0) && !has_encoded_byte(path) && !is_reserved(path) => {
            Cow::Borrowed(text)
        }
        _ => Cow::Owned(encode(path)),
    }
}

/// Converts a key of the tree back to the path that clients see. This is the inverse of [`to_tree`].
pub(crate) fn to_wire(path: &str) -> Cow<'_, [u8]> {
    if !has_encoded_byte(path.as_bytes()) {
        return Cow::Borrowed(path.as_bytes());
    }
    let mut bytes = Vec::with_capacity(path.len());
    for character in path.chars() {
        match u8::try_from((character as u32).wrapping_sub(FIRST_CODE_POINT)) {
            Ok(byte) => bytes.push(byte),
            Err(_) => bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    Cow::Owned(bytes)
}

/// Whether a key is [`RESERVED`], the directory for the server's own data, or lies below it.
pub(crate) fn is_reserved_key(path: &str) -> bool {
    is_reserved(path.as_bytes())
}

/// Whether a path is the directory [`RESERVED`] or lies below it. The leading slash is optional, as it is in
/// keys.
fn is_reserved(path: &[u8]) -> bool {
    let name = &RESERVED.as_bytes()[1..];
    let rest = path.trim_prefix(b"/").strip_prefix(name);
    rest.is_some_and(|rest| rest.is_empty() || rest[0] == b'/')
}

fn has_encoded_byte(bytes: &[u8]) -> bool {
    // The search for a single byte is fast, and rules out almost every name.
    bytes.contains(&UTF8_PREFIX[0])
        && bytes.windows(3).any(|window| window[..2] == UTF8_PREFIX && window[2] >= 0xBC)
}

fn encode(path: &[u8]) -> String {
    let mut text = String::with_capacity(path.len() + 16);
    let mut rest = path;
    if is_reserved(path) {
        // Encode the character after the underscore. A leading underscore hides a name from listings, and the
        // client's directory must stay hidden.
        let hidden =
            path.iter().position(|&byte| byte == b'_').expect("the reserved name begins with an underscore");
        text.push_str(if hidden == 0 { "_" } else { "/_" });
        text.push(encode_byte(path[hidden + 1]));
        rest = &path[hidden + 2..];
    }

    for chunk in rest.utf8_chunks() {
        for character in chunk.valid().chars() {
            if character == '\0' {
                text.push(encode_byte(0));
            } else if character as u32 >= FIRST_CODE_POINT {
                text.extend(character.encode_utf8(&mut [0; 4]).bytes().map(encode_byte));
            } else {
                text.push(character);
            }
        }
        text.extend(chunk.invalid().iter().copied().map(encode_byte));
    }
    text
}

fn encode_byte(byte: u8) -> char {
    char::from_u32(FIRST_CODE_POINT + u32::from(byte)).expect("the range has only valid characters")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn round_trip(path: &[u8]) -> String {
        let tree = to_tree(path).into_owned();
        assert_eq!(to_wire(&tree), path, "{tree:?}");
        assert!(!is_reserved_key(&tree) && !tree.contains('\0'), "{tree:?}");
        tree
    }

    #[test]
    fn text_is_unchanged() {
        for text in
            ["/", "/a/b", "/café", "/_hidden", "/_spinney2", "/a/_spinney", "/\u{10FEFF}", "/\u{FFFD}"]
        {
            assert_eq!(round_trip(text.as_bytes()), text);
        }
    }

    #[test]
    fn other_bytes_become_private_characters() {
        assert_eq!(round_trip(b"/a\xff"), "/a\u{10FFFF}");
        assert_eq!(round_trip(b"/a\0b"), "/a\u{10FF00}b");
        assert_eq!(round_trip("/\u{10FF41}".as_bytes()), "/\u{10FFF4}\u{10FF8F}\u{10FFBD}\u{10FF81}");
    }

    #[test]
    fn no_path_leads_to_the_reserved_directory() {
        assert_eq!(round_trip(b"/_spinney"), "/_\u{10FF73}pinney");
        assert_eq!(round_trip(b"/_spinney/auth\xff"), "/_\u{10FF73}pinney/auth\u{10FFFF}");
        assert_eq!(round_trip(b"_spinney/auth"), "_\u{10FF73}pinney/auth");
        assert!(
            is_reserved_key("/_spinney")
                && is_reserved_key("/_spinney/auth")
                && !is_reserved_key("/_spinneyx")
        );
    }

    proptest! {
        #[test]
        fn the_encoding_is_reversible(paths in proptest::collection::vec(path_part(), 1..6)) {
            round_trip(&[b"/".to_vec(), paths.concat()].concat());
            round_trip(&paths.concat());
        }
    }

    /// Generates parts of paths, many of them near the limits of the encoding.
    fn path_part() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![
            Just(b"_spinney".to_vec()),
            Just(b"/".to_vec()),
            proptest::collection::vec(any::<u8>(), 0..5),
            any::<char>().prop_map(|character| character.to_string().into_bytes()),
            (0x10_FEFE_u32..=0x10_FFFF)
                .prop_map(|code| char::from_u32(code).unwrap().to_string().into_bytes()),
        ]
    }
}
