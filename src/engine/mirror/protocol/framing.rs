//! Encodes frames as length-prefixed bytes, and decodes them again.

use std::fmt;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::base::model::codec;
use crate::error::Error;

/// Maximum length of a frame.
pub const FRAME_BYTES_MAX: usize = 60 << 20;

/// Maximum length in bytes of the first frame that each side sends on a connection.
pub const HELLO_BYTES_MAX: usize = 256 << 10;

const LENGTH_BYTES: usize = size_of::<u32>();

const _: () = assert!(FRAME_BYTES_MAX < codec::ENCODED_BYTES_MAX);

/// Reason why a frame cannot be sent or received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FrameError(String);

/// Appends `frame` to `bytes`.
///
/// # Errors
///
/// Fails if the encoded frame is longer than [`FRAME_BYTES_MAX`]. In that case `bytes` is left unchanged.
pub fn encode(frame: &impl Serialize, bytes: &mut Vec<u8>) -> Result<(), FrameError> {
    // Leave room for the length, which is known only after the frame is encoded.
    let start = bytes.len();
    bytes.extend([0; LENGTH_BYTES]);
    codec::encode_into(frame, bytes);

    let length = bytes.len() - start - LENGTH_BYTES;
    if length > FRAME_BYTES_MAX {
        bytes.truncate(start);
        return Err(too_long(length, FRAME_BYTES_MAX));
    }
    bytes[start..start + LENGTH_BYTES].copy_from_slice(&(length as u32).to_le_bytes());
    Ok(())
}

/// Decodes the frame at the start of `bytes`. Returns the frame and the number of bytes that it occupied, or
/// `None` if more bytes have to arrive first.
///
/// # Errors
///
/// Fails if the frame is invalid, or if its length prefix exceeds `limit`. The length is checked even if the
/// rest of the frame has not arrived.
pub fn decode<T: DeserializeOwned>(bytes: &[u8], limit: usize) -> Result<Option<(T, usize)>, FrameError> {
    let Some((length, rest)) = bytes.split_first_chunk() else { return Ok(None) };
    let length = u32::from_le_bytes(*length) as usize;
    if length > limit {
        return Err(too_long(length, limit));
    }

    let Some(body) = rest.get(..length) else { return Ok(None) };
    let frame =
        codec::decode(body).map_err(|error| FrameError(format!("a frame cannot be decoded: {error}")))?;
    Ok(Some((frame, LENGTH_BYTES + length)))
}

fn too_long(bytes: usize, limit: usize) -> FrameError {
    FrameError(format!("a frame of {bytes} bytes exceeds the limit of {limit} between mirror and member"))
}

impl fmt::Display for FrameError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for FrameError {}

impl From<FrameError> for Error {
    fn from(error: FrameError) -> Self {
        Self::Remote { code: None, message: error.0 }
    }
}
