//! The TLS configuration and certificate verifiers for connections between members. Each member both opens and
//! accepts connections, so it needs a client and a server configuration.

use std::fmt;
use std::io;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::Path;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::ring::sign::any_eddsa_type;
use rustls::crypto::{CryptoProvider, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::AlwaysResolvesServerRawPublicKeys;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct,
    DistinguishedName, Error, PeerIncompatible, ServerConfig, ServerConnection, SignatureScheme,
};

use super::certificate::Certificate;
use super::pem::{certificates, mismatched, private_key, shown, unusable};
use super::reloading::{CONNECTION_INTERVAL, LoadedTls, Reloading, UsedFor};
use super::session::TlsSession;
use super::validity::Expiry;
use super::verifier::{forward_signature_checks, names_host, verify_for_any_host};
use super::{provider, server_name, system_cas, verifier};
use crate::base::problem::{HealthProblem, ProblemKind};

/// The fixed start of an Ed25519 private key in PKCS#8. Appending the 32 bytes of a key completes the
/// encoding.
const ED25519_PREFIX: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

/// The error message for a handshake between a member that uses certificate files and one that uses TLS
/// without them.
const CERTIFICATE_TYPE_MISMATCH: &str = "only one of the members has a certificate";

/// TLS options for the connections between members, for [`Builder::peer_tls`](crate::Builder::peer_tls).
///
/// Either all members use TLS, or none does. If the certificate files are replaced, new connections use the
/// new certificates. If other members would refuse a renewed certificate, the previous files stay in use until their
/// certificate expires, and [`Status::problems`](crate::Status::problems) says why.
#[derive(Clone)]
pub struct PeerTls(Arc<PeerTlsInner>);

struct PeerTlsInner {
    configs: Reloading<PeerConfigs>,
    /// True if both ends of every connection must present a certificate (mutual TLS).
    authenticates: bool,
}

/// Configurations of a member for the connections that it opens and accepts.
#[derive(Clone)]
struct PeerConfigs {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
    /// Why other members will reject this member's certificate, if its key usage or host names are
    /// unsuitable.
    why_rejected: Option<&'static str>,
}

impl PeerTls {
    /// Reads the certificate and the key of this member from PEM files. A CA in `ca_file` must have
    /// signed the certificates of all members. Each certificate must be valid for the host in the member's
    /// address, and for clients as well as servers.
    ///
    /// A connection without such a certificate is refused. Members therefore need no [`secret`], even if they
    /// listen on addresses other than loopback. Any server with such a certificate can join the cluster under
    /// the hosts that the certificate names. If the CA also signs such certificates for machines that must
    /// not become members, set a secret as well.
    ///
    /// [`secret`]: crate::Builder::secret
    ///
    /// # Errors
    ///
    /// When a file cannot be read or parsed, or the key does not match the certificate.
    ///
    /// ```no_run
    /// # use spinney::{Store, cluster::PeerTls};
    /// let tls = PeerTls::new("n1.pem", "n1.key", "ca.pem")?;
    /// let store = Store::builder().dir("n1").member("n1").listen("10.0.0.1:2380").peer_tls(tls).open()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn new(
        cert_file: impl AsRef<Path>,
        key_file: impl AsRef<Path>,
        ca_file: impl AsRef<Path>,
    ) -> io::Result<Self> {
        Self::from_files(cert_file.as_ref(), key_file.as_ref(), Some(ca_file.as_ref()))
    }

    /// Like [`PeerTls::new`], but trusts the system's CAs. Only the member that accepts a connection presents
    /// a certificate, so TLS does not authenticate the member that opens it.
    #[cfg(feature = "cli")]
    pub(crate) fn with_system_cas(cert_file: &Path, key_file: &Path) -> io::Result<Self> {
        Self::from_files(cert_file, key_file, None)
    }

    /// Encrypts connections with a freshly generated key, so that no certificate files are needed. Members do
    /// not authenticate each other, unless they also share a [`secret`](crate::Builder::secret). With a
    /// secret, a third party can neither read nor change their messages.
    ///
    /// # Errors
    ///
    /// Fails if the operating system cannot provide random numbers.
    ///
    /// ```no_run
    /// # use spinney::{Store, cluster::PeerTls};
    /// let builder = Store::builder().dir("n1").member("n1").listen("10.0.0.1:2380");
    /// let store = builder.peer_tls(PeerTls::without_files()?).secret("32 random bytes, as a rule").open()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn without_files() -> io::Result<Self> {
        let mut key = [0; 48];
        key[..16].copy_from_slice(&ED25519_PREFIX);
        getrandom::fill(&mut key[16..])?;
        let key = any_eddsa_type(&PrivatePkcs8KeyDer::from(key.to_vec())).map_err(io::Error::other)?;

        // The server presents its raw public key instead of a certificate, and the client accepts any key.
        let public = key.public_key().ok_or_else(|| io::Error::other("the new key has no public part"))?;
        let public = CertificateDer::from(public.to_vec());
        let resolver = AlwaysResolvesServerRawPublicKeys::new(Arc::new(CertifiedKey::new(vec![public], key)));
        let server = server_builder()?.with_no_client_auth().with_cert_resolver(Arc::new(resolver));
        let client = client_builder()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AnyKeyVerifier(provider())));
        let configs = PeerConfigs::new(client.with_no_client_auth(), server);

        let load = move || Ok(LoadedTls::new(configs.clone(), None, None, None));
        let configs = Reloading::new(UsedFor::Members, Vec::new(), load)?;
        Ok(Self(Arc::new(PeerTlsInner { configs, authenticates: false })))
    }

    fn from_files(certificate: &Path, key: &Path, ca_file: Option<&Path>) -> io::Result<Self> {
        // Make the paths absolute, so that reloading still works after the process changes its working
        // directory.
        let certificate = std::path::absolute(certificate)?;
        let key = std::path::absolute(key)?;
        let ca_file = ca_file.map(std::path::absolute).transpose()?;

        let paths = [&certificate, &key].into_iter().chain(&ca_file).cloned().collect();
        let authenticates = ca_file.is_some();
        let load = move || read(&certificate, &key, ca_file.as_deref());
        let configs = Reloading::new(UsedFor::Members, paths, load)?;
        Ok(Self(Arc::new(PeerTlsInner { configs, authenticates })))
    }

    /// Sets a callback that receives a message when replaced certificate files are loaded, or turn out to be
    /// invalid. By default, there is no callback.
    #[must_use]
    pub fn on_report(self, report: impl Fn(&str) + Send + Sync + 'static) -> Self {
        self.0.configs.on_report(report);
        self
    }

    /// Returns true if both ends of every connection must present a valid certificate (mutual TLS).
    pub(crate) fn authenticates(&self) -> bool {
        self.0.authenticates
    }

    /// Sets the addresses at which peers dial this member. A renewed certificate must keep naming their hosts.
    pub(crate) fn set_advertised_addresses(&self, addresses: &[String]) {
        self.0.configs.set_hosts(addresses.iter().map(|address| host_of(address).to_owned()).collect());
    }

    /// Creates the state of a connection that this member opens to `host`.
    pub(crate) fn dial(&self, host: &str) -> io::Result<TlsSession> {
        let config = Arc::clone(&self.reloaded().config.client);
        let connection = ClientConnection::new(config, server_name(host)?).map_err(io::Error::other)?;
        Ok(TlsSession::new(connection.into()))
    }

    /// Creates the state of a connection that this member has accepted.
    pub(crate) fn accept(&self) -> io::Result<TlsSession> {
        let config = Arc::clone(&self.reloaded().config.server);
        let connection = ServerConnection::new(config).map_err(io::Error::other)?;
        Ok(TlsSession::new(connection.into()))
    }

    /// Returns a problem if other members refuse this member's certificate or its renewal, or if a certificate in
    /// use expires soon.
    pub(crate) fn certificate_problem(&self) -> Option<HealthProblem> {
        // Members rarely open new connections, so check here too whether the files have been replaced.
        self.0.configs.reload_for_status();
        self.current_problem()
    }

    /// Like [`PeerTls::certificate_problem`], but never waits for the files. If there is a problem, another thread
    /// checks whether they have been replaced, so that a later call sees the new certificates.
    #[cfg(feature = "tracing")]
    pub(crate) fn certificate_problem_without_waiting(&self) -> Option<HealthProblem> {
        let problem = self.current_problem()?;
        if self.0.configs.claim_check(super::reloading::REPORT_INTERVAL) {
            let tls = self.clone();
            let _ = crate::base::os::threads::spawn("spinney-tls", move || tls.0.configs.reload_or_report());
        }
        Some(problem)
    }

    fn current_problem(&self) -> Option<HealthProblem> {
        let file = shown(self.0.configs.file()?);
        if let Some(why) = self.0.configs.current().config.why_rejected {
            let text = format!("other members refuse the certificate in {file}: {why}");
            return Some(HealthProblem::new(ProblemKind::CertificateRefused, text).about(file));
        }
        self.0.configs.problem()
    }

    /// Returns when this member's certificates and CAs expire.
    pub(crate) fn certificate_expiries(&self) -> Vec<Expiry> {
        self.0.configs.current().validity.expiries()
    }

    /// Returns the current configurations. Reloads the certificate files first, unless they were checked recently.
    fn reloaded(&self) -> Arc<LoadedTls<PeerConfigs>> {
        let configs = &self.0.configs;
        if configs.claim_check(CONNECTION_INTERVAL) {
            configs.reload_or_report();
        }
        configs.current()
    }
}

/// A panic cannot leave the configuration half updated, because it is always replaced as a whole.
impl UnwindSafe for PeerTls {}

/// A shared reference never sees a half updated configuration after a panic, because it is replaced as a
/// whole.
impl RefUnwindSafe for PeerTls {}

impl fmt::Debug for PeerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerTls").finish_non_exhaustive()
    }
}

impl PeerConfigs {
    fn new(mut client: ClientConfig, mut server: ServerConfig) -> Self {
        // Disable session resumption, so that every connection verifies the current certificates. That costs
        // little, because members rarely reconnect.
        client.resumption = Resumption::disabled();
        server.send_tls13_tickets = 0;
        Self { client: Arc::new(client), server: Arc::new(server), why_rejected: None }
    }
}

/// Certificate that the other end of a connection presented. The TLS handshake has verified its chain.
pub(crate) struct PeerCertificate(pub(super) CertificateDer<'static>);

impl PeerCertificate {
    /// Whether the certificate is valid for the host of `address`.
    pub(crate) fn names_host_of(&self, address: &str) -> bool {
        names_host(&self.0, host_of(address))
    }
}

/// Verifies the certificate of an incoming connection, which must belong to another member.
///
/// One CA often signs the certificates of both members and ordinary clients. To keep such clients out, the
/// certificate must be valid for server as well as client authentication, and must name a host. Every member
/// that accepts connections already has such a certificate.
///
/// The host is not compared with the connection's source address, because the two differ behind NAT and on
/// machines with several addresses.
#[derive(Debug)]
struct MemberVerifier {
    as_client: Arc<dyn ClientCertVerifier>,
    as_server: Arc<dyn ServerCertVerifier>,
}

impl ClientCertVerifier for MemberVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.as_client.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.as_client.verify_client_cert(end_entity, intermediates, now)?;
        verify_for_any_host(&*self.as_server, end_entity, intermediates, now)?;

        if !Certificate::parse(end_entity).is_some_and(|certificate| certificate.names_host) {
            return Err(CertificateError::NotValidForName.into());
        }
        Ok(verified)
    }

    forward_signature_checks!(as_client);
}

/// A verifier that accepts any raw public key, for members that use TLS without certificates. It only checks
/// that the server owns the matching private key, so it does not establish who the server is.
#[derive(Debug)]
struct AnyKeyVerifier(Arc<CryptoProvider>);

impl ServerCertVerifier for AnyKeyVerifier {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.0.signature_verification_algorithms;
        verify_tls13_signature_with_raw_key(
            message,
            &SubjectPublicKeyInfoDer::from(&**key),
            signature,
            algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

/// Reads a member's certificate, private key and CAs, and builds the rustls configurations from them.
fn read(certificate: &Path, key: &Path, ca_file: Option<&Path>) -> io::Result<LoadedTls<PeerConfigs>> {
    let trusted = ca_file.map(certificates).transpose()?.unwrap_or_default();

    // `servers` verifies the other end of outgoing connections, and `members` the other end of incoming ones.
    let (servers, members) = match ca_file {
        Some(path) => {
            let as_client =
                verifier::client_cert_verifier(trusted.clone()).map_err(|error| unusable(path, error))?;
            let as_server =
                verifier::server_cert_verifier(trusted.clone()).map_err(|error| unusable(path, error))?;
            (Arc::clone(&as_server), Some(Arc::new(MemberVerifier { as_client, as_server })))
        }
        None => {
            let none = |error| io::Error::other(format!("the system trusts no CAs: {error}"));
            (verifier::server_cert_verifier(system_cas()).map_err(none)?, None)
        }
    };

    let chain = certificates(certificate)?;
    let private = private_key(key)?;

    // Verify this member's certificate in the way that its peers will.
    let (own, intermediates) = chain.split_first().expect("a file without certificates is an error");
    let error = match &members {
        Some(members) => members.verify_client_cert(own, intermediates, UnixTime::now()).err(),
        None => verify_for_any_host(&*servers, own, intermediates, UnixTime::now()).err(),
    };
    let why_rejected = error.as_ref().and_then(why_unsuitable_for_member);
    let verification_error = error.map(|error| explain_own_certificate(&error, ca_file));

    let server = match members {
        Some(members) => server_builder()?.with_client_cert_verifier(members),
        None => server_builder()?.with_no_client_auth(),
    };
    let wrong = |error| mismatched(certificate, key, error);
    let server = server.with_single_cert(chain.clone(), private.clone_key()).map_err(wrong)?;
    let client = client_builder()?.dangerous().with_custom_certificate_verifier(servers);
    let client = client.with_client_auth_cert(chain.clone(), private.clone_key()).map_err(wrong)?;

    let configs = PeerConfigs { why_rejected, ..PeerConfigs::new(client, server) };
    let trusted = ca_file.map(|path| (path, &trusted[..]));
    let loaded = LoadedTls::new(configs, Some((certificate, &chain)), Some(&private), trusted);
    Ok(loaded.with_verification(verification_error))
}

/// Explains why this member's own certificate has failed the verification against `ca_file`.
fn explain_own_certificate(error: &Error, ca_file: Option<&Path>) -> String {
    if let Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) = error
    {
        let place = ca_file.map_or_else(|| "the system".to_owned(), shown);
        return format!("no CA in {place} has signed it, or an intermediate certificate is missing");
    }
    why_unsuitable_for_member(error).map_or_else(|| verifier::explain(error), str::to_owned)
}

/// Returns an explanation if `error` means that a certificate is unsuitable for a member, because it lacks an
/// extended key usage or names no host. Returns `None` for all other errors.
fn why_unsuitable_for_member(error: &Error) -> Option<&'static str> {
    match error {
        Error::InvalidCertificate(
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. },
        ) => Some(
            "it is not valid for both client and server authentication; a member needs extendedKeyUsage=serverAuth,clientAuth",
        ),
        Error::InvalidCertificate(CertificateError::NotValidForName) => {
            Some("it names no host; a member needs subjectAltName=DNS:HOST or subjectAltName=IP:ADDRESS")
        }
        _ => None,
    }
}

/// Returns the host of a member's address, such as `db-1:2380` or `[::1]:2380`.
fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

fn client_builder() -> io::Result<ConfigBuilder<ClientConfig>> {
    ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(io::Error::other)
}

fn server_builder() -> io::Result<ConfigBuilder<ServerConfig>> {
    ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(io::Error::other)
}

type ConfigBuilder<Side> = rustls::ConfigBuilder<Side, rustls::WantsVerifier>;

/// Explains to an operator why a TLS connection with another member has failed. Returns `None` if `error` is
/// not a TLS error.
pub(crate) fn failure(error: &io::Error) -> Option<String> {
    let error = error.get_ref()?.downcast_ref::<Error>()?;
    Some(match error {
        Error::InvalidCertificate(_) => {
            let why =
                why_unsuitable_for_member(error).map_or_else(|| verifier::explain(error), str::to_owned);
            format!("the member's certificate is not valid here: {why}")
        }
        Error::NoCertificatesPresented => "the member presented no certificate".to_owned(),
        Error::AlertReceived(alert) => match alert {
            AlertDescription::CertificateRequired => "the member requires a certificate".to_owned(),
            // All members support the same TLS versions and ciphers. So this alert means that one member uses
            // a certificate, and the other a raw public key.
            AlertDescription::HandshakeFailure => CERTIFICATE_TYPE_MISMATCH.to_owned(),
            AlertDescription::UnknownCA
            | AlertDescription::BadCertificate
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnsupportedCertificate => {
                let why = match alert {
                    AlertDescription::UnknownCA => "the member does not trust its CA",
                    AlertDescription::BadCertificate => "it lacks the host in this member's address",
                    AlertDescription::CertificateExpired => "it has expired, or is not valid yet",
                    _ => "it is not valid for both client and server authentication",
                };
                format!("the member does not accept this member's certificate: {why} ({alert:?})")
            }
            _ => format!("the member ended the TLS handshake: {alert:?}"),
        },
        Error::PeerIncompatible(
            PeerIncompatible::IncorrectCertificateTypeExtension
            | PeerIncompatible::UnsolicitedCertificateTypeExtension,
        ) => CERTIFICATE_TYPE_MISMATCH.to_owned(),
        error => error.to_string(),
    })
}
