//! Runs a session, which is a connection after its handshake. The thread that ran the handshake becomes the
//! reader, and a second thread is started for writing.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::config::NetConfig;
use super::connection::Connection;
use super::endpoint_state::EndpointState;
use super::event::{Event, Frames};
use super::frame::{Decoder, Encoder, FrameError, Kind, Span};
use super::frame_writer::FrameWriter;
use super::handshake_io::{HandshakeError, HandshakeResult};
use super::peer::{ConnectionKind, Peer, Session};
use super::queue::{PART_BYTES, messages_in};
use super::stats::Rejection;

/// Size of the read buffer. It grows for a larger frame.
const READ_BYTES: usize = 128 << 10;

/// Roughly how many bytes are written at once, and how many unsent bytes the kernel may buffer. This bounds
/// the data that an urgent message has to wait behind, which matters on a slow link.
const WRITE_BYTES: usize = PART_BYTES;

/// Begins a session on a connection after its handshake, and reads from it until it closes.
///
/// Returns true if the connection worked, meaning that the peer sent at least one valid frame. An outgoing
/// bulk connection never receives frames, so it counts as working once its session has begun.
pub(super) fn run(
    shared: &Arc<EndpointState>,
    peer: &Arc<Peer>,
    kind: ConnectionKind,
    handshake: HandshakeResult,
    connection: Arc<Connection>,
) -> bool {
    let config = &shared.config;
    if configure_socket(&connection, kind, config).is_err() {
        return false;
    }

    let writer = match kind {
        ConnectionKind::BulkIn => None,
        ConnectionKind::Messages | ConnectionKind::BulkOut => {
            Some(FrameWriter::new(Encoder::new(handshake.outgoing.clone())))
        }
    };
    let session = match peer.begin(shared, kind, &handshake, connection, writer) {
        Ok(session) => session,
        Err(refusal) => {
            // Usually both members dialled at the same time, and the other connection won.
            peer.note_refused(kind, HandshakeError::RefusedLocally(refusal).refused().into_iter().collect());
            shared.counters.note_error(format!("member {}: {refusal}", peer.member));
            return false;
        }
    };
    shared.notify_owner();

    if kind != ConnectionKind::BulkIn {
        let thread = WriterThread::new(shared, peer, &session);
        let name = format!("spinney-to-{}", peer.member);
        if let Err(error) = shared.threads.spawn(name, move || thread.run()) {
            shared.counters.note_error(format!("cannot start a thread: {error}"));
            session.close();
        }
    }

    let allowed: &[Kind] = match kind {
        ConnectionKind::Messages => &[Kind::Urgent, Kind::Data, Kind::Part, Kind::Ping],
        ConnectionKind::BulkIn => &[Kind::Bulk, Kind::Ping],
        ConnectionKind::BulkOut => &[],
    };
    let decoder = Decoder::new(handshake.incoming, allowed, config.frame_bytes_max);
    if let Err(error) = read(shared, peer, &session, decoder) {
        let message = format!("session with member {}: {error}", peer.member);
        match error.kind() {
            io::ErrorKind::InvalidData => {
                shared.counters.reject(Rejection::Nonsense, message);
                shared.counters.broken_frames.add(1);
            }
            _ => shared.counters.note_error(message),
        }
    }

    peer.end(shared, &session);
    shared.notify_owner();
    kind == ConnectionKind::BulkOut || session.has_received.load(Ordering::Relaxed)
}

/// Replaces the socket's handshake timeouts by the options for a running session.
fn configure_socket(connection: &Connection, kind: ConnectionKind, config: &NetConfig) -> io::Result<()> {
    // The peer never sends anything on an outgoing bulk connection, so silence is normal there.
    let read_timeout = if kind == ConnectionKind::BulkOut { None } else { Some(config.silence_timeout) };
    let socket = connection.socket();
    socket.set_read_timeout(read_timeout)?;
    socket.set_write_timeout(Some(config.write_timeout))?;

    #[cfg(target_os = "linux")]
    if kind == ConnectionKind::Messages {
        // Limit the unsent bytes in the kernel. If this fails, urgent messages merely wait a little longer.
        let _ = socket2::SockRef::from(socket).set_tcp_notsent_lowat(WRITE_BYTES as u32);
    }
    Ok(())
}

/// Reads messages and delivers them as events, until the connection closes.
fn read(shared: &EndpointState, peer: &Peer, session: &Session, mut decoder: Decoder) -> io::Result<()> {
    let mut input = ReadBuffer { bytes: vec![0; READ_BYTES], filled: 0 };
    let mut spans = Vec::new();
    let mut partial = PartialMessage { bytes: Vec::new(), bytes_max: shared.config.frame_bytes_max };
    loop {
        let count = match session.connection.read(&mut input.bytes[input.filled..]) {
            Ok(0) => return Ok(()),
            Ok(count) => count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                let silent = "the peer has sent nothing within the silence timeout";
                return Err(io::Error::new(io::ErrorKind::TimedOut, silent));
            }
            Err(error) => return Err(error),
        };
        input.filled += count;
        shared.counters.bytes_received.add(count);

        let decoded = decoder.decode(&input.bytes[..input.filled], &mut spans).map_err(invalid_data)?;
        if decoded.taken > 0 && !session.has_received.swap(true, Ordering::Relaxed) {
            peer.forget_failures(session.kind);
        }
        let mut bytes = input.take(decoded.taken, decoded.wanted);
        partial.assemble(&mut bytes, &mut spans).map_err(invalid_data)?;
        if spans.is_empty() {
            continue;
        }

        let Some(frames) = with_permit(shared, bytes, std::mem::take(&mut spans)) else { return Ok(()) };
        shared.counters.messages_received.add(frames.len());
        let event = Event::Messages { from: peer.member, session: session.id, frames };
        if !peer.deliver(shared, session, event) {
            return Ok(());
        }
        shared.notify_owner();
    }
}

fn invalid_data(error: FrameError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

/// Waits until the memory budget has space for the messages. Returns `None` if the endpoint was stopped.
fn with_permit(shared: &EndpointState, bytes: Vec<u8>, spans: Vec<Span>) -> Option<Frames> {
    let bytes_held = bytes.capacity() + spans.capacity() * size_of::<Span>();
    let permit = shared.budget.acquire(bytes_held)?;
    Some(Frames { bytes, spans, _permit: Some(permit) })
}

/// Collects the parts of a large message until its last part arrives.
struct PartialMessage {
    bytes: Vec<u8>,
    bytes_max: usize,
}

impl PartialMessage {
    /// Reassembles messages that were split into parts. `spans` lists the frames in `bytes`. Parts are
    /// removed from that list and buffered. When the last part arrives, the whole message is appended to
    /// `bytes`, and that part's span is changed to point to it.
    fn assemble(&mut self, bytes: &mut Vec<u8>, spans: &mut Vec<Span>) -> Result<(), FrameError> {
        let is_whole = |span: &Span| span.kind != Kind::Part;
        if self.bytes.is_empty() && spans.iter().all(is_whole) {
            return Ok(());
        }
        for span in spans.iter_mut() {
            let is_last_part = span.kind == Kind::Data && !self.bytes.is_empty();
            if is_whole(span) && !is_last_part {
                continue;
            }
            let length = self.bytes.len() + span.end - span.start;
            if length > self.bytes_max {
                return Err(FrameError::TooLarge { bytes: u32::try_from(length).unwrap_or(u32::MAX) });
            }
            self.bytes.extend_from_slice(&bytes[span.start..span.end]);
            if is_last_part {
                span.start = bytes.len();
                span.end = bytes.len() + length;
                // Free the buffer, so that a session does not keep the memory of its largest message.
                bytes.extend(std::mem::take(&mut self.bytes));
            }
        }
        spans.retain(is_whole);
        Ok(())
    }
}

/// Bytes that were read, but not decoded yet.
struct ReadBuffer {
    bytes: Vec<u8>,
    filled: usize,
}

impl ReadBuffer {
    /// Removes and returns the first `taken` bytes, and makes space for the next frame, whose length is
    /// `wanted`.
    ///
    /// The buffer at most doubles per call. Memory therefore grows with the bytes that actually arrive, and a
    /// peer cannot cause a large allocation just by announcing a large frame.
    fn take(&mut self, taken: usize, wanted: usize) -> Vec<u8> {
        let rest = self.filled - taken;
        let bytes = if 2 * taken >= self.bytes.len() {
            // At least half of the buffer is returned, so return the buffer itself and copy only the rest.
            let mut next = vec![0; READ_BYTES.max(rest)];
            next[..rest].copy_from_slice(&self.bytes[taken..self.filled]);
            let mut bytes = std::mem::replace(&mut self.bytes, next);
            bytes.truncate(taken);
            bytes
        } else {
            let bytes = self.bytes[..taken].to_vec();
            self.bytes.copy_within(taken..self.filled, 0);
            bytes
        };
        self.filled = rest;
        if rest == self.bytes.len() {
            self.bytes.resize(wanted.min(2 * rest), 0);
        }
        bytes
    }
}

/// The thread that does a connection's blocking writes. It sends the messages that callers of `send` could
/// not write immediately, and keepalive pings.
struct WriterThread {
    shared: Arc<EndpointState>,
    peer: Arc<Peer>,
    session: Arc<Session>,
    /// Time since the last message was written.
    idle: Duration,
}

/// Next step of the writer thread.
enum WriterAction {
    /// Write a batch.
    Write { writer: FrameWriter },
    /// Send a keepalive ping.
    Ping { writer: FrameWriter },
    /// Close the session and exit.
    End,
}

impl WriterThread {
    fn new(shared: &Arc<EndpointState>, peer: &Arc<Peer>, session: &Arc<Session>) -> Self {
        Self {
            shared: Arc::clone(shared),
            peer: Arc::clone(peer),
            session: Arc::clone(session),
            idle: Duration::ZERO,
        }
    }

    fn run(mut self) {
        if let Err(error) = self.write_until_end() {
            self.shared.counters.note_error(format!("writing to member {}: {error}", self.peer.member));
        }
        // Closing the socket wakes the reader thread, which removes the session.
        self.session.close();
    }

    /// Writes messages and pings until the session ends or a write fails.
    fn write_until_end(&mut self) -> io::Result<()> {
        let mut batch = Vec::new();
        loop {
            match self.next_action(&mut batch) {
                WriterAction::Write { writer } => self.write(writer, &batch)?,
                WriterAction::Ping { mut writer } => {
                    writer.ping(&self.session.connection)?;
                    self.put_back(writer);
                }
                WriterAction::End => return Ok(()),
            }
            batch.clear();
        }
    }

    /// Blocks until this thread has something to do. For a write, it moves the messages into `batch`. It only
    /// starts a write or a ping while no other thread is writing.
    fn next_action(&mut self, batch: &mut Vec<(Kind, Vec<u8>)>) -> WriterAction {
        let is_bulk = self.session.kind == ConnectionKind::BulkOut;
        let connection = self.peer.connection(self.session.kind);
        let mut state = connection.state.lock();
        loop {
            if self.shared.stop.is_set() || !state.is_current(&self.session) {
                return WriterAction::End;
            }
            let has_work =
                !state.queue.is_empty() || state.writer.as_ref().is_some_and(FrameWriter::has_unsent);
            if has_work && let Some(writer) = state.writer.take() {
                self.idle = Duration::ZERO;
                // A limit of 0 takes bulk messages one at a time.
                state.queue.pop_batch(if is_bulk { 0 } else { WRITE_BYTES }, batch);
                return WriterAction::Write { writer };
            }

            let interval = self.shared.config.ping_interval;
            let has_timed_out = connection.write_wake.wait_for(&mut state, interval).timed_out();
            // Start over if anything changed during the wait. In particular, if a new session has replaced
            // this one, `state.writer` belongs to the new session, and must not be used for a ping.
            if !has_timed_out || !state.queue.is_empty() || !state.is_current(&self.session) {
                continue;
            }
            if std::mem::take(&mut state.was_written) {
                self.idle = Duration::ZERO;
                continue;
            }

            // Nothing was written for a whole ping interval.
            self.idle += interval;
            if is_bulk && self.idle >= self.shared.config.bulk_idle_timeout {
                return WriterAction::End;
            }
            if let Some(writer) = state.writer.take() {
                return WriterAction::Ping { writer };
            }
        }
    }

    fn write(&self, mut writer: FrameWriter, batch: &[(Kind, Vec<u8>)]) -> io::Result<()> {
        if self.session.kind == ConnectionKind::BulkOut {
            self.throttle(&mut writer, batch.iter().map(|(_, message)| message.len()).sum())?;
        }
        let bytes = writer.write(&self.session.connection, batch)?;
        self.put_back(writer);
        self.shared.counters.messages_sent.add(messages_in(batch));
        self.shared.counters.bytes_sent.add(bytes);
        Ok(())
    }

    /// Makes the frame writer available to other threads again, unless the session has ended.
    fn put_back(&self, writer: FrameWriter) {
        let mut state = self.peer.connection(self.session.kind).state.lock();
        if state.is_current(&self.session) {
            state.writer = Some(writer);
        }
    }

    /// Waits for the rate limiter, and sends keepalive pings meanwhile.
    fn throttle(&self, writer: &mut FrameWriter, bytes: usize) -> io::Result<()> {
        let mut wait = self.shared.bulk_limiter.lock().take(bytes, (self.shared.config.clock)());
        let slice = self.shared.config.ping_interval;
        while !wait.is_zero() {
            if self.shared.stop.wait(wait.min(slice)) {
                return Err(io::ErrorKind::ConnectionAborted.into());
            }
            wait = wait.saturating_sub(slice);
            if !wait.is_zero() {
                writer.ping(&self.session.connection)?;
            }
        }
        Ok(())
    }
}
