//! Parses the fields of an X.509 certificate (RFC 5280, section 4.1) that rustls does not expose.
//!
//! ```text
//!   Certificate    │ TBSCertificate │ algorithm │ signature │
//!   TBSCertificate │ [0] version │ serial │ algorithm │ issuer │ validity │ subject │ key │ … │ [3] extensions │
//! ```
//! This parser verifies nothing: rustls decides whether a certificate is valid.

use rustls::pki_types::CertificateDer;

use super::pem::{field, utf16};
use crate::base::model::ids::Timestamp;
use crate::base::model::rfc3339;

/// DER tags of a certificate's optional fields for the version and the extensions.
const VERSION: u8 = 0xa0;
const EXTENSIONS: u8 = 0xa3;

/// DER tags of the two time formats, `YYMMDDHHMMSSZ` and `YYYYMMDDHHMMSSZ`.
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;

/// The object identifier of the extension `subjectAltName` (2.5.29.17), in DER without tag and length.
const ALTERNATIVE_NAMES: &[u8] = &[0x55, 0x1d, 0x11];

/// DER tags of the two kinds of `subjectAltName` entries that identify a host.
const DNS_NAME: u8 = 0x82;
const IP_ADDRESS: u8 = 0x87;

/// The object identifier of the attribute `commonName` (2.5.4.3), in DER without tag and length.
const COMMON_NAME: &[u8] = &[0x55, 0x04, 0x03];

/// The DER tag of a `BMPString`, which consists of big-endian 16-bit characters.
const BMP_STRING: u8 = 0x1e;

/// Selected fields of an X.509 certificate. Unlike rustls, this parser accepts every X.509 version.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Certificate<'a> {
    /// The issuer's distinguished name, in DER without the outer tag and length.
    pub(crate) issuer: &'a [u8],
    /// The subject's distinguished name, in DER without the outer tag and length.
    pub(crate) subject: &'a [u8],
    /// The start of the validity period (`notBefore`). A time before 1970 is clamped to the start of 1970.
    pub(crate) not_before: Timestamp,
    /// The end of the validity period (`notAfter`).
    pub(crate) not_after: Timestamp,
    /// True if `subjectAltName` contains a DNS name or an IP address.
    pub(crate) names_host: bool,
}

impl<'a> Certificate<'a> {
    /// Parses a DER-encoded certificate. Returns `None` if it is malformed.
    pub(crate) fn parse(der: &'a [u8]) -> Option<Self> {
        let tbs_certificate = content(content(der)?)?;
        let mut parts = fields(tbs_certificate).peekable();
        parts.next_if(|(tag, _)| *tag == VERSION);
        let _serial = parts.next()?;
        let _algorithm = parts.next()?;
        let (_, issuer) = parts.next()?;
        let (_, validity) = parts.next()?;
        let (_, subject) = parts.next()?;

        let mut times = fields(validity).map(|(tag, text)| time(tag, text));
        let not_before = times.next()??;
        let not_after = times.next()??;

        let extensions = parts.find(|(tag, _)| *tag == EXTENSIONS).and_then(|(_, list)| content(list));
        let names = extensions.and_then(alternative_names).unwrap_or_default();
        let names_host = fields(names).any(|(tag, _)| tag == DNS_NAME || tag == IP_ADDRESS);
        Some(Self { issuer, subject, not_before, not_after, names_host })
    }
}

/// Returns the common name in the subject of a certificate. As in Go, the last one counts if there are several.
pub(crate) fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    common_name_in(Certificate::parse(certificate)?.subject)
}

/// Returns the common name in [`Certificate::subject`].
pub(super) fn common_name_in(subject: &[u8]) -> Option<String> {
    // The subject is a sequence of sets of attributes. Each attribute has an identifier and a value.
    let attributes = fields(subject).flat_map(|(_, set)| fields(set));
    let names = attributes.filter_map(|(_, attribute)| match field(attribute)? {
        (_, COMMON_NAME, value) => field(value),
        _ => None,
    });
    match names.last()? {
        (BMP_STRING, name, _) => Some(utf16(name, u16::from_be_bytes)),
        (_, name, _) => String::from_utf8(name.to_vec()).ok(),
    }
}

/// Returns the tags and contents of the fields in `der`.
fn fields(mut der: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    std::iter::from_fn(move || {
        let (tag, content, rest) = field(der)?;
        der = rest;
        Some((tag, content))
    })
}

/// Returns the content of the first field in `der`.
fn content(der: &[u8]) -> Option<&[u8]> {
    field(der).map(|(_, content, _)| content)
}

/// Finds `subjectAltName` among a certificate's extensions, and returns its DER-encoded entries.
fn alternative_names(extensions: &[u8]) -> Option<&[u8]> {
    // An extension consists of an object identifier, an optional "critical" flag, and a value.
    let (_, extension) =
        fields(extensions).find(|(_, extension)| content(extension) == Some(ALTERNATIVE_NAMES))?;
    content(fields(extension).last()?.1)
}

/// Parses a certificate's `notBefore` or `notAfter` time. The DER tag `tag` selects the format.
fn time(tag: u8, text: &[u8]) -> Option<Timestamp> {
    let digits = text.strip_suffix(b"Z").filter(|digits| digits.iter().all(u8::is_ascii_digit))?;
    let number = |digits: &[u8]| digits.iter().fold(0, |number, digit| number * 10 + u64::from(digit - b'0'));

    let (year, rest) = digits.split_at(digits.len().checked_sub(10)?);
    let year = match (tag, year.len()) {
        // Two-digit years stand for 1950 to 2049.
        (UTC_TIME, 2) => 1950 + (number(year) + 50) % 100,
        (GENERALIZED_TIME, 4) => number(year),
        _ => return None,
    };

    if year < 1970 {
        return Some(Timestamp::default());
    }
    let [month, day, hour, minute, second] = std::array::from_fn(|part| number(&rest[2 * part..][..2]));
    rfc3339::from_calendar([year, month, day, hour, minute, second])
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use proptest::prelude::*;
    use rcgen::{CertificateParams, DnType, DnValue, KeyPair, SanType};

    use super::*;

    fn signed(params: &CertificateParams) -> Vec<u8> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
        params.self_signed(&key).unwrap().der().to_vec()
    }

    proptest! {
        /// The ranges cover both DER time formats, and the special leap year rules for 2000 and 2100.
        #[test]
        fn dates_are_those_that_were_signed(not_before in 0..5_000_000_000_u64, not_after in 0..250_000_000_000_u64) {
            let mut params = CertificateParams::default();
            let time = |seconds| (UNIX_EPOCH + Duration::from_secs(seconds)).into();
            params.not_before = time(not_before);
            params.not_after = time(not_after);
            let der = signed(&params);
            let certificate = Certificate::parse(&der).unwrap();
            prop_assert_eq!((certificate.not_before.get(), certificate.not_after.get()), (not_before * 1000, not_after * 1000));
            prop_assert_eq!(certificate.issuer, certificate.subject);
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
