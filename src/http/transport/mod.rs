//! Sockets, connections and their limits. Nothing here knows a route.
//!
//! ```text
//!   listener ─► workers ─► connection ─► tls ─► client_stream ─► hyper ─► Handler
//!
//!   sockets   TCP, or unix_socket
//!   protocols HTTP/1 in connection, http2, upgrade
//!   input     request_line, authority, hosts, request_body, certificate_user
//!   output    response, pieces, pacing, waiting, write_timeout
//!   bounds    limits, memory
//!   threads   own_thread, wake_batch, busy_poll
//! ```
//! The API and the proxy each implement [`Handler`](connection::Handler). They mark a response by an extension, such as
//! [`Waits`](waiting::Waits), if its connection has to treat it specially.

#[cfg(feature = "v3")]
mod authority;
pub(super) mod busy_poll;
pub(super) mod certificate_user;
pub(super) mod client_stream;
pub(super) mod connection;
pub(super) mod hosts;
#[cfg(feature = "v3")]
pub(super) mod http2;
pub(super) mod limits;
pub(super) mod listener;
pub(super) mod memory;
pub(super) mod own_thread;
mod pacing;
pub(super) mod pieces;
pub(super) mod request_body;
mod request_line;
pub(super) mod response;
#[cfg(feature = "tls")]
pub(super) mod tls;
#[cfg(unix)]
mod unix_socket;
pub(super) mod upgrade;
pub(super) mod waiting;
mod wake_batch;
pub(super) mod workers;
mod write_timeout;
