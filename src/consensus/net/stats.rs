//! Statistics of an endpoint.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::error::Refusal;
use super::event::SessionId;
use crate::base::collections::SmallMap;
use crate::base::model::ids::MemberId;

/// Counters since the start of an endpoint, and its current state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// Accepted connections.
    pub accepted: u64,
    /// Accepted connections that were closed at once, because too many others were in their handshake.
    pub rejected_busy: u64,
    /// Incoming connections whose handshake failed because the other side spoke another protocol,
    /// disconnected, or timed out.
    pub bad_handshakes: u64,
    /// Refused connections by reason.
    pub refused: SmallMap<Refusal, u64>,
    /// Connections that this endpoint could not open.
    pub dial_failures: u64,
    /// Sessions that ended because of an invalid frame.
    pub broken_frames: u64,
    /// Received messages, bulk messages included.
    pub messages_received: u64,
    /// Bytes received from peers, excluding handshakes.
    pub bytes_received: u64,
    /// Sent messages.
    pub messages_sent: u64,
    /// Bytes sent to peers, excluding handshakes and pings.
    pub bytes_sent: u64,
    /// Messages that could not be queued, for example because the queue was full, or that were dropped when
    /// their connection closed.
    pub messages_dropped: u64,
    /// The memory of received messages that are still in the event channel, or are still being processed.
    pub incoming_bytes: usize,
    /// Message of the last error.
    pub last_error: Option<String>,
    /// Rejected connections and messages, one entry for each reason, in the order in which the reasons first
    /// occurred.
    pub rejected: Vec<RejectedConnections>,
    /// The configured peers, and any other members that have connected to this one.
    pub peers: SmallMap<MemberId, PeerStats>,
}

/// Number of connections or messages that were rejected for one reason.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RejectedConnections {
    /// Why the connections or messages were rejected.
    pub rejection: Rejection,
    /// Number of rejections.
    pub count: u64,
    /// A description of the first such rejection, including the member or address that caused it.
    pub first: String,
}

/// Why an incoming connection or message was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Rejection {
    /// A connection was refused.
    Refused(Refusal),
    /// The handshake failed because the other side spoke another protocol, or timed out.
    Garbage,
    /// The other side closed the connection during the handshake. This is typical of a health check, or of a
    /// member that is shutting down.
    Disconnected,
    /// A connected member sent an invalid frame, which closed the connection, or a message that was ignored.
    Nonsense,
}

/// State of the connections to one peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeerStats {
    /// The id of the current connection, or `None` if the peer is not connected.
    pub session: Option<SessionId>,
    /// Memory of the queued messages.
    pub waiting_bytes: usize,
    /// Number of queued messages.
    pub waiting_messages: usize,
}

/// The live counters that the endpoint's threads update. [`Stats`] is a copy of them at one moment.
#[derive(Debug, Default)]
pub(super) struct Counters {
    pub(super) accepted: Counter,
    pub(super) rejected_busy: Counter,
    pub(super) dial_failures: Counter,
    pub(super) broken_frames: Counter,
    pub(super) messages_received: Counter,
    pub(super) bytes_received: Counter,
    pub(super) messages_sent: Counter,
    pub(super) bytes_sent: Counter,
    pub(super) messages_dropped: Counter,
    errors: Mutex<RecordedErrors>,
}

#[derive(Debug, Default)]
struct RecordedErrors {
    rejected: Vec<RejectedConnections>,
    last: Option<String>,
}

impl Counters {
    /// Counts a rejection. Only the first message of each reason is kept, so that many rejections take no
    /// more memory than one.
    pub(super) fn reject(&self, rejection: Rejection, message: String) {
        let mut state = self.errors.lock();
        match state.rejected.iter_mut().find(|known| known.rejection == rejection) {
            Some(known) => known.count += 1,
            None => state.rejected.push(RejectedConnections { rejection, count: 1, first: message.clone() }),
        }
        state.last = Some(message);
    }

    /// Keeps the message of the last error.
    pub(super) fn note_error(&self, message: String) {
        self.errors.lock().last = Some(message);
    }

    /// Returns the current counter values. The caller has to fill in `incoming_bytes` and `peers`.
    pub(super) fn stats(&self) -> Stats {
        let errors = self.errors.lock();
        let mut refused = SmallMap::new();
        let mut bad_handshakes = 0;
        for known in &errors.rejected {
            match known.rejection {
                Rejection::Refused(refusal) => _ = refused.insert(refusal, known.count),
                Rejection::Garbage | Rejection::Disconnected => bad_handshakes += known.count,
                Rejection::Nonsense => {}
            }
        }
        Stats {
            accepted: self.accepted.get(),
            rejected_busy: self.rejected_busy.get(),
            bad_handshakes,
            refused,
            dial_failures: self.dial_failures.get(),
            broken_frames: self.broken_frames.get(),
            messages_received: self.messages_received.get(),
            bytes_received: self.bytes_received.get(),
            messages_sent: self.messages_sent.get(),
            bytes_sent: self.bytes_sent.get(),
            messages_dropped: self.messages_dropped.get(),
            incoming_bytes: 0,
            last_error: errors.last.clone(),
            rejected: errors.rejected.clone(),
            peers: SmallMap::new(),
        }
    }
}

/// Counter that many threads add to.
#[derive(Debug, Default)]
pub(super) struct Counter(AtomicU64);

impl Counter {
    pub(super) fn add(&self, count: usize) {
        self.0.fetch_add(count as u64, Ordering::Relaxed);
    }

    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
