//! Statistics of an endpoint.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::error::Refusal;
use super::event::SessionId;
use crate::base::model::ids::MemberId;

/// Counters since the start of an endpoint, and its current state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// Accepted connections.
    pub accepted: u64,
    /// Accepted connections that were closed at once, because too many others were in their handshake.
    pub rejected_busy: u64,
    /// Connections that ended in the handshake: another protocol, a disconnect, or a timeout.
    pub bad_handshakes: u64,
    /// Refused connections by reason.
    pub refused: BTreeMap<Refusal, u64>,
    /// Connections that this endpoint could not open.
    pub dial_failures: u64,
    /// Sessions that ended because of an invalid frame.
    pub broken_frames: u64,
    /// Received messages, bulk messages included.
    pub messages_received: u64,
    /// Bytes received in sessions.
    pub bytes_received: u64,
    /// Sent messages.
    pub messages_sent: u64,
    /// Bytes sent in sessions.
    pub bytes_sent: u64,
    /// Messages that were refused because a queue was full, or dropped when their connection ended.
    pub messages_dropped: u64,
    /// Memory of received messages that the owner has not dropped yet, those in the channel included.
    pub incoming_bytes: usize,
    /// Message of the last error.
    pub last_error: Option<String>,
    /// Rejected connections and messages, one entry for each reason, in the order in which the reasons first
    /// occurred.
    pub rejected: Vec<RejectedConnections>,
    /// Listed peers, and other members that have connected.
    pub peers: BTreeMap<MemberId, PeerStats>,
}

/// Number of connections or messages that were rejected for one reason.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RejectedConnections {
    /// The reason.
    pub rejection: Rejection,
    /// Number of rejections.
    pub count: u64,
    /// Description of the first one, with the member or the address.
    pub first: String,
}

/// Reason of a rejection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Rejection {
    /// A connection was refused.
    Refused(Refusal),
    /// The handshake failed: another protocol, or a timeout.
    Garbage,
    /// A connection was closed before the end of the handshake, as by a member that stops or by a health check.
    Disconnected,
    /// A connected member sent an invalid frame, which ended the connection, or a message that was ignored.
    Nonsense,
}

/// State of the connections to one peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeerStats {
    /// The current session.
    pub session: Option<SessionId>,
    /// Memory of the queued messages.
    pub waiting_bytes: usize,
    /// Number of queued messages.
    pub waiting_messages: usize,
}

/// Counters of [`Stats`].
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
    messages: Mutex<Messages>,
}

#[derive(Debug, Default)]
struct Messages {
    rejected: Vec<RejectedConnections>,
    last: Option<String>,
}

impl Counters {
    /// Counts a rejection. Only the first message of each reason is kept, so that many rejections take no
    /// more memory than one.
    pub(super) fn reject(&self, rejection: Rejection, message: String) {
        let mut state = self.messages.lock();
        match state.rejected.iter_mut().find(|known| known.rejection == rejection) {
            Some(known) => known.count += 1,
            None => state.rejected.push(RejectedConnections { rejection, count: 1, first: message.clone() }),
        }
        state.last = Some(message);
    }

    /// Keeps the message of the last error.
    pub(super) fn note_error(&self, message: String) {
        self.messages.lock().last = Some(message);
    }

    /// Returns the statistics that are counted here.
    pub(super) fn stats(&self) -> Stats {
        let messages = self.messages.lock();
        let mut refused = BTreeMap::new();
        let mut bad_handshakes = 0;
        for known in &messages.rejected {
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
            last_error: messages.last.clone(),
            rejected: messages.rejected.clone(),
            peers: BTreeMap::new(),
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
