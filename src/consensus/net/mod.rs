//! The network between the members of a cluster. It carries messages over authenticated TCP connections, and
//! treats each message as opaque bytes.
//!
//! Start reading in `endpoint`, which contains the API. Then follow a connection: `dial` opens it,
//! `handshake_io` authenticates it, `peer` decides whether to keep it, and `session` reads from it and writes
//! to it.
//!
//! # Terms
//!
//! These words are used throughout the folder:
//! - An [`Endpoint`] is one member's end of the network. Its *owner* is the code that started it, sends
//!   messages through it, and receives its [`Event`]s.
//! - A *peer* is another member. It is *listed* if the owner has passed it to [`Endpoint::set_peers`].
//! - The *dialler* is the side that opens a connection, and the *acceptor* is the side that accepts it.
//! - A *session* is a connection whose handshake has succeeded. It carries messages in *frames*.
//! - A *boot id* identifies one run of a member's process, and increases with every restart.
//! - *Bulk messages* carry snapshots. They use a separate, rate-limited connection.
//!
//! # Connections
//!
//! ```text
//!   owner ── set_peers, send ──► Endpoint ──► peer ─┬─ queue ─ writer ──►┐
//!                                                   ├─ dialler           ├── one connection, both directions
//!         ◄─ Connected, Messages, Disconnected ─────┴─ reader ◄──────────┘
//!         ◄─ Join                                      bulk messages: a connection for each direction
//!
//!   connection │ handshake: hello, challenge, proof, conclusion │ frame │ frame │ …   see `handshake`, `frame`
//! ```
//! One connection serves both directions, no matter which member opened it. It is therefore enough if one of
//! the two knows the other's address. For example, a member that was offline can talk to members that were
//! added in the meantime, because they dial it. If two members dial each other, they agree on which
//! connection to keep: see `peer`.
//!
//! Heartbeats and votes must arrive quickly even on a slow link, so they overtake other messages in the send
//! queue. For the same reason, a large message is sent in parts, and the kernel is given only as many bytes
//! as it can send soon.
//!
//! # Threads
//!
//! | thread | runs |
//! | --- | --- |
//! | `spinney-accept` | the acceptor of one listener |
//! | `spinney-inbound` | the handshake of an accepted connection, and then its reader |
//! | `spinney-dial-N` | the dialler of member N, which is also the reader of its connection |
//! | `spinney-to-N` | the writer of a connection to member N |
//! | `spinney-resolve` | one lookup of a host name |
//!
//! Usually the thread that calls `send` writes the message itself, and the writer thread only takes over when
//! the socket would block (see `frame_writer`). A reader delivers all messages from one read as a single
//! event, so that the owner can write them to disk with one fsync. The owner may handle the event on the
//! reader's thread.
//!
//! # Invariants
//!
//! - The owner never waits for a peer. Queues are limited in size and number, and a full queue refuses the
//!   newest message (backpressure: `queue`). When a connection closes, its queued messages are dropped.
//! - Memory is limited, whatever peers send. A length is checked before it is used, received messages count
//!   until the owner drops them (`memory_budget`), and the number of connections in their handshake is
//!   limited (`endpoint`).
//! - Once a new session with a peer has begun, the owner receives no more events from an older session.
//! - A connection is closed at the first invalid frame. No received bytes can cause a panic.
//! - An endpoint that cannot authenticate its peers listens on loopback only, unless
//!   [`NetConfig::allow_insecure`] is set.
//! - An unreachable learner does not occupy a thread, because such learners are dialled in turn (`dial`).
//! - A stopped endpoint has no threads.
//!
//! # Security
//!
//! If the cluster uses a shared secret, only members can connect. A third party cannot forge, change, replay,
//! reorder or omit frames, or move them to another connection. It can still read the messages, which are not
//! encrypted, and it can cut connections.
//!
//! With TLS (see `connection`), the same handshake and frames are sent encrypted. Each side's proof that it
//! knows the secret is then bound to the TLS connection, which rules out a man in the middle.

mod config;
mod connection;
mod credential;
mod dial;
mod endpoint;
mod endpoint_state;
mod error;
mod event;
mod frame;
mod frame_writer;
mod handshake;
mod handshake_io;
mod join;
mod memory_budget;
mod peer;
mod queue;
mod rate_limiter;
mod resolve;
mod secret;
mod session;
mod stats;

#[cfg(test)]
mod tests;

pub use config::{LocalIdentity, NetConfig};
pub(crate) use connection::PeerCertificate;
pub use connection::PeerTls;
pub(crate) use credential::Credential;
pub(crate) use endpoint::check_address;
pub use endpoint::{Endpoint, check};
pub use error::{DialError, NetError, Refusal, RefusedConnection, SendError};
pub use event::{Event, Frames, JoinRequest, SessionId};
pub(crate) use join::send_request_at;
pub use join::{JOIN_BYTES_MAX, RemoteIdentity, is_family_unsupported, join, send_request};
pub use queue::Priority;
pub use resolve::Resolver;
pub use secret::Secret;
pub use stats::{PeerStats, RejectedConnections, Rejection, Stats};

/// Wire format, for tests and fuzz targets.
pub mod wire {
    pub use crate::consensus::net::frame::{Decoded, Decoder, Encoder, FrameError, HEADER_BYTES, Kind, Span};
    pub use crate::consensus::net::handshake::{
        CLOSING_BYTES, Challenge, Conclusion, GREETING_BYTES, Hello, InvalidHandshake, NONCE_BYTES, Proof,
        Purpose, VERSION_MAX, VERSION_MIN,
    };
    pub use crate::consensus::net::secret::FrameMac;
}
