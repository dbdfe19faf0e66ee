//! The lower half of the HTTP server. It accepts connections, speaks TLS and HTTP, and limits the memory and
//! time that clients can use. It knows nothing about routes.
//!
//! Start reading at [`connection`], which serves one connection from its first byte to its last.
//!
//! ```text
//!   listener ─► workers ─► connection ─► tls ─► client_stream ─► hyper or h2 ─► Handler
//!
//!   sockets   TCP, or unix_socket; open_sockets
//!   protocols HTTP/1 in connection, http2, http2_stream, upgrade
//!   input     authority, hosts, request_body
//!   output    response, chunks, waiting, write_timeout
//!   bounds    limits, memory, closings
//!   threads   own_thread, wake_batch, busy_poll
//! ```
//! The API and the proxy each implement [`Handler`](connection::Handler). If a response needs special
//! treatment from its connection, the handler marks it with an extension, such as
//! [`WaitsForEvents`](waiting::WaitsForEvents).
//!
//! # Terms
//!
//! - The *head* of a request is its request line and its headers. The *target* is the path and query in the
//!   request line.
//! - A *worker* serves a share of the connections, usually on a thread of its own.
//! - A large response is encoded and sent in *chunks*, so that it need not be in memory all at once.
//! - A response *waits for events* if it stays open until something happens in the store, as a watch does.
//! - Large requests and responses take a *reservation* from a *pool* of memory; see [`memory`].

#[cfg(feature = "v3")]
mod authority;
pub(super) mod busy_poll;
pub(super) mod chunks;
pub(super) mod client_stream;
pub(super) mod closings;
pub(super) mod connection;
pub(super) mod hosts;
#[cfg(feature = "v3")]
pub(super) mod http2;
#[cfg(feature = "v3")]
mod http2_stream;
pub(super) mod limits;
pub(super) mod listener;
pub(super) mod memory;
pub(super) mod open_sockets;
pub(super) mod own_thread;
pub(super) mod request_body;
pub(super) mod response;
#[cfg(feature = "tls")]
pub(super) mod tls;
#[cfg(unix)]
pub(super) mod unix_socket;
pub(super) mod upgrade;
pub(super) mod waiting;
mod wake_batch;
pub(super) mod workers;
mod write_timeout;
