//! TLS for listeners: the server's certificate, and the CAs of client certificates.
//!
//! The files are read again for new connections, so a renewed certificate needs no restart. While the new
//! files are invalid, such as a certificate whose key is not replaced yet, the previous ones stay in use.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::server::NoServerSessionStorage;
use tokio_rustls::rustls::{CertificateError, Error, ServerConfig};
use tokio_rustls::server::TlsStream;

use super::certificate_user::CertificateUser;
use super::connection::{ServerContext, wait_for_stop};
use super::own_thread::run_on_own_thread;
use crate::base::model::ids::Timestamp;
use crate::base::problem::Problem;
use crate::tls::pem::{certificates, mismatched, private_key, shown, unusable};
use crate::tls::renewal::{CONNECTION_INTERVAL, REPORT_INTERVAL, Renewable};
use crate::tls::validity::Validity;
use crate::tls::{provider, subject, verifier};

/// Delay until invalid files are reported. Until then, they may be about to be replaced.
const REPORT_DELAY: Duration = Duration::from_secs(3);

/// Minimum interval between two reports of refused clients.
const REFUSAL_INTERVAL: Duration = Duration::from_secs(60);

/// Maximum duration of a TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// First byte of a TLS connection: the type of a handshake record. No HTTP request begins with it.
const HANDSHAKE_RECORD: u8 = 0x16;

/// Response of Go's server to plain HTTP on a TLS listener.
const PLAIN_HTTP_RESPONSE: &[u8] =
    b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n";

/// TLS settings of a listener, for [`Server::listen_tls`](crate::http::Server::listen_tls). The versions are 1.2
/// and 1.3.
///
/// After the files are replaced, new connections use the new ones.
#[derive(Clone)]
pub struct Tls(Arc<Shared>);

struct Shared {
    certificate: PathBuf,
    config: Renewable<Config>,
    /// Whether the certificate of a client names its user.
    names_users: AtomicBool,
    reported: Mutex<Reported>,
    report: Mutex<Option<Report>>,
}

type Report = Arc<dyn Fn(&str) + Send + Sync>;

#[derive(Clone)]
struct Config {
    acceptor: TlsAcceptor,
    validity: Validity,
}

/// Paths of the files of a configuration.
struct Files {
    certificate: PathBuf,
    key: PathBuf,
    /// CAs that sign client certificates. `None` if clients need no certificate.
    client_ca_file: Option<PathBuf>,
}

/// Problems that were reported.
#[derive(Default)]
struct Reported {
    /// Whether the files have changed, and are invalid.
    has_failed: bool,
    /// Time of the last report of a refused client.
    refusal: Option<Instant>,
}

impl Tls {
    /// Reads the server's certificate and key from PEM files. The first file has the certificate, then the
    /// intermediate ones. Clients need no certificate.
    ///
    /// # Errors
    ///
    /// When a file cannot be read or parsed, or the key does not match the certificate.
    ///
    /// ```no_run
    /// # use spinney::{Store, http::{Server, Tls}};
    /// let tls = Tls::new("server.crt", "server.key")?;
    /// let listener = std::net::TcpListener::bind("0.0.0.0:2379")?;
    /// Server::new(Store::in_memory()).listen_tls(listener, tls).start()?.wait();
    /// # Ok::<(), std::io::Error>(())
    /// ```
    pub fn new(cert_file: impl AsRef<Path>, key_file: impl AsRef<Path>) -> io::Result<Self> {
        Self::build(cert_file.as_ref(), key_file.as_ref(), None)
    }

    /// The same as [`Tls::new`], for clients that need a certificate. A CA in `ca_file` must have
    /// signed it. Sessions are not resumed, so each connection needs a certificate that is valid at that time.
    ///
    /// # Errors
    ///
    /// As [`Tls::new`].
    pub fn with_client_auth(
        cert_file: impl AsRef<Path>,
        key_file: impl AsRef<Path>,
        ca_file: impl AsRef<Path>,
    ) -> io::Result<Self> {
        Self::build(cert_file.as_ref(), key_file.as_ref(), Some(ca_file.as_ref()))
    }

    /// Makes the common name of a client's certificate its user, for requests without an `Authorization` header.
    /// This counts while authentication is enabled. Default: such requests have the rights of the role `guest`.
    #[must_use]
    pub fn users_by_common_name(self) -> Self {
        self.0.names_users.store(true, Ordering::Relaxed);
        self
    }

    /// Sets a callback for messages: renewed files are in use or invalid, or a client was refused for its
    /// certificate. The last one is reported at most once a minute. Default: no reports.
    #[must_use]
    pub fn on_report(self, report: impl Fn(&str) + Send + Sync + 'static) -> Self {
        *self.0.report.lock() = Some(Arc::new(report));
        self
    }

    fn build(certificate: &Path, key: &Path, ca_file: Option<&Path>) -> io::Result<Self> {
        // The paths stay valid if the program changes its working directory.
        let files = Files {
            certificate: std::path::absolute(certificate)?,
            key: std::path::absolute(key)?,
            client_ca_file: ca_file.map(std::path::absolute).transpose()?,
        };
        let certificate = files.certificate.clone();
        let config = Renewable::new(move || files.read())?;
        let (reported, report) = (Mutex::default(), Mutex::default());
        Ok(Self(Arc::new(Shared {
            certificate,
            config,
            names_users: AtomicBool::new(false),
            reported,
            report,
        })))
    }

    /// Returns the user that the certificate of a client names.
    fn user(&self, stream: &TlsStream<TcpStream>) -> Option<CertificateUser> {
        if !self.0.names_users.load(Ordering::Relaxed) {
            return None;
        }
        let certificate = stream.get_ref().1.peer_certificates()?.first()?;
        subject::common_name(certificate).map(|name| CertificateUser(name.into()))
    }

    /// Describes the problem if a certificate in use has expired, or expires soon. May read the files.
    pub(crate) fn certificate_problem(&self) -> Option<Problem> {
        if self.0.config.is_check_due(REPORT_INTERVAL) {
            // Invalid files are reported when a client connects.
            let _ = self.read_again();
        }
        self.0.config.current().validity.problem()
    }

    /// Returns the files of the server's certificate and of the CAs, with the times when they expire.
    pub(crate) fn certificate_ends(&self) -> Vec<(String, Timestamp)> {
        self.0.config.current().validity.ends()
    }

    /// Returns the acceptor for a new connection. Checks the files if that is due.
    async fn acceptor(&self) -> TlsAcceptor {
        if self.0.config.is_check_due(CONNECTION_INTERVAL) && self.renew().await.is_err() {
            let is_reported = std::mem::replace(&mut self.0.reported.lock().has_failed, true);
            if !is_reported {
                tokio::spawn(self.clone().report_failure());
            }
        }
        self.0.config.current().acceptor
    }

    /// Reads the files again beside the connections.
    async fn renew(&self) -> io::Result<()> {
        let tls = self.clone();
        run_on_own_thread(move || tls.read_again()).await
    }

    /// Reads the files again, and uses them if they have changed.
    fn read_again(&self) -> io::Result<()> {
        let has_changed = self.0.config.renew()?;
        self.0.reported.lock().has_failed = false;
        if has_changed {
            let certificate = shown(&self.0.certificate);
            self.report(&format!("the renewed certificate in {certificate} is in use"));
        }
        Ok(())
    }

    /// Reports invalid files, unless they are valid after [`REPORT_DELAY`].
    async fn report_failure(self) {
        sleep(REPORT_DELAY).await;
        if let Err(error) = self.renew().await {
            self.report(&format!("{error}; the previous certificate stays in use"));
        }
    }

    fn report(&self, message: &str) {
        #[cfg(feature = "tracing")]
        tracing::warn!(target: "spinney::tls", "{message}");
        let report = self.0.report.lock().clone();
        if let Some(report) = report {
            report(message);
        }
    }

    /// Reports a client that was refused for its certificate. Limited by [`REFUSAL_INTERVAL`].
    fn report_refusal(&self, client: &str, error: &io::Error) {
        let error = error.get_ref().and_then(|error| error.downcast_ref());
        let Some(error @ (Error::InvalidCertificate(_) | Error::NoCertificatesPresented)) = error else {
            return;
        };
        let mut reported = self.0.reported.lock();
        if reported.refusal.is_none_or(|last| last.elapsed() >= REFUSAL_INTERVAL) {
            reported.refusal = Some(Instant::now());
            drop(reported);
            self.report(&format!("refused the client at {client}: {}", explain_refusal(error)));
        }
    }
}

/// Returns the reason why the certificate of a client was refused. If it lacks what openssl adds only on request,
/// the message has a command that creates a valid certificate for the same key.
fn explain_refusal(error: &Error) -> String {
    let what = if verifier::is_ca_certificate(error) {
        "its certificate is marked as that of a CA"
    } else if verifier::is_old_version(error) {
        "its certificate has version 1"
    } else if let Error::InvalidCertificate(CertificateError::UnsupportedSignatureAlgorithmContext {
        ..
    }) = error
    {
        "its certificate is signed with an unsupported algorithm, such as SHA-1"
    } else {
        return verifier::message(error);
    };
    format!(
        "{what}; `openssl req -x509 -CA ca.pem -CAkey ca.key -key client.key -subj /CN=USER -addext \
         basicConstraints=CA:FALSE -days 365 -out client.pem` makes a good one"
    )
}

impl Files {
    /// Reads the files. Returns their digest and configuration.
    fn read(&self) -> io::Result<(blake3::Hash, Config)> {
        let builder = ServerConfig::builder_with_provider(provider());
        let builder = builder.with_safe_default_protocol_versions().map_err(io::Error::other)?;
        let ca_file = self.client_ca_file.as_deref();
        let trusted = ca_file.map(certificates).transpose()?.unwrap_or_default();
        let builder = match ca_file {
            None => builder.with_no_client_auth(),
            Some(path) => {
                let verifier =
                    verifier::of_clients(trusted.clone()).map_err(|error| unusable(path, error))?;
                builder.with_client_cert_verifier(verifier)
            }
        };
        let (chain, key) = (certificates(&self.certificate)?, private_key(&self.key)?);
        let mut digest = blake3::Hasher::new();
        trusted.iter().chain(&chain).for_each(|certificate| _ = digest.update(certificate));
        digest.update(key.secret_der());
        let validity =
            Validity::new(Some((&self.certificate, &chain)), ca_file.map(|path| (path, &trusted[..])));
        let config = builder.with_single_cert(chain, key);
        let mut config = config.map_err(|error| mismatched(&self.certificate, &self.key, error))?;
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        // The first one that the client offers is chosen. So only gRPC gets HTTP/2, and other clients keep HTTP/1.1.
        config.alpn_protocols.extend(cfg!(feature = "v3").then(|| b"h2".to_vec()));
        if ca_file.is_some() {
            // A resumed session skips the verifier, and leads to further ones: a certificate would outlive its end.
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
        }
        let acceptor = TlsAcceptor::from(Arc::new(config));
        Ok((digest.finalize(), Config { acceptor, validity }))
    }
}

/// Runs the TLS handshake with a client. Returns the user that its certificate names, too. Returns `None` if the
/// handshake fails or the server stops.
pub(crate) async fn accept<H>(
    tls: &Tls,
    stream: TcpStream,
    context: &ServerContext<H>,
) -> Option<(TlsStream<TcpStream>, Option<CertificateUser>)> {
    let client = stream.peer_addr().ok()?;
    let mut stopped = context.stopped.clone();
    let handshake = async {
        if speaks_tls(&stream).await? {
            return tls.acceptor().await.accept(stream).await;
        }
        // The request is read, because otherwise the system resets the connection.
        let _ = (stream.try_read(&mut [0; 4096]), stream.try_write(PLAIN_HTTP_RESPONSE));
        Err(io::ErrorKind::InvalidData.into())
    };
    let accepted = tokio::select! {
        () = wait_for_stop(&mut stopped) => return None,
        accepted = timeout(context.limits.head_timeout.min(HANDSHAKE_TIMEOUT), handshake) => accepted.ok()?,
    };
    let stream = accepted.inspect_err(|error| tls.report_refusal(&client.to_string(), error)).ok()?;
    let user = tls.user(&stream);
    Some((stream, user))
}

/// Whether the client speaks TLS. False if the client sends nothing before the timeout.
pub(crate) async fn begins_with_tls<H>(stream: &TcpStream, context: &ServerContext<H>) -> bool {
    let mut stopped = context.stopped.clone();
    tokio::select! {
        () = wait_for_stop(&mut stopped) => false,
        is_tls = timeout(context.limits.head_timeout, speaks_tls(stream)) => matches!(is_tls, Ok(Ok(true))),
    }
}

async fn speaks_tls(stream: &TcpStream) -> io::Result<bool> {
    let mut first = [0];
    Ok(stream.peek(&mut first).await? > 0 && first[0] == HANDSHAKE_RECORD)
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").finish_non_exhaustive()
    }
}
