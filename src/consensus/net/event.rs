//! The events that an endpoint delivers to the code that started it.

use std::fmt;
use std::io::ErrorKind;
use std::net::TcpStream;

use crossbeam_channel::Sender;

use super::credential::Credential;
use super::frame::Span;
use super::memory_budget::MemoryPermit;
use super::queue::Priority;
use crate::base::model::ids::{BootId, MemberId};

/// Number of a session, which is one connection to a peer after its handshake. Later sessions of an endpoint
/// have greater numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId(pub(super) u64);

/// Something that happened on the network, as reported by an [`Endpoint`](super::Endpoint).
///
/// The events of a peer have this order: `Connected`, the `Messages` of that session, and `Disconnected`. If
/// a new session replaces the old one, the next `Connected` comes without a `Disconnected` before it. After
/// either, there are no more messages of the old session.
///
/// Bulk messages (snapshots) use separate sessions, which are not announced by `Connected` or `Disconnected`.
/// Once `Connected` was delivered for a restarted peer, no more bulk messages from its previous process
/// follow.
#[derive(Debug)]
#[non_exhaustive]
pub enum Event {
    /// A connection to a peer has completed its handshake, and can carry messages.
    Connected {
        /// The peer.
        member: MemberId,
        /// The peer's boot id. It is greater after each restart of the peer.
        boot: BootId,
        /// The new session.
        session: SessionId,
        /// Version of the protocol in this session.
        version: u16,
    },
    /// Messages have arrived. The event contains all that one read from the socket has completed.
    Messages {
        /// The sender, as authenticated by the handshake.
        from: MemberId,
        /// The session in which they came.
        session: SessionId,
        /// The messages.
        frames: Frames,
    },
    /// The connection to a peer was closed. If the peer's process exits, this is reported without waiting for
    /// a timeout.
    Disconnected {
        /// The peer.
        member: MemberId,
        /// The session that has ended.
        session: SessionId,
    },
    /// Backpressure is over: a bulk message was refused because the queue was full, and now the queue has
    /// space again.
    BulkWritable {
        /// The peer.
        member: MemberId,
    },
    /// A server that is not a member has sent a request.
    Join(JoinRequest),
}

/// Messages that were read together, in order.
///
/// They count towards [`NetConfig::incoming_bytes_max`](super::NetConfig::incoming_bytes_max) until this is
/// dropped.
pub struct Frames {
    pub(super) bytes: Vec<u8>,
    pub(super) spans: Vec<Span>,
    pub(super) _permit: MemoryPermit,
}

impl Frames {
    /// The messages with their priorities.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (Priority, &[u8])> {
        self.spans.iter().map(|span| {
            // The decoder of a session allows only frames that have a priority.
            (Priority::of(span.kind).unwrap_or(Priority::Data), &self.bytes[span.start..span.end])
        })
    }

    /// Number of messages.
    #[must_use]
    pub fn len(&self) -> usize {
        self.spans.len()
    }

    /// Returns whether there are no messages. The `Frames` in an [`Event`] are never empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }
}

impl fmt::Debug for Frames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} frames in {} bytes", self.spans.len(), self.bytes.len())
    }
}

/// A request from a server that is not connected as a member, such as one that wants to join. Dropping the
/// request closes the connection without a response.
pub struct JoinRequest {
    pub(super) bytes: Vec<u8>,
    pub(super) version: u16,
    pub(super) credential: Credential,
    pub(super) response: Sender<Vec<u8>>,
    /// A second handle to the connection, used to check whether the requester is still waiting. The
    /// connection's own thread does not touch the socket until there is a response.
    pub(super) socket: TcpStream,
}

impl JoinRequest {
    /// Content of the request.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Newest version of the protocol between members that both sides know.
    #[must_use]
    pub fn version(&self) -> u16 {
        self.version
    }

    /// Returns how the requester authenticated itself in the handshake.
    pub(crate) fn credential(&self) -> &Credential {
        &self.credential
    }

    /// Returns whether the requester has stopped waiting for the response.
    #[must_use]
    pub fn is_abandoned(&self) -> bool {
        // A waiting requester sends nothing after its request. So any result other than `WouldBlock` means
        // that it has given up.
        let peeked = self.socket.set_nonblocking(true).and_then(|()| self.socket.peek(&mut [0]));
        let is_silent = peeked.is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
        self.socket.set_nonblocking(false).is_err() || !is_silent
    }

    /// Sends the response. This never blocks, and does not tell whether the response arrives.
    pub fn respond(self, bytes: Vec<u8>) {
        // An error means that the connection has ended.
        let _ = self.response.try_send(bytes);
    }
}

impl fmt::Debug for JoinRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a join request of {} bytes", self.bytes.len())
    }
}
