//! Threads of a session: the reader, and the writer thread.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::connection::Connection;
use super::endpoint_state::EndpointState;
use super::event::{Event, Frames};
use super::frame::{Decoder, Encoder, FrameError, Kind, Span};
use super::frame_writer::FrameWriter;
use super::handshake_io::{HandshakeError, HandshakeResult};
use super::peer::{ConnectionKind, Peer, Session};
use super::queue::{PIECE_BYTES, messages_in};
use super::stats::Rejection;

/// Size of the read buffer. It grows for a larger frame.
const READ_BYTES: usize = 128 << 10;

/// Approximate number of bytes that are written at once, and that the kernel buffers beyond what it can send.
/// An urgent message waits for no more than that, on a slow link, too.
const WRITE_BYTES: usize = PIECE_BYTES;

/// Begins a session on a connection after its handshake, and reads from it until it ends.
///
/// Returns whether the session was of use: the peer has sent a valid frame, or is not expected to.
pub(super) fn run(
    shared: &Arc<EndpointState>,
    peer: &Arc<Peer>,
    kind: ConnectionKind,
    handshake: HandshakeResult,
    connection: Arc<Connection>,
) -> bool {
    let config = &shared.config;
    let silence = (kind != ConnectionKind::BulkOut).then_some(config.silence_timeout);
    let socket = connection.socket();
    let timeouts =
        socket.set_read_timeout(silence).and_then(|()| socket.set_write_timeout(Some(config.write_timeout)));
    if timeouts.is_err() {
        return false;
    }
    #[cfg(target_os = "linux")]
    if kind == ConnectionKind::Messages {
        // Without this option, urgent messages wait a little longer.
        let _ = socket2::SockRef::from(socket).set_tcp_notsent_lowat(WRITE_BYTES as u32);
    }
    let writer =
        (kind != ConnectionKind::BulkIn).then(|| FrameWriter::new(Encoder::new(handshake.outgoing.clone())));
    let session = match peer.begin(shared, kind, &handshake, connection, writer) {
        Ok(session) => session,
        Err(refusal) => {
            // Usually, the other connection of the pair has become the current one meanwhile.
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

/// Reads messages and sends them to the owner, until the connection ends.
fn read(shared: &EndpointState, peer: &Peer, session: &Session, mut decoder: Decoder) -> io::Result<()> {
    let mut input = Input { bytes: vec![0; READ_BYTES], filled: 0 };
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
        let decoded = decoder.decode(&input.bytes[..input.filled], &mut spans).map_err(broken)?;
        if decoded.taken > 0 && !session.has_received.swap(true, Ordering::Relaxed) {
            peer.forget_refusal(session.kind);
        }
        let mut bytes = input.take(decoded.taken, decoded.wanted);
        partial.assemble(&mut bytes, &mut spans).map_err(broken)?;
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

fn broken(error: FrameError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

/// Waits until the memory budget has space for the messages. Returns `None` if the endpoint was stopped.
fn with_permit(shared: &EndpointState, bytes: Vec<u8>, spans: Vec<Span>) -> Option<Frames> {
    let bytes_held = bytes.capacity() + spans.capacity() * size_of::<Span>();
    let permit = shared.budget.acquire(bytes_held)?;
    Some(Frames { bytes, spans, _permit: permit })
}

/// Parts of a large message that is not complete yet.
struct PartialMessage {
    bytes: Vec<u8>,
    bytes_max: usize,
}

impl PartialMessage {
    /// Replaces the parts in `spans` by complete messages. A completed message is appended to `bytes`.
    fn assemble(&mut self, bytes: &mut Vec<u8>, spans: &mut Vec<Span>) -> Result<(), FrameError> {
        let is_whole = |span: &Span| span.kind != Kind::Part;
        if self.bytes.is_empty() && spans.iter().all(is_whole) {
            return Ok(());
        }
        for span in spans.iter_mut() {
            let ends = span.kind == Kind::Data && !self.bytes.is_empty();
            if is_whole(span) && !ends {
                continue;
            }
            let length = self.bytes.len() + span.end - span.start;
            if length > self.bytes_max {
                return Err(FrameError::TooLarge { bytes: u32::try_from(length).unwrap_or(u32::MAX) });
            }
            self.bytes.extend_from_slice(&bytes[span.start..span.end]);
            if ends {
                (span.start, span.end) = (bytes.len(), bytes.len() + length);
                bytes.append(&mut self.bytes);
            }
        }
        spans.retain(is_whole);
        Ok(())
    }
}

/// Bytes that were read, but not decoded yet.
struct Input {
    bytes: Vec<u8>,
    filled: usize,
}

impl Input {
    /// Takes out the first `taken` bytes, and frees space for the next frame, which needs `wanted` bytes. The
    /// buffer at most doubles, so that memory grows with the bytes that were received, not with a length that
    /// a peer only announces.
    fn take(&mut self, taken: usize, wanted: usize) -> Vec<u8> {
        let rest = self.filled - taken;
        let bytes = if 2 * taken >= self.bytes.len() {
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

/// Thread that writes the messages that no sender could write by itself, and keepalive pings.
struct WriterThread {
    shared: Arc<EndpointState>,
    peer: Arc<Peer>,
    session: Arc<Session>,
    /// Time since the last message was written.
    idle: Duration,
}

/// Next step of the writer thread.
enum Next {
    Write { writer: FrameWriter, is_writable: bool },
    Ping { writer: FrameWriter },
    End,
}

impl WriterThread {
    fn new(shared: &Arc<EndpointState>, peer: &Arc<Peer>, session: &Arc<Session>) -> Self {
        let (shared, peer, session) = (Arc::clone(shared), Arc::clone(peer), Arc::clone(session));
        Self { shared, peer, session, idle: Duration::ZERO }
    }

    fn run(mut self) {
        let mut batch = Vec::new();
        let written = loop {
            let written = match self.next(&mut batch) {
                Next::Write { writer, is_writable } => self.write(writer, &batch).inspect(|()| {
                    if is_writable && self.session.kind == ConnectionKind::BulkOut {
                        self.shared.emit(Event::BulkWritable { member: self.peer.member });
                        self.shared.notify_owner();
                    }
                }),
                Next::Ping { mut writer } => {
                    writer.ping(&self.session.connection).map(|()| self.put_back(writer))
                }
                Next::End => break Ok(()),
            };
            batch.clear();
            if written.is_err() {
                break written;
            }
        };
        if let Err(error) = written {
            self.shared.counters.note_error(format!("writing to member {}: {error}", self.peer.member));
        }
        // The reader thread cleans up.
        self.session.close();
    }

    /// Waits until there is something to write, and no other thread has the writer.
    fn next(&mut self, batch: &mut Vec<(Kind, Vec<u8>)>) -> Next {
        let is_bulk = self.session.kind == ConnectionKind::BulkOut;
        let connection = self.peer.connection(self.session.kind);
        let mut state = connection.state.lock();
        loop {
            if self.shared.stop.is_set() || !state.is_current(&self.session) {
                return Next::End;
            }
            let is_wanted =
                !state.queue.is_empty() || state.writer.as_ref().is_some_and(FrameWriter::has_unsent);
            if is_wanted && let Some(writer) = state.writer.take() {
                self.idle = Duration::ZERO;
                state.queue.pop_batch(if is_bulk { 0 } else { WRITE_BYTES }, batch);
                return Next::Write { writer, is_writable: state.queue.is_writable_again() };
            }
            let interval = self.shared.config.ping_interval;
            let has_timed_out = connection.write_wake.wait_for(&mut state, interval).timed_out();
            // If a new session has begun, `state.writer` belongs to it.
            if !has_timed_out || !state.queue.is_empty() || !state.is_current(&self.session) {
                continue;
            }
            if std::mem::take(&mut state.was_written) {
                self.idle = Duration::ZERO;
                continue;
            }
            self.idle += interval;
            if is_bulk && self.idle >= self.shared.config.bulk_idle_timeout {
                return Next::End;
            }
            if let Some(writer) = state.writer.take() {
                return Next::Ping { writer };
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
