//! Binary encoding: serde with bincode, little-endian, with integers of variable length.
//!
//! All data that is written to disk or sent to peers goes through [`encode`] and [`decode`]. Decoding only
//! allocates memory in proportion to its input, and rejects trailing bytes. An encoded value carries no
//! format version, because the enclosing log segment, record or snapshot part does. Tests compare the
//! encodings with fixed bytes, so that they cannot change by accident.

use std::sync::Arc;

use bincode::config::{Configuration, Limit, LittleEndian, Varint};
use bincode::enc::write::{SizeWriter, Writer};
use bincode::error::EncodeError;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The maximum size of an encoded value: 64 MiB. The limit prevents a corrupt length field from causing a
/// huge allocation.
pub const ENCODED_BYTES_MAX: usize = 64 << 20;

const CONFIG: Configuration<LittleEndian, Varint, Limit<ENCODED_BYTES_MAX>> =
    bincode::config::standard().with_limit::<ENCODED_BYTES_MAX>();

/// Error for bytes that are not a valid encoding of the type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DecodeError(String);

impl std::fmt::Display for DecodeError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for DecodeError {}

/// Appends the encoding of `value` to `bytes`.
///
/// # Panics
///
/// If serde cannot encode `value`. This cannot happen with the types of this crate, because their sizes are
/// checked earlier.
pub fn encode_into(value: &impl Serialize, bytes: &mut Vec<u8>) {
    // A `Vec` accepts all bytes, and our own types can all be encoded.
    bincode::serde::encode_into_writer(value, VecWriter(bytes), bincode::config::standard())
        .expect("the crate's own types can be encoded");
}

/// Appends to a `Vec`. It takes fewer instructions for each field than bincode's adapter for `io::Write`.
struct VecWriter<'a>(&'a mut Vec<u8>);

impl Writer for VecWriter<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

/// Returns the encoding of `value`.
#[must_use]
pub fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(128);
    encode_into(value, &mut bytes);
    bytes
}

/// Encodes `value` into an `Arc`. A small value is encoded on the stack first, so that it needs only one
/// allocation.
pub(crate) fn encode_shared(value: &impl Serialize) -> Arc<[u8]> {
    let mut buffer = [0; 512];
    match bincode::serde::encode_into_slice(value, &mut buffer, bincode::config::standard()) {
        Ok(length) => buffer[..length].into(),
        Err(_too_long) => encode(value).into(),
    }
}

/// Returns the length of the encoding of `value` in bytes.
pub(crate) fn encoded_len(value: &impl Serialize) -> usize {
    let mut size = SizeWriter::default();
    bincode::serde::encode_into_writer(value, &mut size, bincode::config::standard())
        .expect("the crate's own types can be encoded");
    size.bytes_written
}

/// Decodes a value from all of `bytes`.
///
/// Fails if `bytes` are not a valid encoding, or if bytes are left over after the value.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let (value, read) = decode_prefix(bytes)?;
    if read != bytes.len() {
        return Err(DecodeError(format!("{} bytes follow the value", bytes.len() - read)));
    }
    Ok(value)
}

/// Decodes a value from the start of `bytes`. Returns it with its length in bytes.
pub fn decode_prefix<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<(T, usize), DecodeError> {
    bincode::serde::borrow_decode_from_slice(bytes, CONFIG).map_err(|error| DecodeError(error.to_string()))
}

/// Borrowed bytes, encoded as one byte string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slice<'a>(pub &'a [u8]);

impl Serialize for Slice<'_> {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for Slice<'a> {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        <&[u8]>::deserialize(deserializer).map(Self)
    }
}

/// A module for `#[serde(with = ...)]` that encodes a field as one byte string. This is ten times faster than
/// serde's default, which encodes each byte separately.
pub mod bytes {
    use std::fmt;
    use std::marker::PhantomData;

    use serde::de::{Deserializer, Error, Visitor};
    use serde::ser::Serializer;

    /// Writes the length, then the bytes.
    pub fn serialize<S: Serializer>(bytes: &impl AsRef<[u8]>, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(bytes.as_ref())
    }

    /// Reads the output of [`serialize`].
    pub fn deserialize<'de, D: Deserializer<'de>, T: for<'a> From<&'a [u8]>>(
        deserializer: D,
    ) -> Result<T, D::Error> {
        struct Bytes<T>(PhantomData<T>);
        impl<'de, T: for<'a> From<&'a [u8]>> Visitor<'de> for Bytes<T> {
            type Value = T;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a byte string")
            }

            fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<T, E> {
                Ok(T::from(bytes))
            }
        }
        deserializer.deserialize_bytes(Bytes(PhantomData))
    }
}
