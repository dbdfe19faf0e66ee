//! TLS over a blocking socket that two threads share, for members and mirrors.
//!
//! ```text
//!   frames ──► seal ──► TLS records ──► socket      the thread that has the connection's writer
//!   frames ◄── read ◄── TLS records ◄── socket      the reader thread
//! ```
//! rustls has one state for both directions, so both threads lock it. Neither holds the lock while it waits
//! for the socket: the reader first waits until the socket has bytes, and the writer sends after it has
//! encrypted.

use std::io;
use std::net::TcpStream;

use parking_lot::Mutex;
use rustls::Connection;

#[cfg(all(feature = "cluster", feature = "tls"))]
use super::peer_certificate::PeerCertificate;

/// TLS state of a connection over a blocking socket.
pub(crate) struct TlsSession(Mutex<Connection>);

impl TlsSession {
    pub(super) fn new(mut connection: Connection) -> Self {
        // The caller limits what is encrypted at once.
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

    /// Returns a value that only the two ends of this connection can compute.
    #[cfg(all(feature = "cluster", feature = "tls"))]
    pub(crate) fn binding(&self) -> io::Result<[u8; 32]> {
        self.0
            .lock()
            .export_keying_material([0; 32], b"EXPORTER-spinney-peers", None)
            .map_err(io::Error::other)
    }

    /// Waits for bytes of the socket, and decrypts them. Returns their number, which is 0 at the end of the
    /// connection.
    pub(crate) fn receive(&self, mut socket: &TcpStream) -> io::Result<usize> {
        // Waits without the lock. This thread is the only reader, so `read_tls` finds the bytes and does not
        // block.
        socket.peek(&mut [0])?;
        let mut connection = self.0.lock();
        let count = connection.read_tls(&mut socket)?;
        connection.process_new_packets().map_err(io::Error::other)?;
        Ok(count)
    }

    /// Reads decrypted bytes. If there are none, waits for the socket. An error of the kind `Interrupted` says
    /// that the connection has received something else: the caller reads again.
    pub(crate) fn read(&self, socket: &TcpStream, bytes: &mut [u8]) -> io::Result<usize> {
        if let Some(count) = self.decrypted(bytes)? {
            return Ok(count);
        }
        self.receive(socket)?;
        self.decrypted(bytes)?.ok_or_else(|| io::ErrorKind::Interrupted.into())
    }

    fn decrypted(&self, bytes: &mut [u8]) -> io::Result<Option<usize>> {
        match io::Read::read(&mut self.0.lock().reader(), bytes) {
            Ok(count) => Ok(Some(count)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            // Both sides close connections without a message. Frames are complete or ignored.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(Some(0)),
            Err(error) => Err(error),
        }
    }

    /// Replaces the bytes from `begins` on by TLS records with them. Records of the handshake come first.
    pub(crate) fn seal(&self, bytes: &mut Vec<u8>, begins: usize) -> io::Result<()> {
        let mut connection = self.0.lock();
        io::Write::write_all(&mut connection.writer(), &bytes[begins..])?;
        bytes.truncate(begins);
        while connection.wants_write() {
            connection.write_tls(bytes)?;
        }
        Ok(())
    }
}
