//! Reads whole request bodies, within the size and time limits.

use std::fmt;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::StatusCode;
use http_body::Body as _;
use http_body_util::BodyExt as _;
use tokio::time::timeout;

use super::limits::Limits;
use super::memory::BuffersFull;
use crate::base::options::{BODY_BYTES, BODY_TIMEOUT, hint};

/// When a handler leaves a request body unread, the server discards up to this many bytes of it, as Go's
/// server does.
const DISCARDED_BYTES_MAX: usize = 256 << 10;

/// Maximum time spent on discarding an unread request body.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);

/// Error of reading a request body.
#[derive(Debug)]
pub(crate) enum BodyError {
    TooLarge { limit: usize },
    TooSlow { limit: Duration },
    BuffersFull,
    Aborted(String),
}

impl BodyError {
    pub(crate) fn status(&self) -> StatusCode {
        match self {
            Self::TooLarge { .. } => StatusCode::PAYLOAD_TOO_LARGE,
            Self::BuffersFull => StatusCode::SERVICE_UNAVAILABLE,
            Self::TooSlow { .. } | Self::Aborted(_) => StatusCode::BAD_REQUEST,
        }
    }
}

impl fmt::Display for BodyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooLarge { limit } => {
                write!(
                    f,
                    "http: POST too large: the body exceeds the limit of {limit} bytes{}",
                    hint(&[BODY_BYTES])
                )
            }
            Self::TooSlow { limit } => {
                write!(f, "the body took longer than {limit:?}{}", hint(&[BODY_TIMEOUT]))
            }
            Self::BuffersFull => BuffersFull.fmt(f),
            Self::Aborted(message) => f.write_str(message),
        }
    }
}

/// Reads a whole body. A `Content-Length` above the limit is refused at once, so a client that sends
/// `Expect: 100-continue` never sends the body.
pub(crate) async fn read(body: &mut Body, limits: &Limits) -> Result<Bytes, BodyError> {
    let read = timeout(limits.body_timeout, collect(body, limits.body_bytes)).await;
    read.unwrap_or(Err(BodyError::TooSlow { limit: limits.body_timeout }))
}

/// Reads a body of up to `limit` bytes into one buffer. The frames are copied, because keeping even a
/// one-byte frame would keep the whole read buffer behind it alive.
async fn collect(body: &mut Body, limit: usize) -> Result<Bytes, BodyError> {
    let announced = usize::try_from(body.size_hint().lower()).ok().filter(|length| *length <= limit);
    let announced = announced.ok_or(BodyError::TooLarge { limit })?;

    let mut all = Vec::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| match error.into_inner() {
            error if error.is::<BuffersFull>() => BodyError::BuffersFull,
            error => BodyError::Aborted(error.to_string()),
        })?;
        let Ok(data) = frame.into_data() else { continue };
        if data.len() > limit - all.len() {
            return Err(BodyError::TooLarge { limit });
        }

        // A body that consists of a single frame needs no copy.
        if all.is_empty() && body.is_end_stream() {
            return Ok(data);
        }
        all.reserve(announced.saturating_sub(all.len()));
        all.extend_from_slice(&data);
    }
    Ok(all.into())
}

/// Discards the rest of a body that the handler has not read. Returns whether the connection can serve
/// another request.
pub(crate) async fn discard(mut body: Body, limits: &Limits) -> bool {
    let limits = Limits { body_bytes: DISCARDED_BYTES_MAX, body_timeout: DISCARD_TIMEOUT, ..limits.clone() };
    body.is_end_stream() || read(&mut body, &limits).await.is_ok()
}
