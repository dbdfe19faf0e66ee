//! TLS over a blocking socket that two threads share, for members and mirrors.
//!
//! ```text
//!   frames ──► seal ──► TLS records ──► socket      the thread that has the connection's writer
//!   frames ◄── read ◄── TLS records ◄── socket      the reader thread
//! ```
//! rustls keeps a single state for both directions, so both threads must lock it. Neither holds the lock
//! while it blocks on the socket: the reader locks only after bytes have arrived, and the writer unlocks
//! before it sends.

use std::io;
use std::net::TcpStream;

use parking_lot::Mutex;
use rustls::Connection;

#[cfg(all(feature = "cluster", feature = "tls"))]
use super::peers::PeerCertificate;

/// TLS state of a connection over a blocking socket.
pub(crate) struct TlsSession(Mutex<Connection>);

impl TlsSession {
    pub(super) fn new(mut connection: Connection) -> Self {
        // rustls needs no buffer limit, because callers already limit how much they encrypt at once.
        connection.set_buffer_limit(None);
        Self(Mutex::new(connection))
    }

    pub(crate) fn is_handshaking(&self) -> bool {
        self.0.lock().is_handshaking()
    }

    /// Returns the certificate that the other member presented, if any.
    #[cfg(all(feature = "cluster", feature = "tls"))]
    pub(crate) fn peer_certificate(&self) -> Option<PeerCertificate> {
        self.0.lock().peer_certificates()?.first().cloned().map(PeerCertificate)
    }

    /// Returns a channel binding: a value that only the two ends of this TLS connection can compute. Members
    /// include it when they prove that they know the cluster secret, so that the proof is useless on any
    /// other connection.
    #[cfg(all(feature = "cluster", feature = "tls"))]
    pub(crate) fn binding(&self) -> io::Result<[u8; 32]> {
        self.0
            .lock()
            .export_keying_material([0; 32], b"EXPORTER-spinney-peers", None)
            .map_err(io::Error::other)
    }

    /// Blocks until bytes arrive on the socket, and passes them to rustls for decryption. Returns the number
    /// of encrypted bytes received, which is 0 if the other end has closed the connection.
    pub(crate) fn receive(&self, mut socket: &TcpStream) -> io::Result<usize> {
        // Wait for bytes before taking the lock, so that the writer is not blocked. No other thread reads
        // from the socket, so `read_tls` then finds the bytes and does not block.
        socket.peek(&mut [0])?;
        let mut connection = self.0.lock();
        let count = connection.read_tls(&mut socket)?;
        connection.process_new_packets().map_err(io::Error::other)?;
        Ok(count)
    }

    /// Reads decrypted bytes, and waits for the socket if none are buffered. Fails with `Interrupted` if the
    /// bytes that arrived yield no application data yet, such as half a TLS record. The caller should then
    /// retry.
    pub(crate) fn read(&self, socket: &TcpStream, bytes: &mut [u8]) -> io::Result<usize> {
        if let Some(count) = self.decrypted(bytes)? {
            return Ok(count);
        }
        self.receive(socket)?;
        self.decrypted(bytes)?.ok_or_else(|| io::ErrorKind::Interrupted.into())
    }

    /// Copies already decrypted data into `bytes` and returns its length, or `None` if there is no data yet.
    fn decrypted(&self, bytes: &mut [u8]) -> io::Result<Option<usize>> {
        match io::Read::read(&mut self.0.lock().reader(), bytes) {
            Ok(count) => Ok(Some(count)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            // Both sides close connections without TLS's `close_notify`, so treat this as a normal close.
            // Truncation is harmless, because the protocols on top ignore an incomplete frame.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(Some(0)),
            Err(error) => Err(error),
        }
    }

    /// Encrypts `bytes[start..]`, and replaces that part of the buffer with the resulting TLS records. Any
    /// pending handshake records are placed before them.
    pub(crate) fn seal(&self, bytes: &mut Vec<u8>, start: usize) -> io::Result<()> {
        let mut connection = self.0.lock();
        io::Write::write_all(&mut connection.writer(), &bytes[start..])?;
        bytes.truncate(start);
        while connection.wants_write() {
            connection.write_tls(bytes)?;
        }
        Ok(())
    }
}
