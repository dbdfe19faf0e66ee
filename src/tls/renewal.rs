//! Decides whether a renewed certificate may replace the one in use.
//!
//! Open connections outlive a renewal. So a certificate that the other end refuses would go unnoticed until
//! the next reconnect, and could then cut off all members at once.
//!
//! This process can only guess what the other end checks: that end may trust other CAs, or dial another name.
//! So except for its dates, a renewed certificate has to pass only the checks that the previous one passed.

use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;

use super::certificate::Certificate;
use super::server_name;
use super::verifier::timestamp;

/// The certificate that this process presents.
pub(super) struct OwnCertificate {
    pub(super) der: CertificateDer<'static>,
    /// Why the verification of the certificate's issuer and key usage failed when the files were read.
    pub(super) why_unverified: Option<String>,
}

impl OwnCertificate {
    /// Returns why this certificate must not replace `previous`. The other end dials this process at `hosts`.
    pub(super) fn why_unfit_to_replace(&self, previous: &Self, hosts: &[String]) -> Option<String> {
        if let Some(why) = self.why_out_of_date() {
            return Some(why);
        }
        if self.why_unverified.is_some() && previous.why_unverified.is_none() {
            return self.why_unverified.clone();
        }

        let lost =
            hosts.iter().find(|host| names_host(&previous.der, host) && !names_host(&self.der, host))?;
        Some(format!("its subjectAltName lacks the advertised host {lost}"))
    }

    /// Returns an explanation if the certificate has expired, or is not valid yet.
    pub(super) fn why_out_of_date(&self) -> Option<String> {
        let Certificate { begin, end, .. } = Certificate::parse(&self.der)?;
        let now = timestamp(UnixTime::now());
        if now < begin {
            return Some(format!("it is not valid before {begin}"));
        }
        if now > end {
            return Some(format!("it has expired at {end}"));
        }
        None
    }
}

/// Whether `certificate` is valid for `host`. The rules are those of a handshake, so wildcards count.
pub(super) fn names_host(certificate: &CertificateDer<'_>, host: &str) -> bool {
    let Ok(name) = server_name(host) else { return false };
    ParsedCertificate::try_from(certificate).and_then(|parsed| verify_server_name(&parsed, &name)).is_ok()
}
