//! Decodes handshake messages. A message that decodes must encode to the same bytes.

use spinney::internals::net::wire::{
    CLOSING_BYTES, Challenge, Conclusion, GREETING_BYTES, Hello, Proof, VERSION_MAX,
};

pub(crate) fn run(bytes: &[u8]) {
    if let Some(part) = bytes.first_chunk::<GREETING_BYTES>() {
        greeting(part);
        greeting(&with_its_checksum(*part));
    }
    if let Some(part) = bytes.first_chunk::<CLOSING_BYTES>() {
        closing(part);
        closing(&with_its_checksum(*part));
    }
}

/// Adds the magic and a valid checksum, which the fuzzer would not find.
fn with_its_checksum<const N: usize>(mut bytes: [u8; N]) -> [u8; N] {
    bytes[..8].copy_from_slice(b"SPINPEER");
    let crc = crc32fast::hash(&bytes[..N - 4]);
    bytes[N - 4..].copy_from_slice(&crc.to_le_bytes());
    bytes
}

fn greeting(bytes: &[u8; GREETING_BYTES]) {
    if let Ok(hello) = Hello::decode(bytes) {
        assert_eq!(&hello.encode(), bytes);
        if let Some(version) = hello.version() {
            assert!(version <= VERSION_MAX && (hello.version_min..=hello.version_max).contains(&version));
        }
    }
    if let Ok(challenge) = Challenge::decode(bytes) {
        assert_eq!(&challenge.encode(), bytes);
    }
}

fn closing(bytes: &[u8; CLOSING_BYTES]) {
    if let Ok(proof) = Proof::decode(bytes) {
        assert_eq!(&proof.encode(), bytes);
    }
    if let Ok(conclusion) = Conclusion::decode(bytes) {
        assert_eq!(&conclusion.encode(), bytes);
    }
}
