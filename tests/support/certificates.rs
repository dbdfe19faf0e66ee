//! Certificates for tests of TLS.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use tempfile::TempDir;

/// Creates a P-256 key. Handshakes take several times as long with rcgen's default, P-384, which `tests/http` uses.
fn new_key() -> KeyPair {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()
}

/// A certificate authority, with a directory for its certificates.
pub(crate) struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    directory: TempDir,
}

impl Authority {
    pub(crate) fn new(name: &str) -> Self {
        Self::with_params(name, CertificateParams::default())
    }

    /// Creates a CA that has expired on 1 February 2020. rustls accepts its certificates, and other programs do not.
    pub(crate) fn expired(name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.not_after = rcgen::date_time_ymd(2020, 2, 1);
        Self::with_params(name, params)
    }

    fn with_params(name: &str, mut params: CertificateParams) -> Self {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        let issuer = CertifiedIssuer::self_signed(params, new_key()).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let authority = Self { issuer, directory };
        authority.write("ca.crt", authority.issuer.pem());
        authority
    }

    pub(crate) fn write(&self, name: &str, text: String) {
        std::fs::write(self.path(name), text).unwrap();
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Returns the path as an argument.
    pub(crate) fn path_argument(&self, name: &str) -> String {
        self.path(name).to_str().unwrap().to_owned()
    }

    /// Creates `NAME.crt` and `NAME.key` for localhost.
    pub(crate) fn sign(&self, name: &str) {
        self.sign_for(name, "localhost");
    }

    /// Creates `NAME.crt` and `NAME.key` for a host name or an IP address.
    pub(crate) fn sign_for(&self, name: &str, host: &str) {
        self.sign_as(name, CertificateParams::new(vec![host.to_owned()]).unwrap());
    }

    /// Creates `NAME.crt` and `NAME.key` for localhost, with NAME as the common name.
    pub(crate) fn sign_for_user(&self, name: &str) {
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        self.sign_as(name, params);
    }

    /// Creates `NAME.crt` and `NAME.key` that expire after `lifetime`, which begins now.
    #[allow(clippy::disallowed_methods, reason = "rustls compares the date with the same clock")]
    pub(crate) fn sign_with_lifetime(&self, name: &str, host: &str, lifetime: Duration) {
        let mut params = CertificateParams::new(vec![host.to_owned()]).unwrap();
        let now = SystemTime::now();
        (params.not_before, params.not_after) = (now.into(), (now + lifetime).into());
        self.sign_as(name, params);
    }

    /// Creates `NAME.crt` and `NAME.key` that have expired on 1 February 2020.
    pub(crate) fn sign_expired(&self, name: &str, host: &str) {
        let mut params = CertificateParams::new(vec![host.to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(2020, 2, 1);
        self.sign_as(name, params);
    }

    pub(crate) fn sign_as(&self, name: &str, params: CertificateParams) {
        let key = new_key();
        self.write(&format!("{name}.crt"), params.signed_by(&key, &self.issuer).unwrap().pem());
        self.write(&format!("{name}.key"), key.serialize_pem());
    }
}
