//! The fields of an X.509 certificate that rustls does not expose.
//!
//! Nothing is verified here: rustls decides whether a certificate is valid.

use rustls::pki_types::CertificateDer;
use x509_parser::asn1_rs::{BmpString, Tag};
use x509_parser::extensions::GeneralName;
use x509_parser::time::ASN1Time;
use x509_parser::x509::X509Name;

use crate::base::model::ids::Timestamp;

/// Selected fields of an X.509 certificate. Unlike in rustls, it may have any X.509 version.
#[derive(Clone, Debug)]
pub(crate) struct Certificate {
    /// The issuer's distinguished name, in DER.
    pub(crate) issuer: Vec<u8>,
    /// The subject's distinguished name, in DER.
    pub(crate) subject: Vec<u8>,
    /// The common name in the subject. As in Go, the last one counts if there are several.
    pub(crate) common_name: Option<String>,
    /// The start of the validity period (`notBefore`). A time before 1970 is clamped to the start of 1970.
    pub(crate) not_before: Timestamp,
    /// The end of the validity period (`notAfter`).
    pub(crate) not_after: Timestamp,
    /// True if `subjectAltName` contains a DNS name or an IP address.
    pub(crate) names_host: bool,
}

impl Certificate {
    /// Parses a DER-encoded certificate. Returns `None` if it is malformed.
    pub(crate) fn parse(der: &[u8]) -> Option<Self> {
        let (_, parsed) = x509_parser::parse_x509_certificate(der).ok()?;
        let is_host =
            |name: &GeneralName<'_>| matches!(name, GeneralName::DNSName(_) | GeneralName::IPAddress(_));
        let alternative_names = parsed.subject_alternative_name().ok().flatten();
        Some(Self {
            issuer: parsed.issuer().as_raw().to_vec(),
            subject: parsed.subject().as_raw().to_vec(),
            common_name: common_name_in(parsed.subject()),
            not_before: timestamp(parsed.validity().not_before),
            not_after: timestamp(parsed.validity().not_after),
            names_host: alternative_names.is_some_and(|names| names.value.general_names.iter().any(is_host)),
        })
    }
}

/// Returns [`Certificate::common_name`] of a DER-encoded certificate.
pub(crate) fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    Certificate::parse(certificate)?.common_name
}

fn common_name_in(subject: &X509Name<'_>) -> Option<String> {
    let name = subject.iter_common_name().last()?.attr_value();
    if name.tag() == Tag::BmpString {
        return Some(BmpString::try_from(name).ok()?.string());
    }
    String::from_utf8(name.data.to_vec()).ok()
}

fn timestamp(time: ASN1Time) -> Timestamp {
    Timestamp::new(u64::try_from(time.timestamp()).unwrap_or(0) * 1000)
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, DnValue, KeyPair, SanType, date_time_ymd};

    use super::*;

    fn signed(params: &CertificateParams) -> Vec<u8> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
        params.self_signed(&key).unwrap().der().to_vec()
    }

    #[test]
    fn dates_are_those_that_were_signed_but_not_before_1970() {
        // The years cover both time formats of DER. Go writes the year 1 if the start is not set.
        for (year, expected) in [(1, 1970), (1960, 1970), (2049, 2049), (2050, 2050), (9999, 9999)] {
            let mut params = CertificateParams::default();
            params.not_before = date_time_ymd(year, 1, 1);
            params.not_after = date_time_ymd(2100, 3, 1);
            let der = signed(&params);
            let certificate = Certificate::parse(&der).unwrap();
            assert_eq!(certificate.not_before.to_string(), format!("{expected}-01-01T00:00:00Z"));
            assert_eq!(certificate.not_after.to_string(), "2100-03-01T00:00:00Z");
            assert_eq!(certificate.issuer, certificate.subject);
        }
    }

    #[test]
    fn only_dns_names_and_ip_addresses_are_hosts() {
        let mail = SanType::Rfc822Name("anna@example.com".try_into().unwrap());
        let name = SanType::DnsName("*.example.com".try_into().unwrap());
        let address = SanType::IpAddress([10, 0, 0, 1].into());
        for (names, names_host) in
            [(vec![], false), (vec![mail.clone()], false), (vec![mail, name], true), (vec![address], true)]
        {
            let mut params = CertificateParams::default();
            params.subject_alt_names = names;
            assert_eq!(Certificate::parse(&signed(&params)).unwrap().names_host, names_host, "{params:?}");
        }
    }

    #[test]
    fn corrupt_certificates_cause_no_panic() {
        let der = signed(&CertificateParams::new(["localhost".to_owned()]).unwrap());
        for position in 0..der.len() {
            assert!(Certificate::parse(&der[..position]).is_none());
            for byte in [0, b'0', b'9', 0x7f, 0x88, 0xff] {
                let mut corrupt = der.clone();
                corrupt[position] = byte;
                Certificate::parse(&corrupt);
            }
        }
    }

    fn read_common_name(names: &[(DnType, DnValue)]) -> Option<String> {
        let mut params = CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        for (kind, name) in names {
            params.distinguished_name.push(kind.clone(), name.clone());
        }
        common_name(params.self_signed(&KeyPair::generate().unwrap()).unwrap().der())
    }

    #[test]
    fn the_common_name_is_read_in_each_encoding() {
        let organization = (DnType::OrganizationName, DnValue::Utf8String("company".to_owned()));
        let printable = DnValue::PrintableString("reader".try_into().unwrap());
        for (name, text) in [
            (printable, "reader"),
            (DnValue::Utf8String("Jürgen".to_owned()), "Jürgen"),
            (DnValue::BmpString("Jürgen".try_into().unwrap()), "Jürgen"),
        ] {
            let names = [organization.clone(), (DnType::CommonName, name)];
            assert_eq!(read_common_name(&names).as_deref(), Some(text));
        }
        assert_eq!(read_common_name(&[organization]), None);
        assert_eq!(common_name(&CertificateDer::from_slice(b"no certificate")), None);
    }
}
