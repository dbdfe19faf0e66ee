//! Encodes the frames of one connection and writes them to its socket. The thread that holds the
//! [`FrameWriter`] writes.
//!
//! ```text
//!   send ──► queue ──► writer free? ─┬─ yes ──► this thread writes as much as does not block
//!                                    └─ no, or bytes are left ──► the writer thread writes, and may block
//! ```
//! Waking a thread costs as much as writing a message, so a sender that finds the writer free writes by
//! itself. It never blocks: bytes that the socket does not take stay here for the writer thread.
//!
//! Each connection has one writer, which numbers the frames. So frames are sent in the order of their
//! numbers.

use std::io::{self, Write};

use super::connection::Connection;
use super::frame::{Encoder, Kind};
use super::queue::PIECE_BYTES;

/// Buffer capacity that is kept between messages.
const KEPT_BYTES: usize = 2 * PIECE_BYTES;

/// Encoder of a connection, with the frames that are encoded but not written yet.
pub(super) struct FrameWriter {
    encoder: Encoder,
    /// With TLS, these bytes are encrypted.
    unsent: Vec<u8>,
}

impl FrameWriter {
    pub(super) fn new(encoder: Encoder) -> Self {
        Self { encoder, unsent: Vec::new() }
    }

    /// Whether encoded frames are left that the socket has not taken.
    pub(super) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Writes the batch as far as the socket takes it without blocking. Returns the size of the batch. The
    /// writer thread writes the rest.
    pub(super) fn write_now(
        &mut self,
        connection: &Connection,
        batch: &[(Kind, Vec<u8>)],
    ) -> io::Result<usize> {
        debug_assert!(!self.has_unsent(), "the writer thread writes what is left");
        let count = self.encode(connection, batch)?;
        let taken = send_now(connection, &self.unsent)?;
        self.unsent.drain(..taken);
        Ok(count)
    }

    /// Writes the bytes that are left, and then the batch. Blocks until all is written. Returns the size of
    /// the batch.
    pub(super) fn write(&mut self, connection: &Connection, batch: &[(Kind, Vec<u8>)]) -> io::Result<usize> {
        let count = self.encode(connection, batch)?;
        self.write_all(connection)?;
        Ok(count)
    }

    /// Sends a keepalive ping.
    pub(super) fn ping(&mut self, connection: &Connection) -> io::Result<()> {
        self.encode(connection, &[(Kind::Ping, Vec::new())])?;
        self.write_all(connection)
    }

    /// Encodes a batch. Returns its size.
    fn encode(&mut self, connection: &Connection, batch: &[(Kind, Vec<u8>)]) -> io::Result<usize> {
        let before = self.unsent.len();
        for (kind, message) in batch {
            self.encoder.encode(*kind, message, &mut self.unsent);
        }
        connection.seal(&mut self.unsent, before)?;
        Ok(self.unsent.len() - before)
    }

    fn write_all(&mut self, connection: &Connection) -> io::Result<()> {
        connection.socket().write_all(&self.unsent).map_err(as_timeout)?;
        self.unsent.clear();
        // Do not keep the memory of a large message.
        self.unsent.shrink_to(KEPT_BYTES);
        Ok(())
    }
}

/// Sends bytes as far as the socket takes them without blocking. Returns their number.
#[cfg(target_os = "linux")]
fn send_now(connection: &Connection, bytes: &[u8]) -> io::Result<usize> {
    let flags = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
    loop {
        match socket2::SockRef::from(connection.socket()).send_with_flags(bytes, flags) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(0),
            sent => return sent,
        }
    }
}

/// Other systems have no flag for this, so the writer thread sends everything.
#[cfg(not(target_os = "linux"))]
fn send_now(_: &Connection, _: &[u8]) -> io::Result<usize> {
    Ok(0)
}

/// Turns the error that a socket returns after a timeout into one that says so.
fn as_timeout(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::WouldBlock => {
            io::Error::new(io::ErrorKind::TimedOut, "the peer has accepted no bytes within the write timeout")
        }
        _ => error,
    }
}
