//! TLS between members: the configuration of a member.

use std::fmt;
use std::io;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::client::Resumption;
use rustls::crypto::ring::sign::any_eddsa_type;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::server::AlwaysResolvesServerRawPublicKeys;
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    AlertDescription, ClientConfig, ClientConnection, Error, PeerIncompatible, ServerConfig, ServerConnection,
};

use super::peer_verifier::{AnyKey, MemberVerifier, why_no_member};
use super::pem::{certificates, mismatched, private_key, shown, unusable};
use super::renewal::{CONNECTION_INTERVAL, REPORT_INTERVAL, Renewable};
use super::session::TlsSession;
use super::validity::Validity;
use super::{provider, server_name, system_cas, verifier};
use crate::base::model::ids::Timestamp;
use crate::base::problem::{Problem, ProblemKind};

/// PKCS#8 encoding of an Ed25519 key, without its last field, the 32 bytes of the key.
const ED25519_PREFIX: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

/// Reason for members of which one has files, and the other one does not.
const ONE_CERTIFICATE: &str = "only one of the members has a certificate";

/// TLS settings for the connections between members, for [`Builder::peer_tls`](crate::Builder::peer_tls).
///
/// All members need TLS, or none. After the files are replaced, new connections use the new ones.
#[derive(Clone)]
pub struct PeerTls(Arc<Shared>);

struct Shared {
    /// Path of the certificate. `None` without files.
    certificate: Option<PathBuf>,
    configs: Renewable<Configs>,
    /// Whether a member has to show a certificate, whichever member opens the connection.
    authenticates: bool,
    report: Mutex<Option<Report>>,
}

type Report = Arc<dyn Fn(&str) + Send + Sync>;

/// Configurations of a member for the connections that it opens and accepts.
#[derive(Clone)]
struct Configs {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
    validity: Validity,
    /// Reason why other members refuse this member's certificate.
    why_unfit: Option<&'static str>,
}

impl PeerTls {
    /// Reads the certificate and the key of this member from PEM files. A CA in `ca_file` must have
    /// signed the certificates of all members. Each certificate must be valid for the host in the member's
    /// address, and for clients as well as servers.
    ///
    /// A connection without such a certificate is refused. So members need no [`secret`], and may listen
    /// beyond loopback. A certificate lets a server join for the hosts that it names. If the CA also signs such
    /// certificates for machines that must not become members, set a secret as well.
    ///
    /// [`secret`]: crate::Builder::secret
    ///
    /// # Errors
    ///
    /// When a file cannot be read or parsed, or the key does not match the certificate.
    ///
    /// ```no_run
    /// # use spinney::{PeerTls, Store};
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

    /// The same as [`PeerTls::new`] with the CAs that the system trusts. Members that open a
    /// connection show no certificate.
    #[cfg(feature = "cli")]
    pub(crate) fn with_system_cas(cert_file: &Path, key_file: &Path) -> io::Result<Self> {
        Self::from_files(cert_file, key_file, None)
    }

    /// Encrypts connections with a new key, without files. Members do not authenticate each other, unless
    /// they also have a [`secret`](crate::Builder::secret). With a secret, a third party can neither read nor
    /// change their messages.
    ///
    /// # Errors
    ///
    /// When the system gives no random numbers.
    ///
    /// ```no_run
    /// # use spinney::{PeerTls, Store};
    /// let builder = Store::builder().dir("n1").member("n1").listen("10.0.0.1:2380");
    /// let store = builder.peer_tls(PeerTls::without_files()?).secret("32 random bytes, as a rule").open()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn without_files() -> io::Result<Self> {
        let mut key = [0; 48];
        key[..16].copy_from_slice(&ED25519_PREFIX);
        getrandom::fill(&mut key[16..])?;
        let key = any_eddsa_type(&PrivatePkcs8KeyDer::from(key.to_vec())).map_err(io::Error::other)?;
        let public = key.public_key().ok_or_else(|| io::Error::other("the new key has no public part"))?;
        let public = CertificateDer::from(public.to_vec());
        let resolver = AlwaysResolvesServerRawPublicKeys::new(Arc::new(CertifiedKey::new(vec![public], key)));
        let server = server_builder()?.with_no_client_auth().with_cert_resolver(Arc::new(resolver));
        let client =
            client_builder()?.dangerous().with_custom_certificate_verifier(Arc::new(AnyKey(provider())));
        let configs = Configs::new(client.with_no_client_auth(), server);
        let digest = blake3::hash(&[]);
        Self::build(None, false, move || Ok((digest, configs.clone())))
    }

    fn from_files(certificate: &Path, key: &Path, ca_file: Option<&Path>) -> io::Result<Self> {
        // The paths stay valid if the program changes its working directory.
        let certificate = std::path::absolute(certificate)?;
        let key = std::path::absolute(key)?;
        let ca_file = ca_file.map(std::path::absolute).transpose()?;
        let (path, authenticates) = (certificate.clone(), ca_file.is_some());
        Self::build(Some(path), authenticates, move || read(&certificate, &key, ca_file.as_deref()))
    }

    fn build(
        certificate: Option<PathBuf>,
        authenticates: bool,
        read: impl Fn() -> io::Result<(blake3::Hash, Configs)> + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let configs = Renewable::new(read)?;
        Ok(Self(Arc::new(Shared { certificate, configs, authenticates, report: Mutex::default() })))
    }

    /// Sets a callback for messages: renewed files are in use or invalid. Default: no reports.
    #[must_use]
    pub fn on_report(self, report: impl Fn(&str) + Send + Sync + 'static) -> Self {
        *self.0.report.lock() = Some(Arc::new(report));
        self
    }

    /// Whether each connection needs valid certificates of both members.
    pub(crate) fn authenticates(&self) -> bool {
        self.0.authenticates
    }

    /// Creates the state of a connection that this member opens to `host`.
    pub(crate) fn dial(&self, host: &str) -> io::Result<TlsSession> {
        let connection = ClientConnection::new(self.configs(CONNECTION_INTERVAL).client, server_name(host)?)
            .map_err(io::Error::other)?;
        Ok(TlsSession::new(connection.into()))
    }

    /// Creates the state of a connection that this member has accepted.
    pub(crate) fn accept(&self) -> io::Result<TlsSession> {
        let connection =
            ServerConnection::new(self.configs(CONNECTION_INTERVAL).server).map_err(io::Error::other)?;
        Ok(TlsSession::new(connection.into()))
    }

    /// Describes the problem if other members refuse this member's certificate, or if a certificate in use expires soon.
    pub(crate) fn certificate_problem(&self) -> Option<Problem> {
        let file = shown(self.0.certificate.as_ref()?);
        // Members connect seldom, so the file may have been replaced since the last connection.
        let Configs { validity, why_unfit, .. } = self.configs(REPORT_INTERVAL);
        let unfit = why_unfit.map(|why| format!("other members refuse the certificate in {file}: {why}"));
        let unfit = unfit.map(|text| Problem::new(ProblemKind::CertificateRefused, text).about(file));
        unfit.or_else(|| validity.problem())
    }

    /// Returns the files of this member's certificate and of the CAs, with the times when they expire.
    pub(crate) fn certificate_ends(&self) -> Vec<(String, Timestamp)> {
        self.0.configs.current().validity.ends()
    }

    /// Returns the current configurations. Checks the files if the last check was `interval` ago.
    fn configs(&self, interval: Duration) -> Configs {
        let Shared { certificate, configs, .. } = &*self.0;
        if let Some(certificate) = certificate
            && configs.is_check_due(interval)
            && let Some(message) = configs.check(certificate)
        {
            self.report(&message);
        }
        configs.current()
    }

    fn report(&self, message: &str) {
        #[cfg(feature = "tracing")]
        tracing::warn!(target: "spinney::tls", "{message}");
        let report = self.0.report.lock().clone();
        if let Some(report) = report {
            report(message);
        }
    }
}

/// A panic leaves no half-made change: a configuration is replaced as a whole.
impl UnwindSafe for PeerTls {}

/// As above.
impl RefUnwindSafe for PeerTls {}

impl fmt::Debug for PeerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerTls").finish_non_exhaustive()
    }
}

impl Configs {
    fn new(mut client: ClientConfig, mut server: ServerConfig) -> Self {
        // Members connect seldom, and each connection should check the certificates of that moment.
        client.resumption = Resumption::disabled();
        server.send_tls13_tickets = 0;
        Self {
            client: Arc::new(client),
            server: Arc::new(server),
            validity: Validity::default(),
            why_unfit: None,
        }
    }
}

/// Reads the files of a member. Returns their digest and the configurations.
fn read(certificate: &Path, key: &Path, ca_file: Option<&Path>) -> io::Result<(blake3::Hash, Configs)> {
    let trusted = ca_file.map(certificates).transpose()?.unwrap_or_default();
    let (servers, members) = match ca_file {
        Some(path) => {
            let as_client = verifier::of_clients(trusted.clone()).map_err(|error| unusable(path, error))?;
            let as_server = verifier::of_servers(trusted.clone()).map_err(|error| unusable(path, error))?;
            (Arc::clone(&as_server), Some(Arc::new(MemberVerifier { as_client, as_server })))
        }
        None => {
            let none = |error| io::Error::other(format!("the system trusts no CAs: {error}"));
            (verifier::of_servers(system_cas()).map_err(none)?, None)
        }
    };
    let (chain, private) = (certificates(certificate)?, private_key(key)?);
    let mut digest = blake3::Hasher::new();
    trusted.iter().chain(&chain).for_each(|certificate| _ = digest.update(certificate));
    digest.update(private.secret_der());
    let validity = Validity::new(Some((certificate, &chain)), ca_file.map(|path| (path, &trusted[..])));
    let why_unfit = members.as_ref().and_then(|members| members.why_unfit(&chain));
    let server = match members {
        Some(members) => server_builder()?.with_client_cert_verifier(members),
        None => server_builder()?.with_no_client_auth(),
    };
    let wrong = |error| mismatched(certificate, key, error);
    let server = server.with_single_cert(chain.clone(), private.clone_key()).map_err(wrong)?;
    let client = client_builder()?.dangerous().with_custom_certificate_verifier(servers);
    let client = client.with_client_auth_cert(chain, private).map_err(wrong)?;
    Ok((digest.finalize(), Configs { validity, why_unfit, ..Configs::new(client, server) }))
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

/// Returns the reason why TLS has failed, if `error` has one.
pub(crate) fn failure(error: &io::Error) -> Option<String> {
    let error = error.get_ref()?.downcast_ref::<Error>()?;
    Some(match error {
        Error::InvalidCertificate(_) => {
            let why = why_no_member(error).map_or_else(|| verifier::explain(error), str::to_owned);
            format!("the member's certificate is not valid here: {why}")
        }
        Error::NoCertificatesPresented => "the member has shown no certificate".to_owned(),
        Error::AlertReceived(alert) => match alert {
            AlertDescription::CertificateRequired => "the member requires a certificate".to_owned(),
            // Members support the same versions and ciphers, but not the same kinds of certificates.
            AlertDescription::HandshakeFailure => ONE_CERTIFICATE.to_owned(),
            AlertDescription::UnknownCA
            | AlertDescription::BadCertificate
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnsupportedCertificate => {
                let why = match alert {
                    AlertDescription::UnknownCA => "the member does not trust its CA",
                    AlertDescription::BadCertificate => "it lacks the host in this member's address",
                    AlertDescription::CertificateExpired => "it has expired, or is not valid yet",
                    _ => "it is not made for clients and servers",
                };
                format!("the member does not accept this member's certificate: {why} ({alert:?})")
            }
            _ => format!("the member ended the TLS handshake: {alert:?}"),
        },
        Error::PeerIncompatible(
            PeerIncompatible::IncorrectCertificateTypeExtension
            | PeerIncompatible::UnsolicitedCertificateTypeExtension,
        ) => ONE_CERTIFICATE.to_owned(),
        error => error.to_string(),
    })
}
