//! How messages and errors are framed in the two encodings of the v3 API, gRPC and JSON.
//!
//! ```text
//!            message                                         error
//!   gRPC     │ compressed u8 │ length u32 │ protobuf │       trailers `grpc-status` and `grpc-message`
//!   JSON     an object                                       an object, and an HTTP status
//!   (stream) one line `{"result":…}` for each message        a last line `{"error":…}`
//! ```
//! The length is big-endian. Compressed messages are refused.

use std::time::Duration;

use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use bytes::{Buf as _, BufMut as _, Bytes};
use serde_json::Value as Json;

use super::schema::{Malformed, Message};
use super::status::{Code, Status};
use super::{json, protobuf};
use crate::http::transport::memory::{FORM_EXPANSION, JSON_EXPANSION};
use crate::http::transport::response::{self, ApiResponse};

/// Header names that every call uses. A name passed as a string would be parsed on each use.
static GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
static GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");

/// Size of the prefix before each gRPC message: a compression flag of 1 byte and a length of 4 bytes.
const PREFIX_BYTES: usize = 5;

const GRPC: &str = "application/grpc";

/// The wire format in which a call's messages and errors are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    Grpc,
    Json,
}

impl Encoding {
    /// Returns the encoding that the `Content-Type` of a request names.
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        match headers.get(CONTENT_TYPE).and_then(|value| value.as_bytes().strip_prefix(GRPC.as_bytes())) {
            Some([] | [b'+' | b';', ..]) => Self::Grpc,
            _ => Self::Json,
        }
    }

    /// Returns how many bytes of memory to reserve for each byte of a request, to decode and execute it.
    pub(crate) fn expansion(self) -> usize {
        if self == Self::Grpc { FORM_EXPANSION } else { JSON_EXPANSION }
    }

    /// Sets the fields of `message` from `input`, which is one whole message.
    pub(crate) fn decode(self, message: &mut dyn Message, mut input: Bytes) -> Result<(), Status> {
        match self {
            Self::Json => Ok(json::decode(message, &input)?),
            Self::Grpc if framed_length(&input)? != Some(input.len()) => Err(Malformed::Syntax.into()),
            Self::Grpc => Ok(protobuf::decode(message, input.split_off(PREFIX_BYTES))?),
        }
    }

    /// Appends `message` to `out`.
    pub(crate) fn encode(self, message: &dyn Message, out: &mut Vec<u8>) {
        if self == Self::Json {
            return json::encode(message, out);
        }

        // Reserve space for the prefix, and fill in the length once it is known.
        out.extend_from_slice(&[0; PREFIX_BYTES]);
        let start = out.len();
        protobuf::encode(message, out);
        let prefix = grpc_prefix(out.len() - start);
        out[start - PREFIX_BYTES..start].copy_from_slice(&prefix);
    }

    /// Wraps `body`, which contains encoded messages, in a 200 response with the matching `Content-Type`.
    pub(crate) fn response(self, body: Body) -> ApiResponse {
        let mut response = response::json(StatusCode::OK, body);
        if self == Self::Grpc {
            response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(GRPC));
        }
        response
    }

    /// Builds the HTTP response for a call that has failed before sending any message.
    pub(crate) fn refusal(self, status: &Status) -> ApiResponse {
        if self == Self::Grpc {
            let mut response = self.response(Body::empty());
            response.headers_mut().extend(trailers(Some(status)));
            return response;
        }
        let code = status.code as u8;
        let message = Json::from(&*status.message);
        let body = format!(r#"{{"error":{message},"message":{message},"code":{code}}}"#);
        response::json(status.code.http_status(), body)
    }
}

/// Returns the prefix of a gRPC message that is `length` bytes long.
pub(super) fn grpc_prefix(length: usize) -> [u8; PREFIX_BYTES] {
    let mut prefix = [0; PREFIX_BYTES];
    // If the length does not fit into 32 bits, send the maximum. The client rejects that and ends the call.
    (&mut prefix[1..]).put_u32(u32::try_from(length).unwrap_or(u32::MAX));
    prefix
}

/// Returns the HTTP trailers that end a gRPC call. They report `error`, or success if it is `None`.
pub(super) fn trailers(error: Option<&Status>) -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(2);
    let Some(Status { code, message }) = error else {
        trailers.insert(&GRPC_STATUS, HeaderValue::from_static("0"));
        return trailers;
    };

    // Percent-encode the message. Truncate it too, because it may quote a long key and clients limit the size
    // of trailers.
    let escaped = message.bytes().take(1024).map(|byte| match byte {
        b' '..=b'~' if byte != b'%' => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    });
    let message = HeaderValue::try_from(escaped.collect::<String>().trim());
    trailers.insert(&GRPC_STATUS, HeaderValue::from(*code as u16));
    trailers.insert("grpc-message", message.expect("printable ASCII is valid in a header"));
    trailers
}

/// Returns the line that ends a stream of JSON with an error.
pub(super) fn error_line(status: &Status) -> String {
    let code = status.code as u8;
    let http = status.code.http_status();
    let message = Json::from(&*status.message);
    let number = http.as_u16();
    let reason = http.canonical_reason().unwrap_or_default();
    let fields =
        format!(r#""grpc_code":{code},"http_code":{number},"message":{message},"http_status":"{reason}""#);
    format!("{{\"error\":{{{fields}}}}}\n")
}

/// Parses the client's timeout from the `grpc-timeout` header. Returns `None` if it is missing or invalid.
pub(crate) fn timeout(headers: &HeaderMap) -> Option<Duration> {
    let (unit, count) = headers.get(&GRPC_TIMEOUT)?.as_bytes().split_last()?;
    let unit = match unit {
        b'H' => Duration::from_secs(3600),
        b'M' => Duration::from_secs(60),
        b'S' => Duration::from_secs(1),
        b'm' => Duration::from_millis(1),
        b'u' => Duration::from_micros(1),
        b'n' => Duration::from_nanos(1),
        _ => return None,
    };
    let count = str::from_utf8(count).ok()?.parse().ok()?;
    unit.checked_mul(count)
}

/// Returns the size of the first gRPC message in `input`, including its prefix, or `None` if the prefix is
/// incomplete.
fn framed_length(mut input: &[u8]) -> Result<Option<usize>, Status> {
    match input.try_get_u8() {
        Ok(1..) => Err(Status::new(
            Code::Unimplemented,
            "compressed messages are not supported: turn compression off",
        )),
        _ => Ok(input.try_get_u32().ok().map(|length| (length as usize).saturating_add(PREFIX_BYTES))),
    }
}

/// Finds the boundaries between messages in a request stream. It keeps its state between calls, so each byte
/// of JSON is scanned only once, however the input is split into chunks.
#[derive(Debug, Default)]
pub(crate) struct MessageSplitter {
    examined: usize,
    /// Number of JSON objects and arrays that are currently open.
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl MessageSplitter {
    /// Returns the size of the first message in `input`, or `None` if more input is needed to tell. With
    /// gRPC, the size comes from the message's prefix, so it can exceed `input.len()`.
    ///
    /// Until the caller has removed that message, each `input` must begin with the previous one.
    pub(crate) fn length(&mut self, encoding: Encoding, input: &[u8]) -> Result<Option<usize>, Status> {
        if encoding == Encoding::Grpc {
            return framed_length(input);
        }

        // A JSON message ends where its outermost bracket closes. Brackets inside strings do not count.
        for byte in &input[self.examined..] {
            self.examined += 1;
            match (self.is_in_string, byte) {
                (true, _) if self.is_escaped => self.is_escaped = false,
                (true, b'\\') => self.is_escaped = true,
                (false, b'{' | b'[') => self.depth += 1,
                (false, _) if self.depth == 0 && !byte.is_ascii_whitespace() => {
                    return Err(Malformed::Syntax.into());
                }
                (_, b'"') => self.is_in_string = !self.is_in_string,
                (false, b'}' | b']') if self.depth == 1 => return Ok(Some(std::mem::take(self).examined)),
                (false, b'}' | b']') => self.depth -= 1,
                _ => {}
            }
        }
        Ok(None)
    }
}
