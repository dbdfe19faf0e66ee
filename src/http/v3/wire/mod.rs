//! Messages and errors as bytes, for gRPC and for JSON. Nothing here knows a store.
//!
//! ```text
//!   streams ─► encoding ─┬─► protobuf ─┬─► schema ◄─ messages
//!              (status)  └─► json ─────┘
//! ```

mod encoding;
mod json;
pub(crate) mod messages;
mod protobuf;
mod schema;
mod status;
mod streams;

pub(crate) use encoding::{Encoding, timeout};
pub(crate) use schema::{Message, estimated_bytes};
pub(crate) use status::{Code, Status};
pub(crate) use streams::{Requests, Responses, response_body, stream_body};
