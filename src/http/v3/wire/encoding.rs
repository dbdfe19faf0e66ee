//! The two forms of a call.
//!
//! ```text
//!            message                                         error
//!   gRPC     │ compressed u8 │ length u32 │ protobuf │       trailers `grpc-status` and `grpc-message`
//!   JSON     an object; in a stream, `{"result":…}` a line   an object and a status; in a stream, `{"error":…}`
//! ```
//! The length is big-endian. Compressed messages are refused.

use std::time::Duration;

use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use bytes::{Buf as _, BufMut as _, Bytes};
use serde_json::Value as Json;

use super::schema::{Malformed, Message};
use super::status::{Code, Status};
use super::{json, protobuf};
use crate::http::transport::memory::{FORM_EXPANSION, JSON_EXPANSION};
use crate::http::transport::response::{self, ApiResponse};

/// Size of the flag and the length before each message of gRPC.
const PREFIX_BYTES: usize = 5;

const GRPC: &str = "application/grpc";

/// Form of the messages and errors of a call.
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

    /// Returns the memory per byte of a request.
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
        out.extend_from_slice(&[0; PREFIX_BYTES]);
        let start = out.len();
        protobuf::encode(message, out);
        // A client refuses the greatest length, and ends the call.
        let length = u32::try_from(out.len() - start).unwrap_or(u32::MAX);
        (&mut out[start - 4..]).put_u32(length);
    }

    /// Returns a response that has messages in `body`.
    pub(crate) fn response(self, body: Body) -> ApiResponse {
        let mut response = response::json(StatusCode::OK, body);
        if self == Self::Grpc {
            response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(GRPC));
        }
        response
    }

    /// Returns a response that has only an error.
    pub(crate) fn refusal(self, status: &Status) -> ApiResponse {
        if self == Self::Grpc {
            let mut response = self.response(Body::empty());
            response.headers_mut().extend(trailers(Some(status)));
            return response;
        }
        let (code, message) = (status.code as u8, Json::from(&*status.message));
        let body = format!(r#"{{"error":{message},"message":{message},"code":{code}}}"#);
        response::json(status.code.http_status(), body)
    }
}

/// Returns the trailers that end a call by gRPC.
pub(super) fn trailers(error: Option<&Status>) -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(2);
    let Some(Status { code, message }) = error else {
        trailers.insert("grpc-status", HeaderValue::from_static("0"));
        return trailers;
    };
    // Clients limit the size of trailers, and a message may quote a key.
    let escaped = message.bytes().take(1024).map(|byte| match byte {
        b' '..=b'~' if byte != b'%' => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    });
    let message = HeaderValue::try_from(escaped.collect::<String>().trim());
    trailers.insert("grpc-status", HeaderValue::from(*code as u16));
    trailers.insert("grpc-message", message.expect("printable ASCII is valid in a header"));
    trailers
}

/// Returns the line that ends a stream of JSON with an error.
pub(super) fn error_line(status: &Status) -> String {
    let (code, http, message) = (status.code as u8, status.code.http_status(), Json::from(&*status.message));
    let (number, reason) = (http.as_u16(), http.canonical_reason().unwrap_or_default());
    let fields =
        format!(r#""grpc_code":{code},"http_code":{number},"message":{message},"http_status":"{reason}""#);
    format!("{{\"error\":{{{fields}}}}}\n")
}

/// Returns the time that the client allows a call, from its header `grpc-timeout`. An invalid one counts as none.
pub(crate) fn timeout(headers: &HeaderMap) -> Option<Duration> {
    let (unit, count) = headers.get("grpc-timeout")?.as_bytes().split_last()?;
    let units = [(b'H', 3_600_000_000_000), (b'M', 60_000_000_000), (b'S', 1_000_000_000), (b'm', 1_000_000)];
    let (_, nanoseconds) =
        units.into_iter().chain([(b'u', 1000), (b'n', 1)]).find(|(name, _)| name == unit)?;
    Duration::from_nanos(nanoseconds).checked_mul(str::from_utf8(count).ok()?.parse().ok()?)
}

/// Returns the size of the first message of gRPC with its prefix, or `None` if the prefix is incomplete.
fn framed_length(mut input: &[u8]) -> Result<Option<usize>, Status> {
    match input.try_get_u8() {
        Ok(1..) => Err(Status::new(
            Code::Unimplemented,
            "compressed messages are not supported: turn compression off",
        )),
        _ => Ok(input.try_get_u32().ok().map(|length| (length as usize).saturating_add(PREFIX_BYTES))),
    }
}

/// Finds the ends of the messages of a stream. It examines each byte once, in whatever pieces they arrive.
#[derive(Debug, Default)]
pub(crate) struct Splitter {
    examined: usize,
    /// Number of open brackets of JSON.
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl Splitter {
    /// Returns the size of the first message of `input`, once that is known. With gRPC, it may exceed the input.
    ///
    /// Until the caller has removed that message, each `input` must begin with the previous one.
    pub(crate) fn length(&mut self, encoding: Encoding, input: &[u8]) -> Result<Option<usize>, Status> {
        if encoding == Encoding::Grpc {
            return framed_length(input);
        }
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
