//! TLS for a mirror (a store that follows a remote member): its options, and a blocking stream that needs no
//! async runtime.

use std::fmt;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::{self, Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use rustls::{AlertDescription, CertificateError, Error, InvalidMessage};

use super::client::TlsClient;
use super::pem::shown;
use super::session::TlsSession;
use super::verifier;
use crate::base::options::{CLIENT_CERT, hint};

/// Maximum number of bytes that are encrypted at once, so that a large frame is not copied as a whole.
const WRITE_BYTES_MAX: usize = 64 << 10;

/// TLS options of a mirror, for members at `https://` URLs.
///
/// Each new connection reads the files again, so renewed certificates need no restart. While the files are
/// invalid, the previous certificates stay in use.
///
/// ```no_run
/// let tls = spinney::ClientTls::new("ca.pem")?;
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Clone)]
pub struct ClientTls {
    files: Arc<ClientFiles>,
    last_valid: Arc<Mutex<TlsClient>>,
}

/// The PEM files of a TLS client. The public constructors make the paths absolute, so that the files can
/// still be reloaded after the process changes its working directory.
struct ClientFiles {
    /// The file with the trusted CAs. With `None`, the system's CAs are trusted.
    ca: Option<PathBuf>,
    /// The client's certificate and its key.
    own: Option<(PathBuf, PathBuf)>,
}

impl ClientTls {
    /// Trusts only the CAs in the PEM file `ca_file`. To trust the system's CAs, pass the path of its bundle,
    /// such as `/etc/ssl/certs/ca-certificates.crt`.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read, or contains no certificate.
    pub fn new(ca_file: impl AsRef<Path>) -> io::Result<Self> {
        Self::from_files(ClientFiles { ca: Some(path::absolute(ca_file)?), own: None })
    }

    /// Like [`ClientTls::new`], but also presents a client certificate to servers that require one. If the
    /// server runs with `--client-cert-auth`, the mirror is logged in as the user in the certificate's common
    /// name.
    ///
    /// # Errors
    ///
    /// When a file cannot be read or parsed, or the key does not match the certificate.
    pub fn with_client_auth(
        cert_file: impl AsRef<Path>,
        key_file: impl AsRef<Path>,
        ca_file: impl AsRef<Path>,
    ) -> io::Result<Self> {
        let own = Some((path::absolute(cert_file)?, path::absolute(key_file)?));
        Self::from_files(ClientFiles { ca: Some(path::absolute(ca_file)?), own })
    }

    /// Creates the options from the command-line flags of `spinney`. The paths may stay relative, because
    /// the CLI never changes its working directory.
    #[cfg(feature = "client")]
    pub(crate) fn from_cli_flags(ca: Option<PathBuf>, own: Option<(PathBuf, PathBuf)>) -> io::Result<Self> {
        Self::from_files(ClientFiles { ca, own })
    }

    fn from_files(files: ClientFiles) -> io::Result<Self> {
        Ok(Self { last_valid: Arc::new(Mutex::new(files.read()?)), files: Arc::new(files) })
    }

    /// Returns true if a client certificate is configured.
    pub(crate) fn has_certificate(&self) -> bool {
        self.files.own.is_some()
    }

    /// Runs the handshake with the server called `host`, within the timeouts of `socket`.
    ///
    /// With TLS 1.3, this call succeeds even if the server rejects the client's certificate. The rejection is
    /// reported by the first read from the stream.
    pub(crate) fn connect(&self, host: &str, socket: TcpStream) -> io::Result<TlsStream> {
        // Pick up renewed certificates. If the files are invalid, keep using the last valid configuration.
        if let Ok(renewed) = self.files.read() {
            *self.last_valid.lock() = renewed;
        }

        let session = self.last_valid.lock().session(host)?;
        let shared =
            TlsStreamInner { socket, session, records: Mutex::default(), files: Arc::clone(&self.files) };
        shared.handshake().map_err(|error| self.files.explain(error))?;
        Ok(TlsStream(Arc::new(shared)))
    }
}

/// A panic cannot leave the configuration half updated, because it is always replaced as a whole.
impl UnwindSafe for ClientTls {}

/// A shared reference never sees a half updated configuration after a panic, because it is replaced as a
/// whole.
impl RefUnwindSafe for ClientTls {}

impl fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientTls").finish_non_exhaustive()
    }
}

impl ClientFiles {
    fn read(&self) -> io::Result<TlsClient> {
        TlsClient::new(
            self.ca.as_deref(),
            self.own.as_ref().map(|(certificate, key)| (&**certificate, &**key)),
        )
    }

    /// Replaces a TLS error with a message that explains the cause and, where possible, how to fix it. Other
    /// I/O errors are returned unchanged.
    fn explain(&self, error: io::Error) -> io::Error {
        use AlertDescription::{BadCertificate, CertificateExpired, CertificateRequired, CertificateUnknown};
        use AlertDescription::{DecryptError, UnknownCA, UnsupportedCertificate};

        let Some(cause) = error.get_ref().and_then(|cause| cause.downcast_ref::<Error>()) else {
            return error;
        };
        let message = match (cause, &self.own) {
            (
                Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature),
                _,
            ) => {
                let place = self.ca.as_deref().map_or_else(|| "the system".to_owned(), shown);
                format!("no CA in {place} has signed the server's certificate")
            }
            (Error::InvalidCertificate(_), _) => {
                format!("the server's certificate cannot be used: {}", verifier::explain(cause))
            }
            (Error::AlertReceived(CertificateRequired | BadCertificate), None) => {
                format!("the server requires a client certificate{}", hint(&[CLIENT_CERT]))
            }
            (
                Error::AlertReceived(
                    alert @ (BadCertificate
                    | CertificateExpired
                    | CertificateUnknown
                    | DecryptError
                    | UnknownCA
                    | UnsupportedCertificate),
                ),
                Some((certificate, _)),
            ) => format!(
                "the server refuses the certificate in {} ({alert:?}); its log says why",
                shown(certificate)
            ),
            (Error::InvalidMessage(InvalidMessage::InvalidContentType), _) => {
                "the server does not speak TLS at this port; use http://".to_owned()
            }
            _ => format!("TLS has failed: {cause}"),
        };
        io::Error::new(io::ErrorKind::InvalidData, message)
    }
}

/// Encrypted connection to a member. Clones share the connection: one thread may read while others write.
///
/// A read that timed out or was interrupted can be retried. After a failed write, the connection is unusable.
#[derive(Clone)]
pub(crate) struct TlsStream(Arc<TlsStreamInner>);

struct TlsStreamInner {
    socket: TcpStream,
    session: TlsSession,
    /// The buffer for outgoing TLS records. A writer holds this lock while it encrypts and sends, so that
    /// records reach the socket in the order in which they were encrypted.
    records: Mutex<Vec<u8>>,
    files: Arc<ClientFiles>,
}

impl TlsStream {
    /// Returns the underlying socket, so that the caller can set timeouts or shut it down.
    pub(crate) fn socket(&self) -> &TcpStream {
        &self.0.socket
    }
}

impl TlsStreamInner {
    fn handshake(&self) -> io::Result<()> {
        self.send(&[])?;
        while self.session.is_handshaking() {
            let received = self.session.receive(&self.socket);
            // Send even if receiving has failed, so that the server gets the TLS alert that explains the
            // failure.
            let sent = self.send(&[]);
            match received {
                Ok(0) => {
                    let message = "the server has closed the connection during the TLS handshake";
                    return Err(io::Error::new(io::ErrorKind::UnexpectedEof, message));
                }
                Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
                _ => sent?,
            }
        }
        Ok(())
    }

    /// Sends any pending TLS records, such as handshake messages or alerts, followed by the encrypted
    /// `bytes`.
    fn send(&self, bytes: &[u8]) -> io::Result<()> {
        let mut records = self.records.lock();
        records.clear();
        records.extend_from_slice(bytes);
        self.session.seal(&mut records, 0)?;
        (&self.socket).write_all(&records)
    }
}

impl Read for TlsStream {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.0.session.read(&self.0.socket, bytes).map_err(|error| self.0.files.explain(error))
    }
}

impl Write for TlsStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = bytes.len().min(WRITE_BYTES_MAX);
        self.0.send(&bytes[..count]).map(|()| count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
