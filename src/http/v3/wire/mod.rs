//! Converts the messages and errors of the v3 API to and from bytes. Nothing here depends on the store.
//!
//! Start reading in `messages.rs`, which declares each message once, using the macros in `schema.rs`.
//! `protobuf.rs` and `json.rs` can encode any message declared that way. `encoding.rs` adds the framing, and
//! `streams.rs` connects handlers to HTTP bodies. It uses `chunks.rs` for large messages.
//!
//! ```text
//!   streams ─► encoding ─┬─► protobuf ─┬─► schema ◄─ messages
//!              (status)  └─► json ─────┘
//! ```

mod chunks;
mod encoding;
mod json;
pub(crate) mod messages;
mod protobuf;
mod schema;
mod status;
mod streams;

pub(crate) use chunks::{ChunkEncoder, Envelope};
pub(crate) use encoding::{Encoding, timeout};
pub(crate) use schema::{Message, estimated_bytes};
pub(crate) use status::{Code, Status};
pub(crate) use streams::{Requests, Responses, response_body, stream_body};
