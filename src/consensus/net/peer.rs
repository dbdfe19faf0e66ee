//! A peer and its connections.
//!
//! ```text
//!   peer ─┬─ messages   one connection for both directions, opened by either side
//!         ├─ bulk out   opened here when there is a bulk message to send
//!         └─ bulk in    opened by the peer
//! ```
//! Both members of a pair dial, because it is possible that only one of them knows the other's address. This
//! can result in two connections, and both members must then keep the same one. They keep the one with the
//! greater [`SessionOrder`], which is agreed in the handshake. For ordinary messages, the member with the
//! smaller id assigns this order. For a bulk connection, the member that opens it does.
//!
//! A peer's `event_lock` is held while a session begins, ends, or delivers an event. This ensures that no
//! event of an old session is delivered after a new one has begun. A thread keeps the lock while it waits for
//! space in the event channel. The methods of `Endpoint` must therefore never take it: their caller is the
//! one who drains that channel, and would deadlock.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::config::NetConfig;
use super::connection::Connection;
use super::endpoint_state::EndpointState;
use super::error::{DialError, Refusal, RefusedConnection, SendError};
use super::event::{Event, SessionId};
use super::frame_writer::FrameWriter;
use super::handshake::Purpose;
use super::handshake_io::HandshakeResult;
use super::queue::{PART_BYTES, Priority, Queue, messages_in};
use crate::base::model::ids::{BootId, MemberId};

/// The maximum number of bytes that a thread calling `send` writes to the socket in one go. Between two such
/// writes, it checks the queue for more urgent messages. Larger frames are left to the writer thread.
const INLINE_WRITE_BYTES_MAX: usize = PART_BYTES;

/// Kind of a connection to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConnectionKind {
    /// Carries everything except snapshots, in both directions.
    Messages,
    /// Carries snapshots to the peer.
    BulkOut,
    /// Carries snapshots from the peer.
    BulkIn,
}

impl ConnectionKind {
    const ALL: [Self; 3] = [Self::Messages, Self::BulkOut, Self::BulkIn];

    /// Returns the purpose that the handshake announces for this kind of connection.
    pub(super) fn purpose(self) -> Purpose {
        match self {
            Self::Messages => Purpose::Messages,
            Self::BulkOut | Self::BulkIn => Purpose::Bulk,
        }
    }
}

/// Decides which of two connections between the same members survives: the one with the greater value. Both
/// sides derive the same value from the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SessionOrder {
    /// The boot id of the member that assigned `number`. It is compared first, because the numbers start over
    /// after a restart.
    pub(super) boot: BootId,
    pub(super) number: u64,
}

/// A connection after its handshake.
pub(super) struct Session {
    pub(super) id: SessionId,
    pub(super) kind: ConnectionKind,
    /// Identifies the run of the peer's process that this connection belongs to.
    boot: BootId,
    order: SessionOrder,
    pub(super) connection: Arc<Connection>,
    /// Whether a valid frame was received.
    pub(super) has_received: AtomicBool,
}

impl Session {
    /// Closes the connection, which wakes the threads that read or write.
    pub(super) fn close(&self) {
        self.connection.close();
    }
}

/// Another member of the cluster, and the state of the connections to it.
pub(super) struct Peer {
    pub(super) member: MemberId,
    /// True if this member was passed to `Endpoint::set_peers`. False if it is only known because it
    /// connected to this endpoint.
    pub(super) is_listed: AtomicBool,
    /// The greatest boot id that this peer has presented, which identifies its newest process. Only written
    /// while `event_lock` is held.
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
    /// The session's frame writer. A thread takes it out to write without holding the lock, and then puts it
    /// back.
    pub(super) writer: Option<FrameWriter>,
    /// Whether a sending thread has written a message since the writer thread last checked. If so, no
    /// keepalive ping is needed.
    pub(super) was_written: bool,
    /// Addresses of the peer. If there are none, it is not dialled.
    pub(super) addresses: Vec<String>,
    /// Whether a dialler thread is running for this connection.
    pub(super) has_dialler: bool,
    /// For a learner, how many more attempts to connect may fail before the dialler thread gives up. `None`
    /// for a voter, which is dialled indefinitely.
    pub(super) attempts_left: Option<u32>,
    /// If either side refused the latest attempt to connect, the reason.
    pub(super) refused: Option<RefusedConnection>,
    /// If the latest attempt to dial the peer failed, the reason.
    pub(super) dial_error: Option<DialError>,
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

    /// Queues a message. Unless it is a bulk message, it may wait for [`Peer::flush`].
    pub(super) fn queue(
        &self,
        shared: &EndpointState,
        priority: Priority,
        message: Vec<u8>,
    ) -> Result<SendOutcome, SendError> {
        let kind =
            if priority == Priority::Bulk { ConnectionKind::BulkOut } else { ConnectionKind::Messages };
        let connection = self.connection(kind);
        let mut state = connection.state.lock();

        // An urgent message overtakes only data that cannot be written yet. `TimeoutNow`, for one, should follow `Committed`.
        if priority == Priority::Urgent && state.queue.has(Priority::Data) {
            drop(state);
            self.flush(shared);
            state = connection.state.lock();
        }

        // A bulk connection is opened on demand, so its messages can be queued before it exists.
        let can_dial = kind == ConnectionKind::BulkOut && !state.addresses.is_empty();
        if state.session.is_none() && !can_dial {
            return Err(SendError::NotConnected);
        }
        state.queue.push(priority, message)?;

        if state.session.is_some() {
            if kind == ConnectionKind::BulkOut {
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

    pub(super) fn flush(&self, shared: &EndpointState) {
        let state = self.connection(ConnectionKind::Messages).state.lock();
        if let Some(session) = state.session.clone() {
            self.write_now(shared, &session, state);
        }
    }

    /// Writes queued messages on the calling thread, as long as that does not block and no other thread is
    /// writing. Wakes the writer thread for whatever remains.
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

            // Write without the lock, so that other threads can queue messages in the meantime.
            drop(state);
            let written = writer.write_now(&session.connection, &batch);
            state = connection.state.lock();

            let Ok(bytes) = written else {
                // Closing the socket wakes the reader thread, which removes the session.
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

        // If another thread is writing right now, no wakeup is needed, because it checks the queue when it is
        // done.
        let has_more = !state.queue.is_empty() || state.writer.as_ref().is_some_and(FrameWriter::has_unsent);
        if has_more && state.writer.is_some() {
            connection.write_wake.notify_one();
        }
    }

    /// Wakes all threads that wait for this peer.
    pub(super) fn wake(&self) {
        for connection in &self.connections {
            // Notify while holding the lock. Otherwise a thread that has checked its condition, but is not
            // waiting yet, would miss the wakeup.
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

    /// Checks whether a new connection may replace the current one. It is refused if it comes from an
    /// outdated process of the peer, or if the current connection is at least as new.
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

    /// Records why the latest attempt to connect was refused, for status reports. `refused` contains one item
    /// for each address at which that happened. An empty list clears the stored reason.
    pub(super) fn note_refused(&self, kind: ConnectionKind, refused: Vec<RefusedConnection>) {
        let mut state = self.connection(kind).state.lock();
        // If all refusals were transient, keep the stored reason, which may describe a lasting problem.
        let is_transient = refused.iter().any(|refused| refused.refusal.is_transient());
        let lasting = refused.into_iter().find(|refused| !refused.refusal.is_transient());
        if lasting.is_some() || !is_transient {
            state.refused = lasting;
        }
    }

    /// Clears the stored reasons for failed connections. Called when the first frame arrives from the peer.
    /// A completed handshake would be too early, because the dialling side can still refuse the connection
    /// afterwards.
    pub(super) fn forget_failures(&self, kind: ConnectionKind) {
        let mut state = self.connection(kind).state.lock();
        state.refused = None;
        state.dial_error = None;
    }

    /// Makes a connection that has completed its handshake the current session, and closes the previous one.
    /// Emits [`Event::Connected`], unless this is a bulk connection.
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

        // If the peer has restarted, all connections to its previous process are stale.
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

    /// Puts `event` into the event channel, provided that `session` is still the current one. Returns false
    /// if the event was not delivered, in which case the caller should stop reading.
    pub(super) fn deliver(&self, shared: &EndpointState, session: &Session, event: Event) -> bool {
        let _event_lock = self.event_lock.lock();
        let is_current = self.connection(session.kind).state.lock().is_current(session);
        is_current && shared.emit(event)
    }

    /// Closes a session. Unless a newer session has replaced it, also drops the queued messages and reports
    /// the disconnect.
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

    /// Closes the sessions that date from before the peer's restart, which are those with a boot id below
    /// `boot`.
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

    /// Removes the current session of a connection, drops its queued messages, and emits
    /// [`Event::Disconnected`] unless it is a bulk connection.
    fn clear(&self, shared: &EndpointState, _event_lock: &MutexGuard<'_, ()>, kind: ConnectionKind) {
        let connection = self.connection(kind);
        let session = {
            let mut state = connection.state.lock();
            shared.counters.messages_dropped.add(state.queue.clear());
            connection.write_wake.notify_all();
            connection.dial_wake.notify_all();
            state.writer = None;
            state.session.take()
        };

        if let (ConnectionKind::Messages, Some(session)) = (kind, session) {
            shared.emit(Event::Disconnected { member: self.member, session: session.id });
        }
    }
}

/// What the caller of [`Peer::queue`] has to do after its message was queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SendOutcome {
    /// Nothing. The message was written, or a running thread will take care of it.
    Queued,
    /// The caller has to start a thread that dials the peer.
    NeedsDialler,
}
