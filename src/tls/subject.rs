//! Extracts the common name (CN) from the subject of a certificate.

use rustls::pki_types::CertificateDer;

use super::certificate::{Certificate, fields};
use super::pem::{field, utf16};

/// The object identifier of the attribute `commonName` (2.5.4.3), in DER without tag and length.
const COMMON_NAME: &[u8] = &[0x55, 0x04, 0x03];

/// The DER tag of a `BMPString`, which consists of big-endian 16-bit characters.
const BMP_STRING: u8 = 0x1e;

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

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, DnValue, KeyPair};

    use super::*;

    fn read(names: &[(DnType, DnValue)]) -> Option<String> {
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
            assert_eq!(read(&names).as_deref(), Some(text));
        }
        assert_eq!(read(&[organization]), None);
        assert_eq!(common_name(&CertificateDer::from_slice(b"no certificate")), None);
    }
}
