//! The events that an endpoint delivers to the code that started it.

use std::fmt;

use crossbeam_channel::Sender;

use super::credential::Credential;
use super::frame::Span;
use super::handshake::VERSION_MAX;
use super::memory_budget::MemoryPermit;
use super::queue::Priority;
use crate::base::model::ids::{BootId, MemberId};

/// Number of a session, which is one connection to a peer after its handshake. Later sessions of an endpoint
/// have greater numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId(pub u64);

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
    pub(super) _permit: Option<MemoryPermit>,
}

impl Frames {
    /// Wraps one message of a simulated network.
    #[must_use]
    pub fn simulated(priority: Priority, bytes: Vec<u8>) -> Self {
        Self { spans: vec![Span { kind: priority.kind(), start: 0, end: bytes.len() }], bytes, _permit: None }
    }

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
    pub(super) is_abandoned: Box<dyn Fn() -> bool + Send + Sync>,
}

impl JoinRequest {
    /// Wraps a request of a simulated network, from a server of this version without a secret.
    pub fn simulated(
        bytes: Vec<u8>,
        response: Sender<Vec<u8>>,
        is_abandoned: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Self {
        let is_abandoned = Box::new(is_abandoned);
        Self { bytes, version: VERSION_MAX, credential: Credential::None, response, is_abandoned }
    }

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
        (self.is_abandoned)()
    }

    /// Sends the response. This never blocks, and does not tell whether the response arrives.
    pub fn respond(self, bytes: Vec<u8>) {
        // An error means that the connection has closed.
        let _ = self.response.try_send(bytes);
    }
}

impl fmt::Debug for JoinRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a join request of {} bytes", self.bytes.len())
    }
}
