//! A peer and its connections.
//!
//! ```text
//!   peer ─┬─ messages   one connection for both directions, opened by either side
//!         ├─ bulk out   opened here when there is a bulk message to send
//!         └─ bulk in    opened by the peer
//! ```
//! Both members of a pair may dial each other, because perhaps only one of them knows an address of the
//! other. So there may be two connections at a time, and both members must keep the same one: the one with
//! the greater [`SessionOrder`]. The member with the smaller id numbers the message sessions of the pair. The
//! member that opens a bulk connection numbers it.
//!
//! The `event_lock` of a peer is held while a session begins, ends, or sends an event to the owner. So the
//! owner gets no event of an old session after the new one has begun. The lock is held while the owner's
//! channel is full, so no function that the owner calls may take it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::config::NetConfig;
use super::connection::Connection;
use super::endpoint_state::EndpointState;
use super::error::{Refusal, RefusedConnection, SendError};
use super::event::{Event, SessionId};
use super::frame_writer::FrameWriter;
use super::handshake::Purpose;
use super::handshake_io::HandshakeResult;
use super::queue::{PIECE_BYTES, Priority, Queue, messages_in};
use crate::base::model::ids::{BootId, MemberId};

/// Maximum size of a message that the sender writes by itself. Between two of them, it checks for more urgent
/// messages.
const INLINE_WRITE_BYTES_MAX: usize = PIECE_BYTES;

/// Kind of a connection to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConnectionKind {
    Messages,
    BulkOut,
    BulkIn,
}

impl ConnectionKind {
    const ALL: [Self; 3] = [Self::Messages, Self::BulkOut, Self::BulkIn];

    /// Purpose in the handshake.
    pub(super) fn purpose(self) -> Purpose {
        match self {
            Self::Messages => Purpose::Messages,
            Self::BulkOut | Self::BulkIn => Purpose::Bulk,
        }
    }
}

/// Order of the sessions of a pair. It is the same on both sides, and the greatest one is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SessionOrder {
    pub(super) boot: BootId,
    pub(super) number: u64,
}

/// A connection after its handshake.
pub(super) struct Session {
    pub(super) id: SessionId,
    pub(super) kind: ConnectionKind,
    /// Boot id of the peer.
    boot: BootId,
    order: SessionOrder,
    pub(super) connection: Arc<Connection>,
    /// Whether a valid frame was received.
    pub(super) has_received: AtomicBool,
}

impl Session {
    /// Ends the connection, which wakes the threads that read or write.
    pub(super) fn close(&self) {
        self.connection.close();
    }
}

/// Another member.
pub(super) struct Peer {
    pub(super) member: MemberId,
    /// Whether the owner has listed this member as a peer. Otherwise the member has connected by itself.
    pub(super) is_listed: AtomicBool,
    /// Greatest boot id of the member that was seen. Written under the event lock.
    newest_boot: AtomicU64,
    event_lock: Mutex<()>,
    connections: [PeerConnection; 3],
}

/// State of one connection to a peer, whether it is open or not.
pub(super) struct PeerConnection {
    pub(super) state: Mutex<ConnectionState>,
    /// Notified when there is something to write, and when the session has ended.
    pub(super) write_wake: Condvar,
    /// Notified when there is a reason to dial, or to stop dialling.
    pub(super) dial_wake: Condvar,
}

/// State of a [`PeerConnection`]. Its lock is never held while a thread waits.
pub(super) struct ConnectionState {
    pub(super) queue: Queue,
    pub(super) session: Option<Arc<Session>>,
    /// Writer of the session. `None` while a thread writes with it.
    pub(super) writer: Option<FrameWriter>,
    /// Whether a message was written since the writer thread checked last.
    pub(super) was_written: bool,
    /// Addresses of the peer. If there are none, it is not dialled.
    pub(super) addresses: Vec<String>,
    /// Whether a thread dials the peer.
    pub(super) has_dialler: bool,
    /// Number of attempts to dial a learner that may still fail before its dialler ends. `None` for a voter, whose
    /// dialler never gives up.
    pub(super) attempts_left: Option<u32>,
    /// The last connection, if it was refused on either side.
    pub(super) refused: Option<RefusedConnection>,
    /// Address and reason, if the last attempt to dial the peer has failed.
    pub(super) dial_error: Option<String>,
}

impl ConnectionState {
    pub(super) fn is_current(&self, session: &Session) -> bool {
        self.session.as_ref().is_some_and(|current| current.id == session.id)
    }
}

impl Peer {
    pub(super) fn new(member: MemberId, config: &NetConfig) -> Self {
        let connection = || PeerConnection {
            state: Mutex::new(ConnectionState {
                queue: Queue::new(config.outgoing_bytes_max, config.outgoing_messages_max),
                session: None,
                writer: None,
                was_written: false,
                addresses: Vec::new(),
                has_dialler: false,
                attempts_left: None,
                refused: None,
                dial_error: None,
            }),
            write_wake: Condvar::new(),
            dial_wake: Condvar::new(),
        };
        Self {
            member,
            is_listed: AtomicBool::new(false),
            newest_boot: AtomicU64::new(0),
            event_lock: Mutex::new(()),
            connections: [connection(), connection(), connection()],
        }
    }

    pub(super) fn connection(&self, kind: ConnectionKind) -> &PeerConnection {
        &self.connections[kind as usize]
    }

    /// Queues a message, and writes it at once if that does not block.
    pub(super) fn send(
        &self,
        shared: &EndpointState,
        priority: Priority,
        message: Vec<u8>,
    ) -> Result<SendOutcome, SendError> {
        let kind =
            if priority == Priority::Bulk { ConnectionKind::BulkOut } else { ConnectionKind::Messages };
        let connection = self.connection(kind);
        let mut state = connection.state.lock();
        let can_call = kind == ConnectionKind::BulkOut && !state.addresses.is_empty();
        if state.session.is_none() && !can_call {
            return Err(SendError::NotConnected);
        }
        state.queue.push(priority, message)?;
        if let Some(session) = state.session.clone() {
            if kind == ConnectionKind::Messages {
                self.write_now(shared, &session, state);
            } else {
                connection.write_wake.notify_one();
            }
            return Ok(SendOutcome::Queued);
        }
        if state.has_dialler {
            return Ok(SendOutcome::Queued);
        }
        state.has_dialler = true;
        Ok(SendOutcome::NeedsDialler)
    }

    /// Writes the queued messages, if no other thread does, as far as the socket takes them without blocking.
    /// The writer thread writes the rest.
    fn write_now<'a>(
        &'a self,
        shared: &EndpointState,
        session: &Session,
        mut state: MutexGuard<'a, ConnectionState>,
    ) {
        let connection = self.connection(session.kind);
        let mut batch = Vec::new();
        while state.queue.bytes_of_next().is_some_and(|bytes| bytes <= INLINE_WRITE_BYTES_MAX)
            && let Some(mut writer) = state.writer.take_if(|writer| !writer.has_unsent())
        {
            state.queue.pop_batch(INLINE_WRITE_BYTES_MAX, &mut batch);
            drop(state);
            let written = writer.write_now(&session.connection, &batch);
            state = connection.state.lock();
            let Ok(bytes) = written else {
                // The reader thread cleans up.
                return session.close();
            };
            if !state.is_current(session) {
                return;
            }
            state.writer = Some(writer);
            state.was_written = true;
            shared.counters.messages_sent.add(messages_in(&batch));
            shared.counters.bytes_sent.add(bytes);
            batch.clear();
        }
        // If another thread has the writer, it checks the queue again afterwards.
        let is_left = !state.queue.is_empty() || state.writer.as_ref().is_some_and(FrameWriter::has_unsent);
        if is_left && state.writer.is_some() {
            connection.write_wake.notify_one();
        }
    }

    /// Wakes all threads that wait for this peer.
    pub(super) fn wake(&self) {
        for connection in &self.connections {
            // Under the lock, so that no thread is between its check and its wait.
            let _state = connection.state.lock();
            connection.write_wake.notify_all();
            connection.dial_wake.notify_all();
        }
    }

    /// Closes the current sessions.
    pub(super) fn disconnect(&self) {
        for connection in &self.connections {
            if let Some(session) = &connection.state.lock().session {
                session.close();
            }
        }
    }

    /// Checks that a new session would replace the current one.
    pub(super) fn admit(
        &self,
        kind: ConnectionKind,
        boot: BootId,
        order: SessionOrder,
    ) -> Result<(), Refusal> {
        if boot.get() < self.newest_boot.load(Ordering::Relaxed) {
            return Err(Refusal::OldBoot);
        }
        let state = self.connection(kind).state.lock();
        match &state.session {
            Some(current) if current.order >= order => Err(Refusal::OldSession),
            _ => Ok(()),
        }
    }

    /// Stores the refused connections of an attempt to connect, or that there were none.
    pub(super) fn note_refused(&self, kind: ConnectionKind, refused: Vec<RefusedConnection>) {
        let mut state = self.connection(kind).state.lock();
        // A refusal that passes by itself does not replace one that lasts.
        let is_passing = refused.iter().any(|refused| refused.refusal.is_passing());
        let lasting = refused.into_iter().find(|refused| !refused.refusal.is_passing());
        if lasting.is_some() || !is_passing {
            state.refused = lasting;
        }
    }

    /// Forgets the refusal, because the peer has sent a frame. A handshake alone does not prove that the peer
    /// accepts the connection: a dialler may refuse it afterwards.
    pub(super) fn forget_refusal(&self, kind: ConnectionKind) {
        self.connection(kind).state.lock().refused = None;
    }

    /// Makes the connection the current session, and tells the owner.
    pub(super) fn begin(
        &self,
        shared: &EndpointState,
        kind: ConnectionKind,
        &HandshakeResult { boot, order, version, .. }: &HandshakeResult,
        opened: Arc<Connection>,
        writer: Option<FrameWriter>,
    ) -> Result<Arc<Session>, Refusal> {
        let event_lock = self.event_lock.lock();
        self.admit(kind, boot, order)?;
        if boot.get() > self.newest_boot.load(Ordering::Relaxed) {
            self.newest_boot.store(boot.get(), Ordering::Relaxed);
            self.end_sessions_before(shared, &event_lock, boot);
        }
        let id = SessionId(shared.next_number());
        let session = Arc::new(Session {
            id,
            kind,
            boot,
            order,
            connection: opened,
            has_received: AtomicBool::new(false),
        });
        let connection = self.connection(kind);
        {
            let mut state = connection.state.lock();
            if let Some(older) = state.session.replace(Arc::clone(&session)) {
                older.close();
                // The queued messages were meant for the old session.
                shared.counters.messages_dropped.add(state.queue.clear());
            }
            state.writer = writer;
            connection.write_wake.notify_all();
            connection.dial_wake.notify_all();
        }
        if kind == ConnectionKind::Messages {
            shared.emit(Event::Connected { member: self.member, boot, session: id, version });
        }
        Ok(session)
    }

    /// Sends an event of a session to the owner. Returns false if the session has ended.
    pub(super) fn deliver(&self, shared: &EndpointState, session: &Session, event: Event) -> bool {
        let _event_lock = self.event_lock.lock();
        let is_current = self.connection(session.kind).state.lock().is_current(session);
        is_current && shared.emit(event)
    }

    /// Ends a session. If it was the current one, tells the owner.
    pub(super) fn end(&self, shared: &EndpointState, session: &Session) {
        session.close();
        let event_lock = self.event_lock.lock();
        let is_current = self.connection(session.kind).state.lock().is_current(session);
        if is_current {
            self.clear(shared, &event_lock, session.kind);
        }
    }

    /// Drops the queued bulk messages, because the peer cannot be reached.
    pub(super) fn drop_bulk_messages(&self, shared: &EndpointState) {
        let event_lock = self.event_lock.lock();
        if self.connection(ConnectionKind::BulkOut).state.lock().session.is_none() {
            self.clear(shared, &event_lock, ConnectionKind::BulkOut);
        }
    }

    /// Ends the sessions of earlier processes of the peer.
    fn end_sessions_before(&self, shared: &EndpointState, event_lock: &MutexGuard<'_, ()>, boot: BootId) {
        for kind in ConnectionKind::ALL {
            let earlier =
                self.connection(kind).state.lock().session.clone().filter(|session| session.boot < boot);
            if let Some(session) = earlier {
                session.close();
                self.clear(shared, event_lock, kind);
            }
        }
    }

    /// Removes the session of a connection, and drops the queued messages.
    fn clear(&self, shared: &EndpointState, _event_lock: &MutexGuard<'_, ()>, kind: ConnectionKind) {
        let connection = self.connection(kind);
        let (session, is_writable) = {
            let mut state = connection.state.lock();
            shared.counters.messages_dropped.add(state.queue.clear());
            connection.write_wake.notify_all();
            connection.dial_wake.notify_all();
            state.writer = None;
            (state.session.take(), state.queue.is_writable_again())
        };
        if let (ConnectionKind::Messages, Some(session)) = (kind, session) {
            shared.emit(Event::Disconnected { member: self.member, session: session.id });
        }
        if is_writable && kind == ConnectionKind::BulkOut {
            shared.emit(Event::BulkWritable { member: self.member });
        }
    }
}

/// State of a message that was accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SendOutcome {
    /// A thread writes it, or dials the peer for it.
    Queued,
    /// The caller has to start a thread that dials the peer.
    NeedsDialler,
}
