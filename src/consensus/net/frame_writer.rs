//! Encodes the frames of one connection and writes them to its socket. Threads take turns at this: only the
//! one that currently holds the [`FrameWriter`] may write.
//!
//! ```text
//!   send ──► queue ──► writer free? ─┬─ yes ──► this thread writes as much as does not block
//!                                    └─ no, or bytes are left ──► the writer thread writes, and may block
//! ```
//! Waking a thread costs as much as writing a message. So if the `FrameWriter` is free, the thread that sends
//! a message writes it directly. That thread never blocks: bytes that the socket does not accept stay in the
//! buffer, and the connection's writer thread sends them.
//!
//! There is only one `FrameWriter` per connection, and it assigns the sequence numbers. This guarantees that
//! frames are sent in sequence.

use std::io::{self, Write};

use super::connection::Connection;
use super::frame::{Encoder, Kind};
use super::queue::PART_BYTES;

/// The capacity to which the write buffer shrinks after a large message.
const RETAINED_CAPACITY_BYTES: usize = 2 * PART_BYTES;

/// Encoder of a connection, with the frames that are encoded but not written yet.
pub(super) struct FrameWriter {
    encoder: Encoder,
    /// Encoded frames that still have to be written to the socket. With TLS, they are already encrypted.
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

    /// Encodes `batch`, and writes as much as the socket accepts without blocking. The rest stays buffered
    /// for the writer thread. Returns the encoded size of the whole batch in bytes.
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

    /// Writes any buffered bytes and then `batch`, and blocks until everything is written. Returns the
    /// encoded size of the batch in bytes.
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

    /// Appends the frames of `batch` to the write buffer, and returns the number of bytes added.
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
        self.unsent.shrink_to(RETAINED_CAPACITY_BYTES);
        Ok(())
    }
}

/// Sends as many bytes as the socket accepts without blocking, and returns how many were sent.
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

/// Sends nothing. The non-blocking send relies on flags of Linux, so on other systems the writer thread sends
/// everything.
#[cfg(not(target_os = "linux"))]
fn send_now(_: &Connection, _: &[u8]) -> io::Result<usize> {
    Ok(0)
}

/// A socket reports an expired write timeout as `WouldBlock`. This converts it to a `TimedOut` error with a
/// clear message.
fn as_timeout(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::WouldBlock => {
            io::Error::new(io::ErrorKind::TimedOut, "the peer has accepted no bytes within the write timeout")
        }
        _ => error,
    }
}
