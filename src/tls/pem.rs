//! Certificates and private keys in PEM files.
//!
//! ```text
//!   file ─► text (UTF-8 or UTF-16) ─► sections: -----BEGIN LABEL----- base64 -----END LABEL----- ─► DER
//! ```
//! PEM text is often mangled by editors, environment variables and YAML: line breaks get lost, and byte order
//! marks or spaces are added. Unlike the parser of rustls, this parser tolerates such changes. For a file in
//! another format, its error explains how to convert the file.
//!
//! Invariant: no error message quotes the content of a file, since the content may be a private key.

use std::fmt;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::Error;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::{
    CertificateDer, PrivateKeyDer, PrivatePkcs1KeyDer, PrivatePkcs8KeyDer, PrivateSec1KeyDer,
};

use super::verifier::explain;

/// Maximum size of a file in bytes. The CAs that a system trusts take about 300 KB.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// Reads all certificates in a file. Fails if there is none.
pub(crate) fn certificates(path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    let mut certificates = Vec::new();
    for section in sections(path, "x509")? {
        if matches!(section.label.as_str(), "CERTIFICATE" | "X509 CERTIFICATE") {
            certificates.push(section.der(path)?.into());
        }
    }
    if certificates.is_empty() {
        return Err(unusable(path, "it holds no certificate"));
    }
    Ok(certificates)
}

/// Reads the first private key in a file.
pub(crate) fn private_key(path: &Path) -> io::Result<PrivateKeyDer<'static>> {
    for section in sections(path, "pkey")? {
        if section.is_encrypted() {
            let convert = format!("`openssl pkey -in {} -out new.pem`", shown(path));
            let why = format!("its private key is encrypted; {convert} writes it without its password");
            return Err(unusable(path, why));
        }

        let key: PrivateKeyDer<'static> = match section.label.as_str() {
            "PRIVATE KEY" => PrivatePkcs8KeyDer::from(section.der(path)?).into(),
            "RSA PRIVATE KEY" => PrivatePkcs1KeyDer::from(section.der(path)?).into(),
            "EC PRIVATE KEY" => PrivateSec1KeyDer::from(section.der(path)?).into(),
            "OPENSSH PRIVATE KEY" => {
                return Err(unusable(
                    path,
                    "its private key is in OpenSSH's format; make one with `openssl genpkey`",
                ));
            }
            _ => continue,
        };
        return match any_supported_type(&key) {
            Ok(_) => Ok(key),
            Err(_) => Err(unusable(path, unsupported(key.secret_der()))),
        };
    }
    Err(unusable(path, "it holds no private key"))
}

/// Converts an error that rustls returned for a certificate and its private key into an error that names the
/// file at fault. The kind is `InvalidInput` if both files are valid, but do not belong together.
pub(crate) fn mismatched(certificate: &Path, key: &Path, error: Error) -> io::Error {
    match error {
        Error::InconsistentKeys(_) => {
            let certificate = shown(certificate);
            let key = shown(key);
            let why = format!("cannot use {key}: it is not the key of the certificate in {certificate}");
            io::Error::new(io::ErrorKind::InvalidInput, why)
        }
        error => unusable(certificate, explain(&error)),
    }
}

/// Creates an error about the file at `path`.
pub(crate) fn unusable(path: &Path, why: impl fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("cannot use {}: {why}", shown(path)))
}

/// Formats `path` for a message. If it looks like the content of a PEM file that was passed by mistake,
/// returns a placeholder instead, so that a private key cannot leak into logs.
pub(crate) fn shown(path: &Path) -> String {
    let text = path.to_string_lossy();
    if text.contains("-----") || text.contains('\n') || text.len() > 1000 {
        return "the text that was given in place of a file's name".to_owned();
    }
    text.into_owned()
}

/// The part of a PEM file from `-----BEGIN LABEL-----` to `-----END LABEL-----`.
struct Section {
    label: String,
    body: String,
}

impl Section {
    fn is_encrypted(&self) -> bool {
        self.label == "ENCRYPTED PRIVATE KEY" || self.body.contains("Proc-Type: 4,ENCRYPTED")
    }

    /// Decodes the section's Base64 body to DER. `path` is only used in the error message.
    fn der(&self, path: &Path) -> io::Result<Vec<u8>> {
        // Text from an environment variable or a JSON string may contain line breaks as a literal backslash
        // and `n`.
        let body = self.body.replace("\\r", "").replace("\\n", "");
        let digits: String = body.chars().filter(|digit| !digit.is_whitespace()).collect();
        let corrupt = |_| unusable(path, format_args!("its {} is damaged", self.label.to_lowercase()));
        STANDARD.decode(digits).map_err(corrupt)
    }
}

/// Reads the sections of a PEM file. If the file turns out to be DER, the error suggests converting it with
/// the openssl subcommand `command`.
fn sections(path: &Path, command: &str) -> io::Result<Vec<Section>> {
    let text = read(path, command)?;
    let mut sections = Vec::new();
    let mut parts = text.split("-----");
    while let Some(part) = parts.next() {
        let Some(label) = part.strip_prefix("BEGIN ") else { continue };
        let body = parts.next().unwrap_or_default();
        if parts.next().and_then(|end| end.strip_prefix("END ")) != Some(label) {
            return Err(unusable(path, "a section of it has no end, as if the file was cut off"));
        }
        sections.push(Section { label: label.to_owned(), body: body.to_owned() });
    }
    Ok(sections)
}

/// Reads a file as UTF-8 or UTF-16 text. If it is DER or PKCS#12, the error explains how to convert it to
/// PEM.
fn read(path: &Path, command: &str) -> io::Result<String> {
    let mut bytes = Vec::new();
    let outcome = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
    outcome.map_err(|error| io::Error::new(error.kind(), format!("cannot read {}: {error}", shown(path))))?;

    match bytes.as_slice() {
        // These bytes start an ASN.1 sequence with a multi-byte length, so the file is binary DER instead of
        // PEM.
        [0x30, 0x80..=0xff, ..] => {
            // A PKCS#12 file starts with its version, the integer 3.
            let is_pkcs12 =
                bytes.get(2..12).is_some_and(|start| start.windows(3).any(|field| field == [2, 1, 3]));
            let (form, convert) = if is_pkcs12 {
                ("PKCS#12", "openssl pkcs12 -nodes".to_owned())
            } else {
                ("DER", format!("openssl {command} -inform DER"))
            };
            let convert = format!("`{convert} -in {} -out new.pem`", shown(path));
            Err(unusable(path, format_args!("it is in {form}, not PEM; {convert} converts it")))
        }
        [0xff, 0xfe, text @ ..] => Ok(utf16(text, u16::from_le_bytes)),
        [0xfe, 0xff, text @ ..] => Ok(utf16(text, u16::from_be_bytes)),
        text => Ok(String::from_utf8_lossy(text).into_owned()),
    }
}

#[allow(clippy::big_endian_bytes, reason = "the byte order mark tells the order")]
pub(super) fn utf16(text: &[u8], unit: fn([u8; 2]) -> u16) -> String {
    let units: Vec<_> = text.chunks_exact(2).map(|pair| unit([pair[0], pair[1]])).collect();
    String::from_utf16_lossy(&units)
}

/// Explains why rustls cannot use the private key `der`, and lists the kinds of keys that it supports.
fn unsupported(der: &[u8]) -> String {
    const USABLE: &str = "RSA of 2048 to 4096 bits, ECDSA of P-256 or P-384, and Ed25519 can be used";
    /// The DER-encoded object identifier of the elliptic curve P-521.
    const P521: &[u8] = &[0x06, 0x05, 0x2b, 0x81, 0x04, 0x00, 0x23];
    let what = if der.windows(P521.len()).any(|part| part == P521) {
        "is of the curve P-521".to_owned()
    } else if let Some(bits) = rsa_bits(der) {
        format!("is RSA of {bits} bits")
    } else {
        "is of a kind that is not supported, or damaged".to_owned()
    };
    format!("its private key {what}; {USABLE}")
}

/// Returns the size in bits of an RSA private key in PKCS#1 or PKCS#8, or `None` if `der` is not such a key.
fn rsa_bits(der: &[u8]) -> Option<usize> {
    const INTEGER: u8 = 0x02;
    const OCTETS: u8 = 0x04;
    /// Returns the fields of a key after its version.
    fn after_version(der: &[u8]) -> Option<&[u8]> {
        let (_, sequence, _) = field(der)?;
        let (_, _version, rest) = field(sequence)?;
        Some(rest)
    }
    let mut key = after_version(der)?;

    // In PKCS#8, the algorithm comes next, followed by an octet string that wraps the PKCS#1 key.
    let (_, _, after_algorithm) = field(key)?;
    if let (OCTETS, inner, _) = field(after_algorithm)? {
        key = after_version(inner)?;
    }

    let (INTEGER, modulus, _) = field(key)? else { return None };
    let first = modulus.iter().position(|&byte| byte != 0)?;
    Some((modulus.len() - first) * 8 - modulus[first].leading_zeros() as usize)
}

/// Parses the first tag-length-value field in `der`. Returns its tag, its content and the bytes after it, or
/// `None` if the field is truncated.
pub(super) fn field(der: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (&[tag, length], rest) = der.split_first_chunk()?;
    let (length, rest) = match length {
        0..0x80 => (usize::from(length), rest),
        // In the long form, the low seven bits give the number of bytes that encode the length.
        _ => {
            let (digits, rest) = rest.split_at_checked(usize::from(length & 0x7f))?;
            (digits.iter().fold(0, |length: usize, &digit| length << 8 | usize::from(digit)), rest)
        }
    };
    let (content, rest) = rest.split_at_checked(length)?;
    Some((tag, content, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An Ed25519 key of 48 bytes.
    const KEY: &str = "MC4CAQAwBQYDK2VwBCIEINTuctv5E1hK1bbY8fdp+K06/nwoy/HU++CXqI9EdVhC";

    fn read_key(text: &[u8]) -> Result<Vec<u8>, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        let key = private_key(file.path());
        key.map(|key| key.secret_der().to_vec()).map_err(|error| {
            assert!(error.to_string().contains(&*file.path().to_string_lossy()), "{error}");
            error.to_string()
        })
    }

    #[test]
    fn keys_are_read_from_files_with_changed_line_ends_and_encodings() {
        let lines = format!("-----BEGIN PRIVATE KEY-----\n{KEY}\n-----END PRIVATE KEY-----\n");
        let right = STANDARD.decode(KEY).unwrap();
        let mut utf16 = vec![0xff, 0xfe];
        utf16.extend(lines.encode_utf16().flat_map(|unit| [unit as u8, (unit >> 8) as u8]));
        for text in [
            lines.clone().into_bytes(),
            lines.replace('\n', "").into_bytes(),
            lines.replace('\n', " ").into_bytes(),
            lines.replace('\n', "\\n").into_bytes(),
            lines.replace('\n', "\r\n").into_bytes(),
            lines.replace('\n', "\n    ").into_bytes(),
            format!("\u{feff}{lines}").into_bytes(),
            utf16,
        ] {
            assert_eq!(read_key(&text).unwrap(), right, "{}", String::from_utf8_lossy(&text));
        }
    }

    #[test]
    fn errors_name_the_cause_but_not_the_content() {
        let begin = "-----BEGIN PRIVATE KEY-----";
        let end = "-----END PRIVATE KEY-----";
        for (text, cause) in [
            (format!("{begin}\n{KEY}"), "cut off"),
            (format!("{begin}{KEY}-----END"), "cut off"),
            (format!("{begin}\n{KEY}!\n{end}"), "damaged"),
            (format!("{begin}\n{}\n{end}", &KEY[4..]), "not supported, or damaged"),
            (KEY.to_owned(), "no private key"),
            (
                format!(
                    "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n\n{KEY}\n-----END RSA PRIVATE KEY-----"
                ),
                "encrypted",
            ),
        ] {
            let error = read_key(text.as_bytes()).unwrap_err();
            assert!(error.contains(cause) && !error.contains(&KEY[8..16]), "{error}");
        }
        assert!(read_key(&STANDARD.decode(KEY).unwrap()).unwrap_err().contains("no private key"));
        assert!(read_key(&[0x30, 0x82, 0, 0]).unwrap_err().contains("DER"));
    }

    #[test]
    fn the_size_of_an_rsa_key_is_read_from_both_forms() {
        let wrap = |tag, content: &[u8]| [&[tag, content.len() as u8], content].concat();
        let pkcs1 = wrap(0x30, &[2, 1, 0, 2, 3, 0, 0x80, 1, 2, 1, 3]);
        let pkcs8 = |key: &[u8]| wrap(0x30, &[&[2, 1, 0, 0x30, 0], &wrap(4, key)[..]].concat());
        assert_eq!((rsa_bits(&pkcs1), rsa_bits(&pkcs8(&pkcs1))), (Some(16), Some(16)));
        assert_eq!(rsa_bits(&pkcs8(&pkcs8(&pkcs1))), None, "the depth is limited");
    }

    #[test]
    fn a_key_in_place_of_a_path_is_not_shown() {
        let error = private_key(Path::new("-----BEGIN PRIVATE KEY-----abc")).unwrap_err().to_string();
        assert!(error.contains("in place of a file's name") && !error.contains("abc"), "{error}");
    }
}
