//! Connection to another member: a TCP socket, with or without TLS. One thread reads from it while another
//! thread writes.
//!
//! Either both members use TLS, or neither does. The first byte received shows whether the other side uses
//! TLS, so both sides can report a mismatch clearly.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};

#[cfg(feature = "tls")]
pub(crate) use crate::tls::peers::PeerCertificate;
#[cfg(feature = "tls")]
pub use crate::tls::peers::PeerTls;
#[cfg(feature = "tls")]
use crate::tls::session::TlsSession;
#[cfg(not(feature = "tls"))]
pub(crate) use without_tls::PeerCertificate;
#[cfg(not(feature = "tls"))]
pub use without_tls::PeerTls;
#[cfg(not(feature = "tls"))]
use without_tls::TlsSession;

/// The first byte of every TLS connection, which is the type of a TLS handshake record. No message of our own
/// handshake begins with this byte, so it tells the two protocols apart.
pub(super) const TLS_HANDSHAKE: u8 = 0x16;

/// First byte of a TLS alert.
const TLS_ALERT: u8 = 0x15;

/// An open TCP connection to another member, with its TLS state if TLS is used.
pub(super) struct Connection {
    socket: TcpStream,
    tls: Option<TlsSession>,
}

impl Connection {
    /// Creates a connection that this member has opened to `address`, a host and a port.
    pub(super) fn dialled(socket: TcpStream, address: &str, tls: Option<&PeerTls>) -> io::Result<Self> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        Ok(Self { socket, tls: tls.map(|tls| tls.dial(host)).transpose()? })
    }

    /// Creates a connection that this member has accepted.
    pub(super) fn accepted(socket: TcpStream, tls: Option<&PeerTls>) -> io::Result<Self> {
        Ok(Self { socket, tls: tls.map(PeerTls::accept).transpose()? })
    }

    /// Returns the raw socket, which bypasses TLS. Use it to set socket options, and to write bytes that
    /// [`seal`](Self::seal) has already encrypted.
    pub(super) fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// Waits for data and reads what is available, like [`Read::read`]. Decrypts the data if TLS is used.
    pub(super) fn read(&self, bytes: &mut [u8]) -> io::Result<usize> {
        match &self.tls {
            None => (&self.socket).read(bytes),
            Some(tls) => tls.read(&self.socket, bytes),
        }
    }

    /// Writes all of `bytes`, encrypting them first if TLS is used.
    pub(super) fn write_all(&self, bytes: &[u8]) -> io::Result<()> {
        if self.tls.is_none() {
            return (&self.socket).write_all(bytes);
        }
        let mut sealed = bytes.to_vec();
        self.seal(&mut sealed, 0)?;
        (&self.socket).write_all(&sealed)
    }

    /// Encrypts `bytes[start..]` in place if the connection uses TLS. The caller must write the results of
    /// these calls to the socket in the order of the calls.
    pub(super) fn seal(&self, bytes: &mut Vec<u8>, start: usize) -> io::Result<()> {
        self.tls.as_ref().map_or(Ok(()), |tls| tls.seal(bytes, start))
    }

    /// Returns true while the TLS handshake is incomplete. Always false without TLS.
    pub(super) fn is_handshaking(&self) -> bool {
        self.tls.as_ref().is_some_and(TlsSession::is_handshaking)
    }

    /// Waits for the next bytes of the TLS handshake.
    ///
    /// Returns [`io::ErrorKind::UnexpectedEof`] if the connection has closed.
    pub(super) fn continue_handshake(&self) -> io::Result<()> {
        match self.tls.as_ref().map_or(Ok(0), |tls| tls.receive(&self.socket))? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }

    /// Waits for the first byte from the other side, without consuming it. Returns true if it starts a TLS
    /// record.
    pub(super) fn receives_tls(&self) -> io::Result<bool> {
        let mut first = [0];
        match self.socket.peek(&mut first)? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(matches!(first[0], TLS_HANDSHAKE | TLS_ALERT)),
        }
    }

    /// Returns the channel binding: bytes that uniquely identify this TLS connection, and are the same at
    /// both ends. Empty without TLS.
    pub(super) fn binding(&self) -> io::Result<Vec<u8>> {
        self.tls.as_ref().map_or(Ok(Vec::new()), |tls| tls.binding().map(Vec::from))
    }

    /// Returns the certificate that the other member presented, if any.
    pub(super) fn peer_certificate(&self) -> Option<PeerCertificate> {
        self.tls.as_ref().and_then(TlsSession::peer_certificate)
    }

    /// Closes the connection, which wakes the threads that read or write.
    pub(super) fn close(&self) {
        // An error means that the connection is already closed.
        let _ = self.socket.shutdown(Shutdown::Both);
    }
}

/// If `error` was caused by TLS, returns a description of the cause.
pub(super) fn tls_failure(error: &io::Error) -> Option<String> {
    #[cfg(feature = "tls")]
    return crate::tls::peers::failure(error);
    #[cfg(not(feature = "tls"))]
    return without_tls::failure(error);
}

/// Stand-ins for the TLS types when the feature `tls` is off. They are enums without variants, so the code
/// that uses them compiles, but can never run.
#[cfg(not(feature = "tls"))]
mod without_tls {
    use std::io;
    use std::net::TcpStream;

    /// TLS options for the connections between members.
    #[derive(Clone, Debug)]
    pub enum PeerTls {}

    /// TLS state of a connection.
    pub(in crate::consensus::net) enum TlsSession {}

    /// Certificate of another member.
    pub(crate) enum PeerCertificate {}

    impl PeerCertificate {
        pub(crate) fn names_host_of(&self, _: &str) -> bool {
            match *self {}
        }
    }

    impl PeerTls {
        pub(crate) fn authenticates(&self) -> bool {
            match *self {}
        }

        pub(in crate::consensus::net) fn dial(&self, _: &str) -> io::Result<TlsSession> {
            match *self {}
        }

        pub(in crate::consensus::net) fn accept(&self) -> io::Result<TlsSession> {
            match *self {}
        }
    }

    #[allow(clippy::unused_self, reason = "there is no value")]
    impl TlsSession {
        pub(in crate::consensus::net) fn is_handshaking(&self) -> bool {
            match *self {}
        }

        pub(in crate::consensus::net) fn peer_certificate(&self) -> Option<PeerCertificate> {
            match *self {}
        }

        pub(in crate::consensus::net) fn binding(&self) -> io::Result<[u8; 32]> {
            match *self {}
        }

        pub(in crate::consensus::net) fn receive(&self, _: &TcpStream) -> io::Result<usize> {
            match *self {}
        }

        pub(in crate::consensus::net) fn read(&self, _: &TcpStream, _: &mut [u8]) -> io::Result<usize> {
            match *self {}
        }

        pub(in crate::consensus::net) fn seal(&self, _: &mut Vec<u8>, _: usize) -> io::Result<()> {
            match *self {}
        }
    }

    pub(super) fn failure(_: &io::Error) -> Option<String> {
        None
    }
}
