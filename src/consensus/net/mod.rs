//! Network between the members of a cluster: authenticated sessions over TCP that carry messages as bytes.
//!
//! ```text
//!   owner ── set_peers, send ──► Endpoint ──► peer ─┬─ queue ─ writer ──►┐
//!                                                   ├─ dialler           ├── one connection, both directions
//!         ◄─ Connected, Messages, Disconnected ─────┴─ reader ◄──────────┘
//!         ◄─ BulkWritable, Join                        bulk messages: a connection for each direction
//!
//!   connection │ handshake: hello, challenge, proof, verdict │ frame │ frame │ …   see `handshake`, `frame`
//! ```
//! One connection serves both directions, whichever member has opened it. So one of the two members needs to
//! know an address of the other, and a member that was away meets members that were added meanwhile. If both
//! members dial each other, both keep the same connection: see `peer`.
//!
//! Heartbeats and votes overtake data in the queue. A large message is sent in parts, and the kernel gets no
//! more bytes than it can send soon, so urgent messages are quick on a slow link, too. Snapshots are bulk
//! messages: they have a connection of their own, with a rate limit.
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
//! Usually the sender's thread writes a message: the writer takes over when the socket would block
//! (`frame_writer`). A reader sends all messages that it has read at once as one event, so that the owner can
//! write them with one sync. The owner may handle the event on the reader's thread.
//!
//! # Invariants
//!
//! - The owner never waits for a peer. Queues are limited in size and number, and a full queue refuses the
//!   newest message (backpressure: `queue`). When a connection ends, its queued messages are dropped.
//! - Memory is limited, whatever peers send. A length is checked before it is used, received messages count
//!   until the owner drops them (`memory_budget`), and the number of connections in their handshake is
//!   limited (`endpoint`).
//! - After a new session with a peer has begun, the owner gets no event of an older one.
//! - A connection is closed at the first invalid frame. No received bytes cause a panic.
//! - Without a secret, an endpoint listens on loopback only, unless a setting allows more.
//! - A learner that cannot be reached has no thread: such learners are dialled in turns (`dial`).
//! - A stopped endpoint has no threads.
//!
//! # Security
//!
//! With a secret, only members can connect, and a third party cannot forge, change, repeat, reorder or omit
//! frames, or move them to another connection. Messages are not encrypted, and connections can be cut.
//!
//! With TLS (`connection`), the same handshake and frames are sent encrypted. The proofs of the secret then
//! cover the TLS connection, too, so no third party can be its other end.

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
pub use endpoint::{Endpoint, check};
pub use error::{NetError, Refusal, RefusedConnection, SendError};
pub use event::{Event, Frames, JoinRequest, SessionId};
pub(crate) use join::ask_at;
pub use join::{JOIN_BYTES_MAX, Responder, ask, is_family_unsupported, join};
pub use queue::Priority;
pub use resolve::Resolver;
pub use secret::Secret;
pub use stats::{PeerStats, RejectedConnections, Rejection, Stats};

/// Wire format, for tests and fuzz targets.
pub mod wire {
    pub use crate::consensus::net::frame::{Decoded, Decoder, Encoder, FrameError, HEADER_BYTES, Kind, Span};
    pub use crate::consensus::net::handshake::{
        CLOSING_BYTES, Challenge, GREETING_BYTES, Hello, InvalidHandshake, NONCE_BYTES, Proof, Purpose,
        VERSION_MAX, VERSION_MIN, Verdict,
    };
    pub use crate::consensus::net::secret::FrameMac;
}
