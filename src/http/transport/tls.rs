//! TLS for listeners: the server's certificate, and the CAs of client certificates.
//!
//! The files are read again for new connections, so a renewed certificate needs no restart. While the new
//! files are invalid, such as a certificate whose key is not replaced yet, the previous files stay in use.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fmt, io};

use axum::http::Uri;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::server::NoServerSessionStorage;
use tokio_rustls::rustls::{
    CertificateError, DEFAULT_VERSIONS, Error, ServerConfig, SupportedProtocolVersion,
};
use tokio_rustls::server::TlsStream;

use super::connection::{CertificateUser, ServerContext, wait_for_stop};
use super::own_thread::run_on_own_thread;
use crate::base::problem::HealthProblem;
use crate::tls::pem::{certificates, mismatched, private_key, unusable};
use crate::tls::reloading::{CONNECTION_INTERVAL, LoadedTls, Reloading, UsedFor};
use crate::tls::validity::Expiry;
use crate::tls::{certificate, provider, verifier};

/// How long to wait before reporting invalid certificate files. They may be invalid only for a moment, while
/// they are replaced one by one.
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

/// TLS options of a listener, for [`Server::listen_tls`](crate::http::Server::listen_tls). TLS 1.2 and 1.3
/// are supported.
///
/// If the certificate files are replaced, new connections use the new files, without a restart. If a renewed
/// certificate is out of date, is not for servers, or has lost the host of an advertised URL, the previous
/// files stay in use until their certificate expires, and [`Status::problems`](crate::Status::problems) says
/// why.
#[derive(Clone)]
pub struct Tls(Arc<TlsShared>);

struct TlsShared {
    config: Reloading<TlsAcceptor>,
    /// Whether the common name in a client's certificate is used as the client's user name.
    users_by_common_name: AtomicBool,
    /// Time of the last report of a refused client.
    last_refusal: Mutex<Option<Instant>>,
}

/// Paths of the PEM files from which a listener's TLS configuration is read.
struct TlsFiles {
    certificate: PathBuf,
    key: PathBuf,
    /// CAs that sign client certificates. `None` if clients need no certificate.
    client_ca_file: Option<PathBuf>,
    versions: Vec<&'static SupportedProtocolVersion>,
}

impl Tls {
    /// Reads the server's certificate and key from PEM files. `cert_file` contains the server's certificate,
    /// followed by any intermediate certificates. Clients need no certificate.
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
        Self::build(cert_file.as_ref(), key_file.as_ref(), None, DEFAULT_VERSIONS)
    }

    /// Like [`Tls::new`], but requires each client to present a certificate signed by a CA in `ca_file`.
    /// Session resumption is disabled, so the certificate must be valid each time the client connects.
    ///
    /// # Errors
    ///
    /// As [`Tls::new`].
    pub fn with_client_auth(
        cert_file: impl AsRef<Path>,
        key_file: impl AsRef<Path>,
        ca_file: impl AsRef<Path>,
    ) -> io::Result<Self> {
        Self::build(cert_file.as_ref(), key_file.as_ref(), Some(ca_file.as_ref()), DEFAULT_VERSIONS)
    }

    /// Uses the common name in a client's certificate as the user name of requests without an `Authorization`
    /// header. This only has an effect while authentication is enabled. By default, such requests get the
    /// permissions of the role `guest`.
    #[must_use]
    pub fn users_by_common_name(self) -> Self {
        self.0.users_by_common_name.store(true, Ordering::Relaxed);
        self
    }

    /// Sets a callback that receives a message when renewed certificate files are loaded or turn out to be
    /// invalid, and when a client is refused because of its certificate. Refused clients are reported at most
    /// once a minute. By default, there is no callback.
    #[must_use]
    pub fn on_report(self, report: impl Fn(&str) + Send + Sync + 'static) -> Self {
        self.0.config.on_report(report);
        self
    }

    /// Reads the files for a listener that accepts only these `versions` of TLS.
    pub(crate) fn build(
        certificate: &Path,
        key: &Path,
        ca_file: Option<&Path>,
        versions: &[&'static SupportedProtocolVersion],
    ) -> io::Result<Self> {
        // Store absolute paths, so that they stay valid if the process changes its working directory.
        let files = TlsFiles {
            certificate: std::path::absolute(certificate)?,
            key: std::path::absolute(key)?,
            client_ca_file: ca_file.map(std::path::absolute).transpose()?,
            versions: versions.to_vec(),
        };

        let paths =
            [&files.certificate, &files.key].into_iter().chain(&files.client_ca_file).cloned().collect();
        let config = Reloading::new(UsedFor::Clients, paths, move || files.read())?;
        Ok(Self(Arc::new(TlsShared {
            config,
            users_by_common_name: AtomicBool::new(false),
            last_refusal: Mutex::default(),
        })))
    }

    /// Returns the common name in the client's certificate as a user. `None` if there is no such name, or if
    /// [`Self::users_by_common_name`] was not called.
    fn user(&self, stream: &TlsStream<TcpStream>) -> Option<CertificateUser> {
        if !self.0.users_by_common_name.load(Ordering::Relaxed) {
            return None;
        }
        let certificate = stream.get_ref().1.peer_certificates()?.first()?;
        certificate::common_name(certificate).map(|name| CertificateUser(name.into()))
    }

    /// Sets the URLs that the server advertises. A renewed certificate must keep naming their hosts.
    pub(crate) fn set_advertised_urls(&self, urls: &[String]) {
        self.0.config.set_hosts(urls.iter().filter_map(|url| remote_https_host(url)).collect());
    }

    /// Returns a problem if a renewal is bad, or a certificate in use has expired or expires soon. This may
    /// block to reload the certificate files.
    pub(crate) fn certificate_problem(&self) -> Option<HealthProblem> {
        self.0.config.reload_for_status();
        self.0.config.problem()
    }

    /// Returns the files of the server's certificate and of the CAs, with the times when they expire.
    pub(crate) fn certificate_expiries(&self) -> Vec<Expiry> {
        self.0.config.current().validity.expiries()
    }

    /// Returns the acceptor for a new connection. First reloads the certificate files, unless they were
    /// checked recently.
    async fn acceptor(&self) -> TlsAcceptor {
        if self.0.config.claim_check(CONNECTION_INTERVAL)
            && let Err(error) = self.reload().await
            && self.0.config.mark_failed(&error)
        {
            tokio::spawn(self.clone().report_failure());
        }
        self.0.config.current().config.clone()
    }

    /// Reloads the certificate files on a separate thread, so that other connections are not blocked.
    async fn reload(&self) -> io::Result<()> {
        let tls = self.clone();
        run_on_own_thread(move || tls.0.config.reload()).await
    }

    /// Waits for [`REPORT_DELAY`], reloads the certificate files, and reports the error if they are still
    /// invalid.
    async fn report_failure(self) {
        sleep(REPORT_DELAY).await;
        if let Err(error) = self.reload().await {
            self.0.config.report_failure(&error);
        }
    }

    /// Reports a failed handshake if the client's certificate was missing or invalid, at most once per
    /// [`REFUSAL_INTERVAL`].
    fn report_refusal(&self, client: &str, error: &io::Error) {
        let error = error.get_ref().and_then(|error| error.downcast_ref());
        let Some(error @ (Error::InvalidCertificate(_) | Error::NoCertificatesPresented)) = error else {
            return;
        };
        let mut last_refusal = self.0.last_refusal.lock();
        if last_refusal.is_none_or(|last| last.elapsed() >= REFUSAL_INTERVAL) {
            *last_refusal = Some(Instant::now());
            drop(last_refusal);
            self.0.config.report(&format!("refused the client at {client}: {}", explain_refusal(error)));
        }
    }
}

/// Returns the host of an `https://` URL, unless it is a default that stands for this machine. A placeholder
/// certificate often names such a host, and the real certificate that replaces it does not.
fn remote_https_host(url: &str) -> Option<String> {
    let url: Uri = url.parse().ok()?;
    let host = url.host()?;
    if url.scheme_str() != Some("https")
        || matches!(host, "localhost" | "127.0.0.1" | "[::1]" | "0.0.0.0" | "[::]")
    {
        return None;
    }
    Some(host.to_owned())
}

/// Explains why a client's certificate was refused. For mistakes that are easy to make with openssl's
/// defaults, the message includes a command that creates a valid certificate for the same key.
fn explain_refusal(error: &Error) -> String {
    let what = if verifier::is_ca_certificate(error) {
        "its certificate is marked as that of a CA"
    } else if verifier::is_x509_v1(error) {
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
         basicConstraints=CA:FALSE -days 365 -out client.pem` creates a valid one"
    )
}

impl TlsFiles {
    /// Reads the certificate files, and builds the TLS configuration from them.
    fn read(&self) -> io::Result<LoadedTls<TlsAcceptor>> {
        let builder = ServerConfig::builder_with_provider(provider());
        let builder = builder.with_protocol_versions(&self.versions).map_err(io::Error::other)?;
        let ca_file = self.client_ca_file.as_deref();
        let trusted = ca_file.map(certificates).transpose()?.unwrap_or_default();
        let builder = match ca_file {
            None => builder.with_no_client_auth(),
            Some(path) => {
                let verifier =
                    verifier::client_cert_verifier(trusted.clone()).map_err(|error| unusable(path, error))?;
                builder.with_client_cert_verifier(verifier)
            }
        };

        let chain = certificates(&self.certificate)?;
        let key = private_key(&self.key)?;
        let config = builder.with_single_cert(chain.clone(), key.clone_key());
        let mut config = config.map_err(|error| mismatched(&self.certificate, &self.key, error))?;
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        // The server picks the first protocol in this list that the client offers. So gRPC clients, which
        // offer only HTTP/2, get it, while other clients stay with HTTP/1.1.
        if cfg!(feature = "v3") {
            config.alpn_protocols.push(b"h2".to_vec());
        }

        if ca_file.is_some() {
            // Disable session resumption. A resumed session skips the certificate check and can itself be
            // resumed, so a client could keep connecting after its certificate has expired.
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
        }

        let acceptor = TlsAcceptor::from(Arc::new(config));
        let trusted = ca_file.map(|path| (path, &trusted[..]));
        let loaded = LoadedTls::new(acceptor, Some((&self.certificate, &chain)), Some(&key), trusted);

        // The issuer is not verified, because `ca_file` does not tell which CAs the clients trust.
        Ok(loaded.with_verification(chain.first().and_then(verifier::why_unsuitable_for_server)))
    }
}

/// Runs the TLS handshake with a client. Returns the stream, and the user that the client's certificate
/// identifies, if any. Returns `None` if the handshake fails or the server stops.
pub(crate) async fn accept(
    tls: &Tls,
    stream: TcpStream,
    context: &ServerContext,
) -> Option<(TlsStream<TcpStream>, Option<CertificateUser>)> {
    let client = stream.peer_addr().ok()?;
    let mut stopped = context.stopped.clone();
    let handshake = async {
        if speaks_tls(&stream).await? {
            return tls.acceptor().await.accept(stream).await;
        }
        // The client speaks plain HTTP. Read its request before responding, because closing a socket with
        // unread input resets the connection.
        let _ = stream.try_read(&mut [0; 4096]);
        let _ = stream.try_write(PLAIN_HTTP_RESPONSE);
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
pub(crate) async fn begins_with_tls(stream: &TcpStream, context: &ServerContext) -> bool {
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
